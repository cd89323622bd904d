"""Releases before the last one are upgraded by stopping all nodes. These tests run their real programs."""

import shutil
from contextlib import suppress

import pytest

from raft.formats import CURRENT_RELEASE
from raft.transport.handshake import FULL_STOP_ADVICE
from tests.released.contents import read_results
from tests.released.samples import extract_directories
from tests.support.last_release import (
    FORMAT_6_RELEASE,
    FORMAT_7_RELEASE,
    FORMAT_8_RELEASE,
    FORMAT_9_RELEASE,
    FORMAT_10_RELEASE,
    LAST_RELEASE,
    ROOT,
    export_last_release,
    use_source,
)
from tests.support.polling import wait_until
from tests.support.server_cluster import ProcessCluster
from tests.support.small_disk import KINDS, small_disk
from tests.timesplit.test_rolling_upgrade import is_healthy, persisted_format, read_startup_error, reported_format
from tests.timesplit.test_upgrade_from_release import fetch, insert, read_numbers

pytestmark = pytest.mark.system

FORMATS = {FORMAT_10_RELEASE: 10, FORMAT_9_RELEASE: 9, FORMAT_8_RELEASE: 8, FORMAT_7_RELEASE: 7, FORMAT_6_RELEASE: 6}


def start_old_cluster(cluster, release):
    """Start the nodes with this release, and give them a stream with the numbers 0 to 9."""
    for node in cluster.nodes.values():
        use_source(node, export_last_release(release))
    cluster.start()
    nodes = cluster.nodes.values()
    wait_until(lambda: {*map(persisted_format, nodes)} == {FORMATS[release]}, what="the old format is in use")
    fetch(cluster.nodes[1], "POST", "topics", {"name": "s", "partitions": 1, "schema": {"n": "long"}})
    insert(cluster.nodes[1], "s", range(10))


def test_a_node_exits_beside_an_old_node_and_then_upgrades_the_cluster_without_its_third_node(tmp_path):
    expected = extract_directories(FORMAT_10_RELEASE, 3, tmp_path)
    with ProcessCluster(tmp_path) as cluster:
        old, new, _ = cluster.nodes.values()
        use_source(old, export_last_release(FORMAT_10_RELEASE))
        old.spawn()
        assert FULL_STOP_ADVICE in read_startup_error(new)
        assert (old.process.poll(), persisted_format(new)) == (None, 10)

        old.kill()
        use_source(old, ROOT)
        cluster.start(1, 2)
        assert reported_format(new) == CURRENT_RELEASE.highest
        assert read_results(new) == expected


@pytest.mark.evidence
@pytest.mark.parametrize("release", FORMATS)
def test_a_node_that_is_upgraded_too_early_is_rejected_and_a_full_stop_then_upgrades_all(release, tmp_path):
    with ProcessCluster(tmp_path) as cluster:
        start_old_cluster(cluster, release)
        first, second, third = cluster.nodes.values()

        assert second.stop() == 0
        use_source(second, ROOT)
        assert FULL_STOP_ADVICE in read_startup_error(second)
        assert persisted_format(second) == FORMATS[release]
        insert(first, "s", range(10, 20))

        use_source(second, export_last_release(release))
        assert read_numbers(second.start(), "s") == [*range(20)]

        # The other nodes have kept running. The third never returns, and is replaced.
        assert cluster.stop() == [0, 0, 0]
        for node in cluster.nodes.values():
            use_source(node, ROOT)
        cluster.start(1, 2)
        assert reported_format(first) == CURRENT_RELEASE.highest
        insert(first, "s", range(20, 30))
        shutil.rmtree(third.data)
        third.start()
        wait_until(lambda: is_healthy(cluster), what="the replacement has caught up")
        for node in cluster.nodes.values():
            assert read_numbers(node, "s") == [*range(30)]


@pytest.mark.evidence
def test_a_node_that_missed_the_full_stop_exits_and_then_joins_with_the_new_release(tmp_path):
    with ProcessCluster(tmp_path) as cluster:
        start_old_cluster(cluster, FORMAT_10_RELEASE)
        first, second, third = cluster.nodes.values()
        cluster.kill_all()
        for node in (first, second):
            use_source(node, ROOT)
        cluster.start(1, 2)
        insert(first, "s", range(10, 20))

        for release in (FORMAT_10_RELEASE, LAST_RELEASE):
            use_source(third, export_last_release(release))
            assert f"format {CURRENT_RELEASE.highest} is required" in read_startup_error(third)
        use_source(third, ROOT)
        assert read_numbers(third.start(), "s") == [*range(20)]
        assert cluster.stop() == [0, 0, 0]


@pytest.mark.evidence
def test_the_last_release_is_not_upgraded_node_by_node_while_a_dead_node_keeps_it_at_an_older_format(tmp_path):
    with ProcessCluster(tmp_path) as cluster:
        start_old_cluster(cluster, FORMAT_10_RELEASE)
        first, second, _ = cluster.nodes.values()
        cluster.stop()
        for node in (first, second):
            use_source(node, export_last_release())
        cluster.start(1, 2)
        assert reported_format(first) == 10

        assert first.stop() == 0
        use_source(first, ROOT)
        assert FULL_STOP_ADVICE in read_startup_error(first)

        assert second.stop() == 0
        use_source(second, ROOT)
        cluster.start(1, 2)
        assert reported_format(first) == CURRENT_RELEASE.highest
        assert read_numbers(second, "s") == [*range(10)]


@pytest.mark.evidence
@pytest.mark.skipif("file system" not in KINDS, reason="only root can mount a small file system")
@pytest.mark.parametrize("release", ["ef58cbe", FORMAT_10_RELEASE, LAST_RELEASE])
def test_a_first_start_on_a_full_disk_loses_nothing_and_succeeds_once_there_is_space(release, tmp_path):
    with (
        small_disk("file system", tmp_path / "disk", 1 << 30) as disk,
        ProcessCluster(tmp_path, count=1, folders=[disk.folder]) as cluster,
    ):
        node, filler = cluster.nodes[1], disk.folder / "filler"
        expected = extract_directories(release, 1, disk.folder)
        stored_format = persisted_format(node)
        with filler.open("wb", buffering=0) as file, suppress(OSError):
            while file.write(bytes(1 << 20)):
                pass

        if stored_format < CURRENT_RELEASE.lowest:
            assert "No space left on device" in read_startup_error(node)
        else:
            # The node can run at this format, so it keeps trying to record the new one.
            node.spawn()
            wait_until(lambda: "Cannot record data format" in node.log.read_text(), what="a failed attempt")
        assert persisted_format(node) == stored_format

        filler.unlink()
        if node.process is None:
            node.spawn()
        assert read_results(node.wait_ready()) == expected
        wait_until(lambda: persisted_format(node) == CURRENT_RELEASE.highest, what="the new format is in use")
