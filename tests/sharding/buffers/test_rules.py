"""Buffer rules: the content of a flush, and when a buffer is due or full."""

from itertools import groupby

from hypothesis import example, given
from hypothesis import strategies as st

from sharding.buffers.rules import (
    FLUSH_PARTITIONS_MAX,
    FLUSH_RECORDS_MAX,
    OVERDUE_MS,
    BufferRule,
    PartitionBuffer,
    filter_batch,
)
from store.model.events import Record
from store.records import batches
from store.records.erasures import SALT_BYTES, Erasure

KEYS = st.sampled_from([None, b"", b"a", b"b"])
HEADERS = st.lists(st.tuples(st.sampled_from("hü"), st.none() | st.binary(max_size=9)), max_size=2)
FIELDS = st.tuples(st.integers(0, 5), KEYS, st.none() | st.binary(max_size=200), HEADERS)
ROWS = st.lists(FIELDS, min_size=1, max_size=8)


def batch_of(rows: list[tuple]) -> bytes:
    return batches.encode_batch([Record(offset, *row) for offset, row in enumerate(rows)], base_offset=0)


def rows_of(batch: bytes) -> list[tuple]:
    batches.validate_batch(batch)
    return [(one.timestamp_ms, one.key, one.value, list(one.headers)) for one in batches.decode_records(batch)]


def split_at_tombstones(rows, key) -> list[list[tuple]]:
    """Return a key's tombstones in their order, and the values between them by time."""
    groups = groupby((row for row in rows if row[1] == key), lambda row: row[2] is None)
    return [[*group] if is_deleted else sort_by_time(group) for is_deleted, group in groups]


def sort_by_time(rows) -> list[tuple]:
    return sorted(rows, key=lambda row: row[0])


@given(st.lists(ROWS, min_size=1, max_size=5), st.integers(1, 1_000))
@example([[(5, b"a", b"v", []), (1, b"a", None, []), (0, b"a", b"w", [])]], 1_000)
def test_flushes_are_stably_sorted_batches_that_fit_and_move_no_record_past_its_tombstone(
    inserts: list[list[tuple]], bytes_max: int
) -> None:
    gathered = PartitionBuffer()
    for rows in inserts:
        gathered.add(batch_of(rows))
    flushes = gathered.build_flushes(bytes_max)
    arrived = [row for rows in inserts for row in rows]
    found, wanted = [row for flush in flushes for row in rows_of(flush.content)], sort_by_time(arrived)
    deleted = {key for _, key, value, _ in arrived if value is None and key is not None}
    assert [row for row in found if row[1] not in deleted] == [row for row in wanted if row[1] not in deleted]
    for key in deleted:
        assert split_at_tombstones(found, key) == split_at_tombstones(arrived, key)
    assert all(rows_of(flush.content) == sort_by_time(rows_of(flush.content)) for flush in flushes)
    assert all(len(rows_of(flush.content)) == flush.record_count for flush in flushes)
    assert all(len(flush.content) <= bytes_max or flush.record_count == 1 for flush in flushes)
    assert gathered.least_ms == wanted[0][0]


def test_timestamps_too_far_apart_for_one_batch_are_split_into_two() -> None:
    gathered, times = PartitionBuffer(), [-(1 << 63) + 9, 1 << 62]
    for time_ms in times:
        gathered.add(batch_of([(time_ms, None, b"v", [])]))
    assert [rows_of(flush.content)[0][0] for flush in gathered.build_flushes(1 << 20)] == times


@given(ROWS, st.none() | st.integers(-1, 5))
def test_every_record_is_kept_or_counted_as_late_or_erased(rows: list[tuple], fence_ms: int | None) -> None:
    kept, late_count, erased_count = filter_batch(batch_of(rows), fence_ms, [Erasure.of(b"a", bytes(SALT_BYTES))])
    wanted = [row for row in rows if row[1] != b"a" and (fence_ms is None or row[0] > fence_ms)]
    assert ([] if kept is None else rows_of(kept.content)) == wanted
    assert erased_count == sum(row[1] == b"a" for row in rows)
    assert len(wanted) + late_count + erased_count == len(rows)


def test_a_buffer_is_due_by_bytes_or_records_and_full_by_bytes_or_age() -> None:
    rule = BufferRule.of({"buffer.bytes": "100", "buffer.ms": "50"})
    assert not rule.is_due(99, FLUSH_RECORDS_MAX // 3, FLUSH_PARTITIONS_MAX // 2)
    assert rule.is_due(100, 1, 1)
    assert rule.is_due(1, FLUSH_RECORDS_MAX, 1)
    assert rule.is_due(1, 1, FLUSH_PARTITIONS_MAX)
    assert not rule.find_backpressure(399, 50 + OVERDUE_MS)
    assert "buffer.bytes" in rule.find_backpressure(400, 0)
    assert "buffer.ms" in rule.find_backpressure(1, 51 + OVERDUE_MS)


def test_bytes_records_and_partitions_add_up_to_the_work_of_one_flush() -> None:
    rule = BufferRule.of({"buffer.bytes": str(4 << 20)})
    assert not rule.is_due(3 << 20, 1_000, 1)
    assert rule.is_due(2 << 20, FLUSH_RECORDS_MAX // 2, 1)
    assert rule.is_due(1, FLUSH_RECORDS_MAX // 2, FLUSH_PARTITIONS_MAX // 2)
