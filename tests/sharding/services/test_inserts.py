"""Inserts: batch size limits, order within a partition, and an outcome for every record."""

import threading
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import anyio
import anyio.lowlevel
import pytest
from hypothesis import given
from hypothesis import strategies as st

import sharding.services.inserts
from sharding.api.partitions import CheckedBatch
from sharding.api.topics import OFFSETS_TOPIC
from sharding.errors import (
    InvalidRecordError,
    InvalidTopicError,
    StorageFullError,
    TimedOutError,
    UnknownPartitionError,
)
from sharding.services.inserts import Inserts, Outcome, Stored, list_failures
from sharding.topics.batch_builder import NewRecord
from sharding.topics.partitioner import partition_for_key
from store.records.batches import BatchHeader, decode_records
from tests.support.fake_node import FakeNode, FakePartition

NOW = 1_700_000_000_000
Insert = Callable[[list[NewRecord]], Awaitable[list[Outcome]]]


@asynccontextmanager
async def open_inserts(**configs: str) -> AsyncGenerator[tuple[FakeNode, Insert]]:
    node = FakeNode()
    topic = node.add_topic("t", 3)
    topic = type(topic)(
        topic_id=topic.topic_id, name="t", partition_count=3, replication_factor=1,
        configs={name.replace("_", "."): text for name, text in configs.items()}, schema=None,
    )  # fmt: skip
    inserts = Inserts(node, now_ms=lambda: NOW, limiter=anyio.CapacityLimiter(1))
    yield node, lambda rows: inserts.insert(topic, rows)


def read_values(node: FakeNode, partition: int) -> list[bytes | None]:
    return [record.value for _, batch in node.logs["t", partition].batches for record in decode_records(batch)]


@given(
    st.lists(
        st.builds(
            NewRecord,
            value=st.none() | st.binary(max_size=300),
            key=st.none() | st.binary(max_size=5),
            timestamp_ms=st.none() | st.integers(0, 1 << 62),
            partition=st.none() | st.integers(0, 2),
        ),
        max_size=40,
    )
)
async def test_records_are_stored_in_order_at_their_reported_offsets_within_the_batch_size_limit(
    rows: list[NewRecord],
) -> None:
    async with open_inserts(max_message_bytes="500") as (node, insert):
        outcomes = await insert(rows)
        found = {
            Stored(partition, record.offset): record
            for partition in range(3)
            for _, batch in node.logs["t", partition].batches
            for record in decode_records(batch)
        }
        assert len(found) == len(rows)
        for row, position in zip(rows, outcomes, strict=True):
            assert isinstance(position, Stored)
            record = found[position]
            assert (record.key, record.value) == (row.key, row.value)
            assert record.timestamp_ms == (NOW if row.timestamp_ms is None else row.timestamp_ms)
            if row.partition is not None:
                assert position.partition == row.partition
            elif row.key is not None:
                assert position.partition == partition_for_key(row.key, 3)
        for partition in range(3):
            offsets = [o.offset for o in outcomes if isinstance(o, Stored) and o.partition == partition]
            assert offsets == sorted(offsets)
            assert all(len(batch) <= 500 for _, batch in node.logs["t", partition].batches)


async def test_a_rejected_batch_fails_later_batches_of_its_partition_only() -> None:
    async with open_inserts(max_message_bytes="500") as (node, insert):
        node.logs["t", 1].rejection = StorageFullError("full")
        outcomes = await insert([NewRecord(b"x" * 300, partition=i % 2) for i in range(6)])
        assert [isinstance(outcome, Stored) for outcome in outcomes] == [True, False] * 3
        assert {type(error) for error in list_failures(outcomes)} == {StorageFullError}
        assert len(read_values(node, 0)) == 3


async def test_a_record_that_cannot_be_encoded_is_rejected_individually() -> None:
    async with open_inserts() as (_, insert):
        outcomes = await insert([NewRecord(b"a", partition=0), NewRecord(b"b", timestamp_ms=1 << 70, partition=1)])
        assert outcomes[0] == Stored(0, 0)
        assert isinstance(outcomes[1], InvalidRecordError)


async def test_an_append_that_is_not_acknowledged_in_time_is_reported_as_timed_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sharding.services.inserts, "APPEND_DEADLINE_S", 0.02)

    async with open_inserts() as (node, insert):
        node.holds_commits = True
        (outcome,) = await insert([NewRecord(b"a")])
        assert isinstance(outcome, TimedOutError)
        node.commit()  # A late acknowledgement is harmless.


async def test_an_unknown_partition_stores_nothing() -> None:
    async with open_inserts() as (node, insert):
        with pytest.raises(UnknownPartitionError):
            await insert([NewRecord(b"a", partition=0), NewRecord(b"b", partition=3)])
        assert node.appended == 0


def check_in_threads(partition: FakePartition, before: Callable[[], None] = lambda: None) -> None:
    """Force every batch to be validated in a thread, which first calls `before`."""
    check_records = partition.check_records

    def check_long(
        content: memoryview, header: BatchHeader, *, is_brief: bool = False, **_: bool
    ) -> CheckedBatch | None:
        if is_brief:
            return None
        before()
        return check_records(content, header)

    partition.check_records = check_long


async def test_an_insert_waits_for_a_batch_whose_predecessors_committed_during_its_validation() -> None:
    async with open_inserts(max_message_bytes="500") as (node, insert):

        async def commit() -> None:
            while node.appended < 2:
                node.commit()
                await anyio.lowlevel.checkpoint()
            for _ in range(20):
                await anyio.lowlevel.checkpoint()
            node.commit()

        check_in_threads(node.logs["t", 0])
        node.holds_commits = True
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(commit)
            outcomes = await insert([NewRecord(b"x" * 300, partition=0) for _ in range(2)])
        assert outcomes == [Stored(0, 0), Stored(0, 1)]


async def test_a_batch_is_not_appended_if_its_predecessor_is_rejected_during_its_validation() -> None:
    async with open_inserts(max_message_bytes="500") as (node, insert):
        is_rejected = threading.Event()

        def wait() -> None:
            assert not node.appended or is_rejected.wait(60)

        async def reject() -> None:
            while not node.appended:
                await anyio.lowlevel.checkpoint()
            node.commit(StorageFullError("full"))
            is_rejected.set()

        check_in_threads(node.logs["t", 0], wait)
        node.holds_commits = True
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(reject)
            outcomes = await insert([NewRecord(b"x" * 300, partition=0) for _ in range(2)])
        assert [type(outcome) for outcome in outcomes] == [StorageFullError] * 2
        assert node.appended == 1


async def test_each_batch_is_validated_against_the_clock_at_the_time_of_its_append() -> None:
    node, now = FakeNode(), NOW
    topic = node.add_topic("t", 2)
    seen: list[int] = []

    def instrument(partition: FakePartition) -> None:
        check_records, append = partition.check_records, partition.append

        def check_long(
            content: memoryview, header: BatchHeader, *, is_brief: bool = False, **_: bool
        ) -> CheckedBatch | None:
            nonlocal now
            now += 1_000
            return check_records(content, header, is_brief=is_brief)

        def record_append(batch: CheckedBatch, *, now_ms: int, **options: Any) -> None:
            seen.append(now_ms)
            append(batch, now_ms=now_ms, **options)

        partition.check_records, partition.append = check_long, record_append

    for partition in node.logs.values():
        instrument(partition)
    inserts = Inserts(node, now_ms=lambda: now, limiter=anyio.CapacityLimiter(1))
    assert not list_failures(await inserts.insert(topic, [NewRecord(b"x", partition=index) for index in range(2)]))
    assert seen == [NOW + 1_000, NOW + 2_000]


async def test_only_the_node_itself_may_insert_into_the_consumer_offsets_topic() -> None:
    node = FakeNode()
    topic, limiter = node.add_topic(OFFSETS_TOPIC), anyio.CapacityLimiter(1)
    row = NewRecord(b"v", partition=0)
    with pytest.raises(InvalidTopicError):
        await Inserts(node, now_ms=lambda: NOW, limiter=limiter).insert(topic, [row])
    assert await Inserts(node, now_ms=lambda: NOW, limiter=limiter, is_internal=True).insert(topic, [row]) == [
        Stored(0, 0)
    ]
