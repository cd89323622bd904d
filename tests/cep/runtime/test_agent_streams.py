"""The features of Faust's streams, agents and tables work on rows, or fail with a clear error. No broker is involved.

tests/cep/runtime/test_faust.py covers the features that need a running worker.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import AsyncMock

import faust
import pytest
from aiokafka.errors import RebalanceInProgressError, TopicAuthorizationFailedError
from faust.assignor.client_assignment import ClientAssignment

import cep
from cep.kafka.membership import REBALANCE_MS
from cep.model.events import Row
from cep.runtime.agent_streams import check_agents

ROWS = [Row(f"id{n}", key, 1_000 * n, {"g": key, "x": n}) for n, key in enumerate("aba", start=1)]


class Sum(faust.Record):
    g: str
    x: int


@pytest.fixture
def app() -> Iterator[faust.App]:
    """An app whose flow is suspended, as during a rebalance, when Faust's own streams skip their events."""
    yield (made := faust.App("features", broker="kafka://127.0.0.1:1"))
    if made._consumer is not None:
        made._consumer._thread.thread_loop.close()  # Faust creates it with the consumer, which never starts here.


@asynccontextmanager
async def running(agent) -> AsyncIterator[None]:
    await agent.start()
    try:
        async with asyncio.timeout(30):
            yield
    finally:
        agent.cancel()
        await agent.stop()


async def read_messages(stream):
    async for event in stream.events():
        async with event:
            yield event.key, event.message.timestamp, event.headers["timesplit.row"]


async def ack_manually(stream):
    async for event in stream.noack().events():
        yield event.value
        event.ack()


async def fail_once(stream):
    async for row in stream:
        if row.key == "b":
            raise ValueError(row)
        yield row


FEATURES = {
    "values": (lambda stream: stream, {}, ROWS),
    "records": (lambda stream: stream, {"value_type": Sum}, [Sum("a", 1), Sum("b", 2), Sum("a", 3)]),
    "items": (lambda stream: stream.items(), {}, [(row.key, row) for row in ROWS]),
    "events": (read_messages, {}, [("a", 1.0, b"id1"), ("b", 2.0, b"id2"), ("a", 3.0, b"id3")]),
    "enumerate": (lambda stream: stream.enumerate(1), {}, list(enumerate(ROWS, 1))),
    "filter": (lambda stream: stream.filter(lambda row: row.key == "a"), {}, ROWS[::2]),
    "take": (lambda stream: stream.take(2, within=3_600), {}, [ROWS[:2], ROWS[2:]]),
    "filter and take": (lambda stream: stream.filter(lambda row: row.key == "b").take(1, within=None), {}, [[ROWS[1]]]),
    "noack": (ack_manually, {}, ROWS),
    "concurrency": (lambda stream: stream, {"concurrency": 3}, ROWS),
    "supervisor": (fail_once, {}, ROWS[::2]),
}


@pytest.mark.parametrize(("read", "options", "expected"), FEATURES.values(), ids=FEATURES)
async def test_a_feature_of_streams_passes_rows_to_sinks_and_sensors(app, read, options, expected) -> None:
    outlet, found = cep.merge(app, "t").rows(options.get("value_type")), []
    app.sensors.add(monitor := faust.Monitor())

    @app.agent(outlet, sink=[found.append], concurrency=options.get("concurrency", 1))
    async def agent(stream):
        async for value in read(stream):
            yield value

    async with running(agent):
        await outlet.hand(ROWS)
        await outlet.settle()
    assert found == expected
    assert monitor.events_total == len(ROWS)


async def test_an_agent_continues_behind_through_after_an_error(app) -> None:
    app.flow_control.resume()
    outlet, channel, found = cep.merge(app, "t").rows(Sum), app.channel(), asyncio.Queue()

    @app.agent(outlet)
    async def agent(stream):
        async for one in stream.through(channel):
            found.put_nowait(one.x)
            if one.g == "b":
                raise ValueError(one)

    async with running(agent):
        for row in ROWS:
            await outlet.hand([row])
            assert await found.get() == row.values["x"]


@pytest.mark.parametrize("method", ["group_by", "through", "echo"])
async def test_sending_batches_through_a_topic_stops_the_stream(app, method: str) -> None:
    outlet = cep.merge(app, "t").batches()
    getattr(outlet.stream(), method)("other")
    with pytest.raises(cep.PlanError, match=rf"{method}\(\).*\.rows\(\)"):
        await outlet.settle()


async def test_agents_that_cannot_work_are_rejected(app) -> None:

    async def agent(stream):
        yield stream

    events = cep.merge(app, "t")
    on_rows = app.agent(events.rows(), name="on_rows")(agent)
    with pytest.raises(cep.CepError, match="merged topics"):
        await on_rows.send(value=1)
    for channel, options, fragment in [
        (events.rows(), {"isolated_partitions": True}, "isolated_partitions"),
        (app.channel(), {"sink": [on_rows]}, "A sink of the agent"),
    ]:
        app.agent(channel, name="wrong", **options)(agent)
        with pytest.raises(cep.PlanError, match=fragment):
            check_agents(app)


async def test_a_row_that_is_not_a_valid_record_is_not_skipped(app) -> None:
    with pytest.raises(cep.OutputError, match=r"\['g', 'sum\(x\)'\] is not a valid Sum"):
        await cep.merge(app, "t").rows(Sum).hand([Row("id", "a", 0, {"g": "a", "sum(x)": 1})])


def add_counting_agent(app) -> SimpleNamespace:
    """Add an agent that updates a table, on a worker that owns the first of its two partitions."""
    totals, outlet = app.Table("totals", default=int), cep.merge(app, "t").rows()

    @app.agent(outlet)
    async def agent(rows):
        async for row in rows:
            totals[row.key] += row.values["x"]

    async def do_nothing() -> None:
        pass

    app.assignor._active_tps = ClientAssignment(actives={totals.changelog_topic_name: [0]}, standbys={}).active_tps
    app.producer.flush = do_nothing
    outlet.writes.intercept()
    outlet.writes.tables.follow(do_nothing, do_nothing)
    outlet.writes.tables._counts[totals.changelog_topic_name] = 2
    return SimpleNamespace(totals=totals, outlet=outlet, agent=agent, pending=app.producer.buffer.pending)


async def test_an_agent_on_rows_has_a_test_context(app) -> None:
    counting = add_counting_agent(app)
    async with counting.agent.test_context() as agent:
        for row in ROWS:
            await agent.put(row)
    assert dict(counting.totals) == {"a": 4, "b": 2}


async def test_rows_are_not_settled_unless_the_broker_stores_their_table_updates(app) -> None:
    counting = add_counting_agent(app)
    async with running(counting.agent):
        await counting.outlet.hand(ROWS[:1])
        (await counting.pending.get()).set_exception(TopicAuthorizationFailedError("changelog"))
        with pytest.raises(cep.OutputError, match="TopicAuthorizationFailedError"):
            await counting.outlet.settle()


async def test_tasks_run_only_where_their_table_partitions_are_and_not_during_a_rebalance(app) -> None:
    counting = add_counting_agent(app)
    tables = counting.outlet.writes.tables
    assert (tables.has_moved, tables.claim(), tables.has_moved) == (True, {0}, False)
    assert [tables.may_run(number) for number in range(3)] == [True, False, True]
    app.on_rebalance_start()
    await app.on_partitions_revoked.send(set())
    async with running(counting.agent):
        await counting.outlet.hand(ROWS)
        await counting.outlet.settle()
    assert (tables.may_run(0), dict(counting.totals)) == (False, {})
    app.on_rebalance_end()
    assert tables.may_run(0)


@pytest.fixture
def faust_consumer(app, monkeypatch) -> SimpleNamespace:
    """The parts of the aiokafka consumer of Faust's group that `cep` uses."""
    consumer = SimpleNamespace(_coordinator=SimpleNamespace(generation=1), _max_poll_records=None)
    monkeypatch.setattr(app.consumer._thread, "_consumer", consumer)
    return consumer


async def test_a_worker_that_faust_has_evicted_updates_and_commits_nothing(app, faust_consumer) -> None:
    counting = add_counting_agent(app)
    assert counting.outlet.writes.tables.may_run(0)
    faust_consumer._coordinator.generation = -1
    async with running(counting.agent):
        await counting.outlet.hand(ROWS)
        with pytest.raises(RebalanceInProgressError):
            await counting.outlet.settle()
    assert dict(counting.totals) == {}


async def test_faust_waits_for_a_slow_step_and_polls_no_paused_partition(app, faust_consumer, monkeypatch) -> None:
    add_counting_agent(app)
    await app.on_partitions_revoked.send(set())
    assert faust_consumer._coordinator._rebalance_timeout_ms == REBALANCE_MS
    monkeypatch.setattr(app.consumer._thread, "call_thread", call := AsyncMock())
    await app.consumer._thread.getmany(active := {"partition"}, 1.0)
    polled = call.call_args.args[2]
    assert "partition" in polled
    active.clear()
    assert polled, "aiokafka would return the records of all partitions"
    assert "partition" not in polled


async def test_an_app_of_an_earlier_release_runs_beside_any_table_but_cannot_update_it(app) -> None:
    counting = add_counting_agent(app)
    tables = counting.outlet.writes.tables
    assert not tables.may_run(1)
    tables.ignore()
    app.on_rebalance_start()
    await app.on_partitions_revoked.send(set())
    assert (tables.may_run(0), tables.may_run(1), tables.claim()) == (True, True, set())
    async with running(counting.agent):
        await counting.outlet.hand(ROWS)
        with pytest.raises(cep.PlanError, match="version=2"):
            await counting.outlet.settle()
    assert dict(counting.totals) == {}


async def test_an_update_of_a_partition_that_the_worker_does_not_own_stops_the_stream(app) -> None:
    counting = add_counting_agent(app)
    counting.outlet.writes.task_number = 2
    async with running(counting.agent):
        await counting.outlet.hand(ROWS)
        with pytest.raises(cep.PlanError, match=r"partition 2\..*'features-totals-changelog' has 2"):
            await counting.outlet.settle()
    assert dict(counting.totals) == {}
