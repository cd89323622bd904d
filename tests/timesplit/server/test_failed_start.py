"""A start that fails before the node is ready leaves the data format as the last release needs it."""

import shutil
import socket

import pytest

import timesplit
from raft.formats import CURRENT_RELEASE
from tests.support.last_release import LAST_FORMAT, ROOT, export_last_release, use_source
from tests.support.polling import wait_until
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess
from tests.timesplit.test_rolling_upgrade import persisted_format, reported_format
from timesplit.assembly.wiring import NodeAssembly
from timesplit.errors import TimesplitError

pytestmark = pytest.mark.system

FAILS_AT_THE_LAST_STEP = """
import anyio
from timesplit.cli import main
from timesplit.server import lifecycle

async def fail(node):
    await node.cluster.describe()
    await anyio.sleep(0.5)  # A format that the node had reported would be activated in this time.
    raise OSError("The last step has failed.")

lifecycle.wait_until_caught_up = fail
main()
"""


def fail_to_start(node, message):
    with pytest.raises(RuntimeError, match=message):
        node.start()


def test_a_single_node_is_rolled_back_after_a_port_was_in_use_and_after_a_failed_open(tmp_path, monkeypatch):
    node = NodeProcess(tmp_path / "data")
    try:
        use_source(node, export_last_release())
        node.start().post_json("/api/v1/topics", {"name": "t"})
        assert node.stop() == 0

        use_source(node, ROOT)
        with socket.create_server(("127.0.0.1", 0)) as taken:
            node.options = ("--postgres", f"127.0.0.1:{taken.getsockname()[1]}")
            fail_to_start(node, "ended with 4")
        node.options = ()
        start = NodeAssembly.start

        async def start_and_fail(assembly):
            await start(assembly)
            await assembly.node.cluster.describe()
            raise OSError("The last step has failed.")

        with monkeypatch.context() as patch:
            patch.setattr(NodeAssembly, "start", start_and_fail)
            with pytest.raises((OSError, TimesplitError), match="last step"):
                timesplit.open(node.data)

        use_source(node, export_last_release())
        assert reported_format(node.start()) == LAST_FORMAT
        assert node.stop() == 0
    finally:
        node.kill()
    with timesplit.open(node.data):
        assert persisted_format(node) == CURRENT_RELEASE.highest


def test_the_last_node_of_a_cluster_activates_the_format_only_when_it_is_ready(tmp_path):
    (tmp_path / "failing.py").write_text(FAILS_AT_THE_LAST_STEP)
    with ProcessCluster(tmp_path, count=1) as cluster:
        first, last = cluster.nodes[1], cluster.add(2)
        for node in (first, last):
            use_source(node, export_last_release())
            node.start()
        first.stop()
        use_source(first, ROOT)
        first.start()
        last.stop()

        use_source(last, ROOT)
        last.program, last.folder = "failing", tmp_path
        fail_to_start(last, "last step")
        assert persisted_format(first) == persisted_format(last) == LAST_FORMAT

        last.program = "timesplit"
        assert reported_format(last.start()) == CURRENT_RELEASE.highest
        wait_until(lambda: persisted_format(first) == CURRENT_RELEASE.highest, what="the new format is in use")


@pytest.mark.evidence
def test_the_last_node_withholds_the_format_also_if_its_directory_was_emptied(tmp_path):
    (tmp_path / "failing.py").write_text(FAILS_AT_THE_LAST_STEP)
    with ProcessCluster(tmp_path) as cluster:
        first, second, last = cluster.nodes.values()
        for node in (first, second, last):
            use_source(node, export_last_release())
        cluster.start()
        wait_until(lambda: persisted_format(last) == LAST_FORMAT, what="the old format is in use")
        for node in (first, second):
            node.stop()
            use_source(node, ROOT)
            node.start()
        last.stop()
        shutil.rmtree(last.data)

        use_source(last, ROOT)
        last.program, last.folder = "failing", tmp_path
        fail_to_start(last, "last step")
        assert persisted_format(first) == persisted_format(second) == LAST_FORMAT

        last.program = "timesplit"
        last.start()
        wait_until(lambda: persisted_format(first) == CURRENT_RELEASE.highest, what="the new format is in use")
