"""Work that is in flight when a primary becomes a standby is either committed before the fence, or rejected."""

import asyncio
from contextlib import asynccontextmanager
from itertools import count, product
from unittest.mock import patch

import anyio
import httpx
import pytest
from aiokafka import AIOKafkaProducer
from aiokafka.errors import PolicyViolationError, ProducerFenced

from query.materialized.steps import runner
from sharding.api.groups import CommittedOffset
from sharding.api.standbys import FollowMode, FollowRequest, PromotionMode, TakeoverRequest
from sharding.api.transactions import OffsetCommitSpec
from sharding.cluster.catalog_commands import DeleteTopic, SetConfig
from sharding.errors import ProducerFencedError, StandbyError
from sharding.services.inserts import Inserts, NewRecord
from store.records.batches import encode_batch
from tests.support.partitions import append
from tests.support.polling import until_true
from tests.support.scripted_edge import ScriptedEdge
from tests.support.standby_pair import get_url, read_all, standby_pair
from tests.support.transactions import TransactionalProducer
from tests.support.view_node import START_MS, SUMS, serve_views

from .test_rounds import REAL_TIME, STREAM, create, make_rows


async def fence(pair):
    """Stop the writes of `a`, as the first step of a switch does."""
    other = await pair.b.node(1).standbys.describe_role()
    await pair.a.node(1).standbys.follow(FollowRequest(other=other, mode=FollowMode.SWITCH))


async def cancel_switch(pair):
    standbys = pair.a.node(1).standbys
    await standbys.promote(TakeoverRequest(mode=PromotionMode.CANCEL, writer=standbys.role.writer))


@asynccontextmanager
async def hold_results(owner, name):
    """Hold back the results of a coroutine method until the block ends. Yield the list of the held ones."""
    method, held, released = getattr(owner, name), [], asyncio.Event()

    async def call(*arguments, **options):
        held.append(result := await method(*arguments, **options))
        await released.wait()
        return result

    with patch.object(owner, name, call):
        try:
            yield held
        finally:
            released.set()


async def test_requests_that_passed_an_earlier_guard_are_rejected(tmp_path):
    async with standby_pair(tmp_path) as pair:
        node = pair.a.node(1)
        topic = await create(pair.a, "t")
        await pair.a.produce("t", 0, make_rows(1))
        edge = await ScriptedEdge(lambda: node).open()
        producer = TransactionalProducer(node, "app")
        await producer.init()
        await node.transactions.add("app", producer.identity, groups=["g"])
        await pair.check_equal()
        partition = node.partitions.get(topic, 0)
        commit = OffsetCommitSpec("g", -1, "", None, {("t", 0): CommittedOffset(offset=1)})
        async with (
            hold_results(node.transactions.verifier, "_call_coordinator") as batches,
            hold_results(node.transactions._offsets, "_call_coordinator") as offsets,
            hold_results(node.sources._receiver._preparer, "prepare") as deliveries,
            hold_results(node.buffers._marker, "add") as buffered,
        ):
            content = memoryview(bytearray(encode_batch(make_rows(2), base_offset=0)))
            requests = [
                producer.write(topic, 0, make_rows(2), pair.a.now_ms()),
                node.transactions.commit_offsets("app", producer.identity, commit, may_add=False),
                edge.send(b"{}"),
                node.buffers.buffer_batch(topic.topic_id, 0, content),
            ]
            tasks = [asyncio.ensure_future(request) for request in requests]
            await until_true(lambda: batches and offsets and deliveries and buffered, what="the requests wait")
            await fence(pair)
        outcomes = await asyncio.gather(*tasks, return_exceptions=True)
        assert [type(outcome) for outcome in outcomes] == [StandbyError] * len(tasks)

        # The partition is from before the fence, like that of a deferred or forwarded batch.
        assert not partition.try_append(content, -1, pair.a.now_ms(), print, None)
        topic_id = topic.topic_id.bytes
        for request in (
            append(partition, make_rows(3), now_ms=pair.a.now_ms()),
            partition.raise_log_start(1),
            node.forwarding.append(topic, 0, content),
            node.topic_admin._changes.submit(SetConfig(topic_id, (("retention.ms", "1"),))),
            node.topic_admin._changes.submit(DeleteTopic(topic_id)),
        ):
            with pytest.raises(StandbyError):
                await request
        await until_true(lambda: not node.transactions.describe("app").is_open, what="the abort")
        assert await read_all(pair.a, ["t"]) == await read_all(pair.b, ["t"])


async def test_the_fence_aborts_an_open_transaction_and_keeps_a_decided_commit(tmp_path):
    async with standby_pair(tmp_path) as pair:
        topic = await create(pair.a, "t")
        await pair.check_equal()
        decided, opened = (TransactionalProducer(pair.a.node(1), name) for name in ("decided", "open"))
        for number, producer in enumerate((decided, opened)):
            await producer.init()
            await producer.write(topic, 0, make_rows(number), pair.a.now_ms())
        await decided.end(is_commit=True)
        await fence(pair)
        await decided.end(is_commit=True)
        with pytest.raises(ProducerFencedError):
            await opened.end(is_commit=True)
        await pair.switch()
        assert [row.value for row in (await pair.b.read_log("t", 1))[0][2]] == [b'{"n":0}']


async def test_a_transaction_is_aborted_before_its_producer_learns_that_a_write_was_rejected(tmp_path):
    """The coordinator learns of the fence too late, and the switch is cancelled before the commit."""
    async with standby_pair(tmp_path) as pair:
        await create(pair.a, "t")
        await pair.check_equal()
        producer = AIOKafkaProducer(bootstrap_servers=pair.a.addresses[1][0], transactional_id="bank")
        await producer.start()
        try:
            await producer.begin_transaction()
            await producer.send_and_wait("t", b"debit")
            with patch.object(pair.a.node(1).transactions, "abort_all"):
                await fence(pair)
            with pytest.raises(PolicyViolationError):
                await producer.send_and_wait("t", b"credit")
            await cancel_switch(pair)
            with pytest.raises(ProducerFenced):
                await producer.commit_transaction()
        finally:
            await producer.stop()
        assert (await pair.a.read_log("t", 1))[0][2] == []


async def test_an_influxdb_write_that_meets_the_fence_gets_503(tmp_path):
    async with standby_pair(tmp_path) as pair, httpx.AsyncClient(verify=False) as client:
        url = f"http://{get_url(pair.a)}/write?db=t"
        assert (await client.post(url, content=b"cpu load=1")).status_code == 204
        await pair.check_equal()
        insert = Inserts.insert_batches

        async def insert_after_fence(*arguments, **options):
            await fence(pair)
            return await insert(*arguments, **options)

        with patch.object(Inserts, "insert_batches", insert_after_fence):
            response = await client.post(url, content=b"cpu load=2")
        assert (response.status_code, "standby" in response.text) == (503, True)


async def test_a_tick_between_its_fences_and_its_commit_is_dropped(tmp_path):
    async with standby_pair(tmp_path) as pair:
        node = pair.a.node(1)
        topic = await create(pair.a, "s", 2, {**STREAM, "lateness.ms": str(1 << 50)})
        await pair.a.produce("s", 0, make_rows(1, 2))
        await pair.check_equal()
        timekeeper, started, released = node.time.timekeeper, asyncio.Event(), asyncio.Event()
        commit_tick = timekeeper._tick

        async def commit_later(*arguments):
            started.set()
            await released.wait()
            await commit_tick(*arguments)

        with patch.object(timekeeper, "_tick", commit_later):
            request = asyncio.ensure_future(node.streams.get("s").tick(START_MS + 10))
            await started.wait()
            await fence(pair)
            released.set()
            await until_true(lambda: topic.topic_id.bytes not in timekeeper._ticking, what="the tick has ended")
        assert await node.streams.get("s").ticks(0) == []
        request.cancel()
        await asyncio.gather(request, return_exceptions=True)


async def test_a_view_stops_at_the_fence_and_starts_by_itself_after_a_promotion(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "POLL_S", 0.1)
    async with (
        standby_pair(tmp_path) as pair,
        serve_views(pair.a.node(1), tmp_path / "a", REAL_TIME) as old,
        serve_views(pair.b.node(1), tmp_path / "b", REAL_TIME) as new,
    ):
        old.views.scheduler.start()
        new.views.scheduler.start()
        await old.create_source()
        await old.define(SUMS)
        await pair.check_equal()
        assert not new.views.scheduler._running

        async def compute_window(views, first_ms):
            await views.write((first_ms, 1))
            await views.close_before(first_ms + 1_000)
            view = views.node.partitions.get(views.node.topics.get("v"), 0)
            await until_true(lambda: view.high_watermark > first_ms // 1_000, what="the view has the window")

        await compute_window(old, 0)
        store, view_id = old.node.materialized, old.node.topics.get("v").topic_id.bytes
        step = store.open_step(view_id, store.list_definitions()["v"])
        await fence(pair)
        with pytest.raises(StandbyError):
            await step.commit([], step.position)
        await until_true(lambda: not old.views.scheduler._running, what="the runner has stopped")

        await cancel_switch(pair)
        await compute_window(old, 1_000)
        await pair.switch()
        await compute_window(new, 2_000)
        await pair.check_equal()
        assert await old.rows() == await new.rows() == [(0, 1), (1_000, 1), (2_000, 1)]


async def test_exactly_the_acknowledged_records_survive_a_switch_under_load(tmp_path):
    async with standby_pair(tmp_path, (3, 1)) as pair:
        topic = await create(pair.a, "t", 3, {"buffer.ms": "5000"})
        await pair.check_equal()
        acknowledged, undecided = [], set()

        async def write_until_rejected(node, ack):
            await node.shard_access.catalog_barrier()
            # The topic is never looked up again, so that only the checks at the submission can reject a record.
            inserts = Inserts(node, now_ms=pair.a.now_ms, limiter=anyio.CapacityLimiter(1))
            for number in count():
                value = f"{node.node_id} {ack} {number}".encode()
                [outcome] = await inserts.insert(topic, [NewRecord(key=value, value=value)], ack)
                if isinstance(outcome, StandbyError):
                    return
                if isinstance(outcome, Exception):  # A leader has changed.
                    undecided.add(value)
                else:
                    acknowledged.append(value)
                await asyncio.sleep(0.005)

        async with asyncio.TaskGroup() as writers:
            for member, ack in product(pair.a.running, ("quorum", "buffer")):
                writers.create_task(write_until_rejected(member.node, ack))
            await until_true(lambda: len(acknowledged) > 100, what="the writers have started")
            await pair.switch()
        stored = [row.value for _, _, rows in await pair.b.read_log("t", 3) for row in rows]
        assert sorted(value for value in stored if value not in undecided) == sorted(acknowledged)
        await pair.check_equal("t")
