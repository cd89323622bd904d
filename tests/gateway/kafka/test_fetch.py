"""Fetch: size limits, long polling, leader epochs and error codes."""

import asyncio
import gc
import weakref
from collections.abc import Callable

import pytest

from gateway.kafka.fetch.operation import INLINE_PARTITIONS_MAX, FetchOperation
from gateway.kafka.settings import KafkaSettings
from gateway.wire.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from sharding.api.cluster import NodeAddress
from sharding.errors import NotLeaderError
from store.encoding.compression import Compression
from store.records.batches import decode_records
from tests.support.kafka_listener import KafkaFixture, served
from tests.support.produce import fetch_request, fetched, produce_request, produced, topic_id_of
from tests.support.raw_kafka import RawClient, batch_of

VERSIONS = range(4, 19)
SIZE = len(batch_of(bytes(1_000)))


async def fill(
    listener: KafkaFixture, count: int, *, topic: str = "t", partition: int = 0, size: int = 1_000
) -> RawClient:
    """Produce equally sized batches of one record each."""
    client = await listener.connect()
    for turn in range(count):
        batch = batch_of(bytes([turn % 251]) * size)
        assert not produced(
            await client.call("produce", 9, produce_request(batch, topic=topic, partition=partition))
        ).error_code
    return client


def count_batches(partition) -> int:
    return len(partition.records or b"") // SIZE


@pytest.mark.parametrize("version", VERSIONS)
async def test_every_version_returns_the_batches_and_watermarks(version: int) -> None:
    async with served() as listener:
        client = await fill(listener, 3)
        response = await client.call("fetch", version, fetch_request(("t", 0, 1)))
        assert isinstance(response, FetchResponse)
        (partition,) = fetched(response)
        assert partition.error_code == 0
        assert (partition.high_watermark, partition.last_stable_offset) == (3, 3)
        assert [r.offset for r in decode_records(bytes(partition.records)[:SIZE])] == [1]
        assert count_batches(partition) == 2
        assert partition.aborted_transactions is None
        if version >= 7:
            assert (response.error_code, response.session_id) == (0, 0)
        if version >= 11:
            assert partition.preferred_read_replica == -1


async def test_read_committed_gets_an_empty_list_of_aborted_transactions() -> None:
    async with served() as listener:
        client = await fill(listener, 1)
        (partition,) = fetched(await client.call("fetch", 11, fetch_request(isolation_level=1)))
        assert list(partition.aborted_transactions or ()) == []
        assert partition.aborted_transactions is not None


async def test_size_limits_apply_but_the_first_batch_is_always_complete() -> None:
    async with served() as listener:
        client = await fill(listener, 5)
        await fill(listener, 5, partition=1)
        both = (("t", 0, 0), ("t", 1, 0))

        async def counts(**limits: int) -> list[int]:
            return [count_batches(p) for p in fetched(await client.call("fetch", 11, fetch_request(*both, **limits)))]

        assert await counts() == [5, 5]
        assert await counts(bytes_max=1) == [1, 0]
        assert await counts(bytes_max=0) == [1, 0]
        assert await counts(bytes_max=-1) == [1, 0]
        assert await counts(bytes_max=3 * SIZE) == [3, 0]
        assert await counts(bytes_max=4 * SIZE, partition_bytes_max=2 * SIZE) == [2, 2]
        assert await counts(bytes_max=3 * SIZE + 1, partition_bytes_max=2 * SIZE) == [2, 1]
        assert await counts(partition_bytes_max=1) == [1, 1]


async def test_the_last_entry_of_a_duplicate_partition_wins() -> None:
    async with served() as listener:
        client = await fill(listener, 3)
        response = await client.call("fetch", 11, fetch_request(("t", 0, 0), ("t", 1, 0), ("t", 0, 2)))
        assert [(one.partition_index, count_batches(one)) for one in fetched(response)] == [(0, 1), (1, 0)]


async def test_a_fetch_of_very_many_partitions_is_read_in_time_slices_and_can_wait() -> None:
    async with served() as listener:
        listener.node.add_topic("many", INLINE_PARTITIONS_MAX + 1)
        client = await fill(listener, 1, topic="many", partition=INLINE_PARTITIONS_MAX)
        targets = [("many", index, 0) for index in range(INLINE_PARTITIONS_MAX + 1)]
        assert [count_batches(one) for one in fetched(await client.call("fetch", 11, fetch_request(*targets)))] == [
            *[0] * INLINE_PARTITIONS_MAX,
            1,
        ]
        targets[-1] = ("many", INLINE_PARTITIONS_MAX, 1)
        client.send("fetch", 11, fetch_request(*targets, wait_ms=60_000))
        await fill(listener, 1, topic="many", partition=7)
        _, response = await client.receive()
        assert [one.partition_index for one in fetched(response) if count_batches(one)] == [7]


async def test_the_server_limit_caps_the_requested_size() -> None:
    async with served(KafkaSettings(fetch_bytes_max=2 * SIZE)) as listener:
        client = await fill(listener, 5)
        ask = fetch_request(bytes_max=2**31 - 1, partition_bytes_max=2**31 - 1, bytes_min=2**31 - 1)
        (partition,) = fetched(await client.call("fetch", 11, ask))
        assert count_batches(partition) == 2


async def test_available_data_is_returned_without_waiting() -> None:
    async with served() as listener:
        client = await fill(listener, 1)
        await client.call("fetch", 11, fetch_request(wait_ms=30_000))


async def test_a_fetch_at_the_end_waits_for_the_next_commit() -> None:
    async with served() as listener:
        client = await fill(listener, 1)
        waiting = await listener.connect()
        waiting.send("fetch", 11, fetch_request(("t", 0, 1), ("t", 1, 0), wait_ms=30_000))
        await listener.until(lambda: listener.node.logs["t", 1].watchers)
        listener.node.holds_commits = True
        client.send("produce", 9, produce_request())
        await listener.until(lambda: listener.node.committing)
        assert not waiting.reader._buffer, "uncommitted records must not be visible"
        listener.node.commit()
        first, second = fetched((await waiting.receive())[1])
        assert (len(first.records or b"") > 0, len(second.records or b"")) == (True, 0)
        await client.receive()
    assert not listener.node.logs["t", 0].watchers


async def test_a_fetch_waits_until_there_are_enough_bytes() -> None:
    async with served() as listener:
        waiting = await listener.connect()
        waiting.send("fetch", 11, fetch_request(("t", 0, 0), ("t", 1, 0), wait_ms=30_000, bytes_min=3 * SIZE))
        await listener.until(lambda: listener.node.logs["t", 0].watchers)
        await fill(listener, 1)
        await fill(listener, 1, partition=1)
        assert not waiting.reader._buffer
        await fill(listener, 1)
        assert [count_batches(p) for p in fetched((await waiting.receive())[1])] == [2, 1]


@pytest.mark.parametrize("limit", ["partition_bytes_max", "bytes_max"])
async def test_a_fetch_truncated_by_a_limit_does_not_wait(limit: str) -> None:
    async with served() as listener:
        client = await fill(listener, 2)
        await fill(listener, 2, partition=1)
        limits = {"bytes_min": 2 * SIZE, limit: 2 * SIZE - 1}
        ask = fetch_request(("t", 0, 0), ("t", 1, 1), wait_ms=30_000, **limits)
        found = fetched(await client.call("fetch", 11, ask))
        assert [count_batches(partition) for partition in found] == (
            [1, 1] if limit == "partition_bytes_max" else [1, 0]
        )


async def test_an_expired_wait_returns_the_available_data() -> None:
    async with served() as listener:
        client = await fill(listener, 1)
        (partition,) = fetched(await client.call("fetch", 11, fetch_request(wait_ms=10, bytes_min=10 * SIZE)))
        assert count_batches(partition) == 1
        (partition,) = fetched(await client.call("fetch", 11, fetch_request(("t", 0, 1), wait_ms=10)))
        assert (partition.error_code, len(partition.records or b""), partition.high_watermark) == (0, 0, 1)


@pytest.mark.parametrize("bytes_min", [0, -1])
async def test_no_minimum_means_no_wait(bytes_min: int) -> None:
    async with served() as listener:
        client = await listener.connect()
        await client.call("fetch", 11, fetch_request(wait_ms=30_000, bytes_min=bytes_min))


@pytest.mark.parametrize(
    ("target", "epoch", "code"),
    [
        (("t", 0, 2), -1, 1),
        (("t", 0, -1), -1, 1),
        (("nowhere", 0, 0), -1, 3),
        (("t", 9, 0), -1, 3),
        (("t", 0, 0), 4, 74),
        (("t", 0, 0), 6, 75),
    ],
)
async def test_a_partition_error_is_returned_at_once_with_the_other_partitions(target, epoch: int, code: int) -> None:
    async with served() as listener:
        client = await fill(listener, 1)
        response = await client.call("fetch", 11, fetch_request(target, ("t", 1, 0), wait_ms=30_000, epoch=epoch))
        partition, other = fetched(response)
        assert (partition.error_code, partition.high_watermark, bytes(partition.records or b"")) == (code, -1, b"")
        assert other.error_code in {0, code}


async def test_the_end_of_leadership_ends_the_wait() -> None:
    async with served() as listener:
        client = await listener.connect()
        client.send("fetch", 11, fetch_request(wait_ms=30_000))
        partition = listener.node.logs["t", 0]
        await listener.until(lambda: partition.watchers)
        partition.rejection = NotLeaderError(8, 6)
        partition.advance(0)
        assert fetched((await client.receive())[1])[0].error_code == 6


@pytest.mark.parametrize("is_slow", [False, True])
async def test_leadership_that_ends_before_the_wait_begins_is_answered(*, is_slow: bool) -> None:
    async with served() as listener:
        client = await listener.connect()
        partition = listener.node.logs["t", 0]
        partition.is_slow = is_slow

        def watch(on_change: Callable[[], None]) -> Callable[[], None]:
            raise NotLeaderError

        partition.watch = watch
        other, rejected = fetched(
            await client.call("fetch", 11, fetch_request(("t", 1, 0), ("t", 0, 0), wait_ms=30_000))
        )
        assert (other.error_code, rejected.error_code) == (0, 6)
    assert not listener.node.logs["t", 1].watchers


async def test_an_empty_fetch_is_answered_at_once() -> None:
    async with served() as listener:
        client = await listener.connect()
        empty = FetchTopic("t", partitions=[])
        await client.call("fetch", 11, FetchRequest(max_wait_ms=30_000, min_bytes=1, topics=[empty]))


async def test_zstd_is_served_to_old_fetches_as_it_was_written() -> None:
    """Some clients, such as kafka-python 2.0, support zstd without Fetch v10, and Apache Kafka serves them."""
    async with served() as listener:
        client = await listener.connect()
        batch = batch_of(bytes(100), compression=Compression.ZSTD)
        await client.call("produce", 9, produce_request(batch))
        for version in (4, 9, 10):
            (partition,) = fetched(await client.call("fetch", version, fetch_request()))
            assert partition.error_code == 0
            assert len(partition.records) == len(batch)


# Asynchronous reads


async def test_an_asynchronous_partition_read_is_awaited() -> None:
    async with served() as listener:
        client = await fill(listener, 3)
        listener.node.logs["t", 0].is_slow = True
        first, second = fetched(await client.call("fetch", 11, fetch_request(("t", 0, 1), ("t", 1, 0), wait_ms=30_000)))
        assert (count_batches(first), count_batches(second)) == (2, 0)
        (partition,) = fetched(await client.call("fetch", 11, fetch_request(("t", 0, 9))))
        assert partition.error_code == 1


async def test_a_slow_partition_is_waited_for_like_any_other() -> None:
    async with served() as listener:
        partition = listener.node.logs["t", 0]
        partition.is_slow = True
        client = await listener.connect()
        client.send("fetch", 11, fetch_request(wait_ms=30_000, bytes_min=2 * SIZE))
        await listener.until(lambda: partition.watchers)
        await fill(listener, 2)
        assert count_batches(fetched((await client.receive())[1])[0]) == 2
        (late,) = fetched(await client.call("fetch", 11, fetch_request(("t", 0, 2), wait_ms=10)))
        assert late.error_code == 0


async def test_a_commit_during_an_asynchronous_read_is_not_missed() -> None:
    async with served() as listener:
        partition = listener.node.logs["t", 0]
        gate = asyncio.Event()
        inner = partition._read

        async def gated(offset: int, bytes_max: int):
            found = inner(offset, bytes_max)  # read before the commit, delivered after it
            await gate.wait()
            return found

        partition.is_slow = True
        partition._read_slowly = gated
        client = await listener.connect()
        client.send("fetch", 11, fetch_request(wait_ms=30_000))
        await listener.until(lambda: listener.metrics.requests[1])
        await fill(listener, 1)
        gate.set()
        assert count_batches(fetched((await client.receive())[1])[0]) == 1


async def test_the_reservation_of_an_empty_read_does_not_displace_a_large_first_batch() -> None:
    async with served() as listener:
        client = await fill(listener, 1, partition=1)
        listener.node.logs["t", 0].is_slow = True
        request = fetch_request(("t", 0, 0), ("t", 1, 0), bytes_max=200, partition_bytes_max=100)
        assert [*map(count_batches, fetched(await client.call("fetch", 11, request)))] == [0, 1]


async def test_slow_partitions_are_read_only_until_the_response_is_full() -> None:
    async with served() as listener:
        listener.node.add_topic("wide", 10)
        reads = []
        for index in range(10):
            client = await fill(listener, int(index > 1), topic="wide", partition=index)
            log = listener.node.logs["wide", index]
            log.is_slow, log._read = True, lambda *limits, read=log._read: reads.append(limits) or read(*limits)
        request = fetch_request(*[("wide", index, 0) for index in range(10)], bytes_max=SIZE + 1)
        assert [*map(count_batches, fetched(await client.call("fetch", 11, request)))] == [0, 0, 1] + [0] * 7
        assert len(reads) == 4


async def test_a_slow_fetch_does_not_block_a_later_produce() -> None:
    async with served() as listener:
        listener.node.logs["t", 0].is_slow = True
        client = await listener.connect()
        client.send("fetch", 11, fetch_request(wait_ms=30_000))
        client.send("produce", 9, produce_request())
        assert (await client.receive())[0] == 0
        assert (await client.receive())[0] == 1


async def test_an_internal_error_in_an_asynchronous_read_closes_the_connection() -> None:
    async with served() as listener:
        partition = listener.node.logs["t", 0]
        partition.is_slow = True
        partition.high_watermark = 1
        partition._read = lambda *_: 1 // 0
        client = await listener.connect()
        client.send("fetch", 11, fetch_request())
        assert await client.is_closed_by_server()


async def test_partitions_that_advance_together_are_read_once() -> None:
    async with served() as listener:
        listener.node.add_topic("wide", 50)
        client = await listener.connect()
        topics = [FetchTopic("wide", partitions=[FetchPartition(i, partition_max_bytes=1 << 20) for i in range(50)])]
        client.send(
            "fetch", 11, FetchRequest(max_wait_ms=30_000, min_bytes=50 * SIZE, max_bytes=1 << 20, topics=topics)
        )
        await listener.until(lambda: listener.node.logs["wide", 49].watchers)
        reads = 0
        inner = type(listener.node.logs["wide", 0])._read

        def counted(partition, *arguments):
            nonlocal reads
            reads += 1
            return inner(partition, *arguments)

        for index in range(50):
            listener.node.logs["wide", index]._read = lambda *a, p=listener.node.logs["wide", index]: counted(p, *a)
        listener.node.holds_commits = True
        producer = await listener.connect()
        for index in range(50):
            producer.send("produce", 9, produce_request(batch_of(bytes(1_000)), topic="wide", partition=index))
        await listener.until(lambda: len(listener.node.committing) == 50)
        listener.node.commit()
        assert sum(map(count_batches, fetched((await client.receive())[1]))) == 50
        assert reads == 50
        for _ in range(50):
            await producer.receive()


async def test_a_lost_leader_error_names_the_new_leader_from_version_16() -> None:
    async with served() as listener:
        client = await fill(listener, 1)
        listener.node.others = [NodeAddress(node_id=8, host="other", kafka_port=9093, http_port=1)]
        listener.node.leader_id = 8
        listener.node.logs["t", 0].rejection = NotLeaderError()
        old = await client.call("fetch", 15, fetch_request())
        new = await client.call("fetch", 16, fetch_request())
        assert fetched(old)[0].error_code == fetched(new)[0].error_code == 6
        assert fetched(old)[0].current_leader is None
        leader = fetched(new)[0].current_leader
        assert (leader.leader_id, leader.leader_epoch) == (8, 5)
        assert [(n.node_id, n.host, n.port) for n in new.node_endpoints] == [(8, "other", 9093)]


@pytest.mark.parametrize("version", [17, 18])
async def test_replica_only_fields_do_not_change_the_response(version: int) -> None:
    """Kafka's replica verification tool uses the newest version, whichever versions are advertised."""
    async with served() as listener:
        client = await fill(listener, 3)
        request = fetch_request()
        request.topics[0].partitions[0].replica_directory_id = b"d" * 16
        request.topics[0].partitions[0].high_watermark = 1
        found, before = await client.call("fetch", version, request), await client.call("fetch", 16, fetch_request())
        assert sum(map(count_batches, fetched(found))) == sum(map(count_batches, fetched(before))) == 3


async def test_an_unknown_topic_id_gets_its_own_error_code() -> None:
    async with served() as listener:
        client = await fill(listener, 1)
        response = await client.call("fetch", 13, fetch_request(("never", 0, 0)))
        assert fetched(response)[0].error_code == 100
        assert bytes(response.responses[0].topic_id) == topic_id_of("never")


@pytest.mark.parametrize("failing", [("t", 1, 9), ("t", 99, 0), ("absent", 0, 0)])
async def test_a_failed_partition_leaves_no_cycle_that_holds_the_records(failing, monkeypatch):
    operations, begin = [], FetchOperation.begin
    monkeypatch.setattr(FetchOperation, "begin", lambda one: operations.append(weakref.ref(one)) or begin(one))
    async with served() as listener:
        client = await fill(listener, 1)
        gc.disable()
        try:
            for _ in range(3):
                good, bad = fetched(await client.call("fetch", 11, fetch_request(("t", 0, 0), failing)))
                assert (count_batches(good), bool(bad.error_code)) == (1, True)
            assert operations[0]() is None
        finally:
            gc.enable()
