"""`timesplit bench` measures each workload against a running node and deletes its topic."""

import json
import signal
from collections.abc import Iterator

import pytest
from click.testing import CliRunner, Result

from tests.support.server_process import NodeProcess
from timesplit.cli import program
from timesplit.errors import TimesplitError

pytestmark = pytest.mark.clients


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    node = NodeProcess(tmp_path_factory.mktemp("bench") / "data").start()
    try:
        yield node
    finally:
        node.stop()


def bench(node: NodeProcess, *options: str) -> Result:
    before = signal.getsignal(signal.SIGTERM)
    try:
        return CliRunner().invoke(program, ["bench", "--seconds", "0.2", "--http", node.http, *options])
    finally:
        signal.signal(signal.SIGTERM, before)


def test_each_workload_is_measured_and_no_topic_remains(served: NodeProcess) -> None:
    ran = bench(served, "--json", "--partitions", "2", "--size", "200", "--acks", "1")
    assert ran.exit_code == 0, ran.output
    parts = {part["what"]: part for part in json.loads(ran.stdout)["measured"]}
    assert list(parts) == ["write", "read", "write one by one", "from writer to reader", "question"]
    assert all(part["median_ms"] <= part["p99_ms"] <= part["most_ms"] for part in parts.values())
    assert all(part["records_per_s"] > 0 for what, part in parts.items() if what != "question")
    assert served.get_json("/api/v1/topics")["topics"] == []


def test_no_queries_are_run_with_bootstrap_server(served: NodeProcess) -> None:
    ran = bench(served, "--bootstrap-server", served.kafka)
    assert ran.exit_code == 0, ran.output
    assert "from writer to reader" in ran.stdout
    assert "query" not in ran.stdout


def test_an_existing_topic_is_not_used(served: NodeProcess) -> None:
    served.post_json("/api/v1/topics", {"name": "mine"})
    ran = bench(served, "--topic", "mine")
    assert isinstance(ran.exception, TimesplitError)
    assert "'mine' already exists" in str(ran.exception)
    (topic,) = served.get_json("/api/v1/topics")["topics"]
    assert (topic["name"], topic["offsets"]) == ("mine", [[0, 0]])


@pytest.mark.parametrize("given", ["nowhere", "127.0.0.1:"])
def test_an_invalid_address_is_named_in_the_error(served: NodeProcess, given: str) -> None:
    assert f"not '{given}'" in bench(served, "--bootstrap-server", given).output
