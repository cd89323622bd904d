"""An erasure waits for older SQL statements and their spilled rows, also on a node without a replica of the topic."""

from contextlib import closing

import pytest

from query.sql.engine.executor import StatementExecutor
from query.sql.engine.spill import SpillGuard
from sharding.api.topics import NewTopic
from sharding.api.turns import Turns
from sharding.erasure.locations.spilled_rows import SpilledRows
from sharding.erasure.status import SQL_ROWS, ErasureStatus, describe
from store.records.erasures import SALT_BYTES, Erasure
from tests.sharding.erasure.test_erasures import KEY
from tests.sharding.erasure.test_erasures_on_nodes import ErasingNodes, describe_erasure
from tests.sharding.erasure.test_former_replicas import shard_of, wait_for_erasure
from timesplit.assembly.sql import wire_queries
from timesplit.config.settings import Settings


@pytest.fixture
def checks(monkeypatch):
    """The reports of the visits."""
    reports, check = [], SpilledRows.check

    async def record(self, job):
        reports.append(await check(self, job))
        return reports[-1]

    monkeypatch.setattr(SpilledRows, "check", record)
    monkeypatch.setattr("sharding.erasure.eraser.POLL_MAX_S", 0.25)
    return reports


def begin_statement(engine, topic):
    executor = StatementExecutor(engine, Turns(1))
    executor.watch_erasures([topic])
    return closing(executor)


async def test_an_erasure_waits_for_older_statements_on_its_topic_and_then_for_their_files(tmp_path, checks):
    cluster = ErasingNodes(tmp_path, 2)
    try:
        await cluster.start(1, 2)
        topic, _ = [
            await cluster.node(1).topic_admin.create_topic(NewTopic(name=name, replication_factor=1)) for name in "tu"
        ]
        (replica,) = shard_of(cluster, topic).replicas
        other = cluster.node(3 - replica)
        engine = wire_queries(Settings(data=tmp_path), other).sql._context.engine
        # The files of a worker that was killed stay until it has exited.
        guard, file = SpillGuard(engine.spill), engine.spill.folder / "0" / "duckdb_temp_block-1.block"
        engine._process = guard

        async def check_open():
            await cluster.until(lambda: checks and checks[-1].left, what="the erasure waits for SQL")
            found = await describe_erasure(cluster, "t")
            assert not found.is_over
            assert [one.node_id for one in found.nodes if SQL_ROWS in one.left] == [3 - replica]

        with begin_statement(engine, "u"):
            with begin_statement(engine, "t") as older:
                await cluster.node(replica).erasures.erase("t", KEY)
                await other.erasures.list_ledgers("t")  # This waits until the node's catalog is current.
                await check_open()
                guard.add(older, engine.statement_marks[older])
                file.parent.mkdir(parents=True)
                file.write_bytes(KEY)
            with begin_statement(engine, "t"):
                await cluster.node(replica).erasures.eraser.run_pass()  # An earlier pass may have seen `older`.
                await check_open()
                file.unlink()
                await wait_for_erasure(cluster)
    finally:
        await cluster.close()


def test_an_unreachable_node_is_named_but_only_a_reachable_one_delays_the_completion():
    erasure = Erasure.of(KEY, bytes(SALT_BYTES), 1)
    reports = {1: [ErasureStatus(0, erasure, 1, (), is_over=True)]}
    found = describe(erasure.digest, reports, {}, {2: None}, is_reported=True)
    assert (found.is_over, [one.is_live for one in found.nodes]) == (True, [True, False])
    assert not describe(erasure.digest, reports, {}, {2: True}, is_reported=True).is_over
