"""A connection and its writers outlast the restarts and kills of real nodes."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import timesplit
from tests.support.polling import wait_until
from tests.support.secure_node import add_user
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess
from tests.support.tcp_relay import TcpRelay
from tests.timesplit.databases.test_writer import SCHEMA, T0
from tests.timesplit.databases.test_writer_retries import check_once_and_in_order, lost_response, write_rows
from timesplit.clients import retry
from timesplit.databases.writers import row_buffer
from timesplit.errors import InvalidArgumentError

pytestmark = pytest.mark.clients


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch) -> None:
    monkeypatch.setattr(retry, "PAUSE_S_MAX", 0.1)
    monkeypatch.setattr(row_buffer, "LINGER_S", 600)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[NodeProcess]:
    """A node that has not been started."""
    made = NodeProcess(tmp_path / "data")
    try:
        yield made
    finally:
        made.kill()


def test_a_writer_outlasts_a_cut_response_and_a_kill_of_its_only_node(node):
    with TcpRelay([node.start().http]) as relay, timesplit.connect(relay.address) as database:
        database.create_topic("t", partitions=3, schema=SCHEMA)
        with database.writer("t", key="k") as writer:
            write_rows(writer, range(10))
            writer.flush()
            write_rows(writer, range(10, 20))
            with pytest.MonkeyPatch.context() as patch:
                # The relay cuts only after the turns of a TLS handshake, which plain HTTP does not have.
                patch.setattr("tests.support.tcp_relay.HANDSHAKE_TURNS", 0)
                relay.responses.cut_after_bytes = 0
                writer.flush()
            assert relay.responses.cut_after_bytes is None
            write_rows(writer, range(20, 30))
            with lost_response(database, lambda: (node.kill(), node.spawn())):
                writer.flush()
        check_once_and_in_order(database, "t", 30)


def test_a_user_who_may_only_write_gets_retries_and_the_checks_of_rows(tmp_path):
    node = NodeProcess(tmp_path / "data", environment={"TIMESPLIT_SUPER_USERS": "User:ANONYMOUS"}).start()
    try:
        add_user(node, "sensor", "secret")
        acl = {"principal": "sensor", "operation": "Write", "resource_type": "topic", "name": "t"}
        node.post_json("/api/v1/acls", {"acls": [acl]})
        with (
            timesplit.connect(node.http) as admin,
            timesplit.connect(node.http, user="sensor", password="secret") as own,
        ):
            admin.create_topic("t", partitions=2, schema=SCHEMA, configs={"cleanup.policy": "compact"})
            assert own.topics()[0].configs == {}
            with lost_response(own), own.writer("t", key="k") as writer:
                writer.write({"n": 0, "k": "a"})
                with pytest.raises(InvalidArgumentError, match="compacted"):
                    writer.write({"n": 1, "k": None})
            check_once_and_in_order(admin, "t", 1)

            admin.alter_topic("t", configs={"cleanup.policy": "delete", "deduplicate.ms": 600_000})
            assert type(own.insert("t", {"n": 2, "at": T0}, time="at")[0]) is not timesplit.Duplicate
            with own.writer("t", time="at") as writer:
                writer.write({"n": 2.0, "at": T0})
            assert writer.duplicate_count == 1
            assert type(own.insert("t", {"n": 2.0, "at": T0}, time="at")[0]) is timesplit.Duplicate
    finally:
        node.kill()


def test_a_writer_and_queries_outlast_a_killed_leader(tmp_path):
    with ProcessCluster(tmp_path) as cluster:
        first = cluster.nodes[1]
        cluster.start()

        def list_leaders() -> set[int]:
            return {one["leader_id"] for one in first.get_json("/api/v1/topics/t/partitions")["partitions"]}

        first.post_json("/api/v1/topics", {"name": "t", "partitions": 6, "replication_factor": 3, "schema": SCHEMA})
        wait_until(lambda: list_leaders() == {1, 2, 3}, what="a partition on each node")
        addresses = [node.http for node in cluster.nodes.values()]
        with timesplit.connect(addresses) as database, timesplit.connect(addresses) as reader:
            with database.writer("t", key="k") as writer:
                with lost_response(database, first.kill) as attempts:
                    write_rows(writer, range(60))
                    writer.flush()
                assert len(attempts) > 1
                write_rows(writer, range(60, 120))
            assert database.events("t", consistency="session").num_rows == 120
            assert reader.sql("SELECT count(*) AS n FROM t").to_pylist() == [{"n": 120}]
            check_once_and_in_order(database, "t", 120)
