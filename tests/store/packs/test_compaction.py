"""Log compaction of packs, against a model: a consumer of the result sees the latest value of each key."""

import contextlib
import errno
import itertools
import random
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from store.encoding.compression import Compression
from store.jobs import pack_job
from store.jobs.pack_job import PackJob
from store.model.events import Record
from store.packs import atomic_swap as pack_swaps
from store.packs.atomic_swap import READY_SUFFIX, finish_swaps, swap
from store.packs.compaction import CLEAN, BatchReader, CompactionPolicy, StoredBatch, compact_batches
from store.packs.directory import PackHistory
from store.packs.format import FRAME_BYTES, NEVER
from store.packs.reader import PackFile
from store.packs.rewrite import PackRewrite
from store.packs.writer import ArrivedBatch, PackWriter, build_frames
from store.records.batches import (
    Producer,
    build_marker,
    check_crc,
    decode_records,
    encode_batch,
    read_header,
    split_batches,
)
from store.records.erasures import Erasure, erase_from_batch
from tests.support.tiers import sampled

T0 = 1_700_000_000_000
TOPIC = b"t" * 16
HOUR = 3_600_000
DAY = 24 * HOUR


def make_arrived_batch(batch: bytes, at_ms: int) -> ArrivedBatch:
    header = read_header(batch)
    greatest = header.max_timestamp_ms
    return ArrivedBatch(memoryview(batch), header.base_offset, header.last_offset + 1, greatest, greatest, at_ms)


def reader(batches: list[ArrivedBatch]) -> BatchReader:
    def read() -> Iterator[StoredBatch]:
        for one in batches:
            yield StoredBatch(one.batch, read_header(one.batch), one.arrived_ms, one.compacted_ms)

    return read


def updates(rng: random.Random, count: int, keys: int, base: int = 0, at_ms: int = T0) -> list[ArrivedBatch]:
    """Generate changelog batches in which a fifth of the values are tombstones."""
    made: list[ArrivedBatch] = []
    while count > 0:
        size = min(count, rng.randint(1, 40))
        rows = [
            Record(
                base + row,
                at_ms + rng.randint(-50, 0),
                b"k%d" % rng.randrange(keys),
                None if rng.random() < 0.2 else b"v%d" % (base + row),
                (("h", b"%d" % row),) if rng.random() < 0.1 else (),
            )
            for row in range(size)
        ]
        batch = encode_batch(
            rows, base_offset=base, compression=rng.choice(list(Compression)), producer=Producer(7, 1, base)
        )
        made.append(make_arrived_batch(batch, at_ms))
        base, count, at_ms = base + size, count - size, at_ms + 10
    return made


def read_records(batches: list[ArrivedBatch]) -> list[Record]:
    return [record for one in batches for record in (decode_records(one.batch) if len(one.batch) else ())]


def apply_updates(rows: list[Record]) -> dict[bytes, bytes]:
    """Return the state of a client that applies these updates."""
    table: dict[bytes, bytes] = {}
    for row in rows:
        if row.value is None:
            table.pop(row.key, None)
        else:
            table[row.key] = row.value
    return table


@pytest.mark.parametrize("seed", sampled(range(8), quick_count=3))
def test_the_latest_record_of_each_key_is_kept_unchanged(seed: int) -> None:
    rng = random.Random(seed)
    batches = updates(rng, 600, rng.choice([1, 9, 300]))
    rows = read_records(batches)
    ripe_ms = batches[rng.randrange(len(batches))].arrived_ms
    cleaning = CompactionPolicy(now_ms=T0 + HOUR, eligible_ms=ripe_ms, tombstones_ms=DAY)
    # The same holds if the keys do not fit in memory.
    left = list(compact_batches(reader(batches), cleaning, rng.choice([2, 100, 1 << 20])))
    newest = {row.key: row.offset for row in rows}
    young = {row.offset for one in batches if one.arrived_ms > ripe_ms for row in decode_records(one.batch)}
    assert read_records(left) == [row for row in rows if row.offset == newest[row.key] or row.offset in young]
    before = {one.base_offset: read_header(one.batch) for one in batches}
    for one in left:
        header = read_header(one.batch)
        check_crc(one.batch, header)
        was = before[header.base_offset]
        assert header.last_offset == was.last_offset
        assert header[9:12] == was[9:12]
        assert header.codec == was.codec
        times = [row.timestamp_ms for row in decode_records(one.batch)]
        assert header.max_timestamp_ms == max(times) == one.greatest_ms
        has_tombstone = any(row.value is None for row in decode_records(one.batch))
        assert (one.compacted_ms == NEVER) == (one.arrived_ms > ripe_ms)
        assert (one.compacted_ms > CLEAN) == (has_tombstone and one.arrived_ms <= ripe_ms)


def test_a_tombstone_is_kept_for_its_retention_and_the_last_record_forever() -> None:
    def make_batch(offset: int, key: bytes, value: bytes | None) -> ArrivedBatch:
        return make_arrived_batch(encode_batch([Record(offset, T0, key, value)], base_offset=offset), T0)

    batches = [
        make_batch(0, b"a", b"1"),
        make_batch(1, b"a", None),
        make_batch(2, b"b", b"1"),
        make_batch(3, b"b", None),
    ]
    now_ms, seen = T0 + HOUR, list[list[int]]()
    for wait_ms in (0, DAY // 2, DAY, DAY):
        now_ms += wait_ms
        batches = list(compact_batches(reader(batches), CompactionPolicy(now_ms, now_ms, DAY)))
        seen.append([one.base_offset for one in batches])
    assert seen == [[1, 3], [1, 3], [3], [3]]


def test_batches_emptied_by_an_erasure_are_removed_except_the_last() -> None:
    erasure, value = Erasure.of(b"a", b"s" * 16, 9), b"1"
    batches = [
        make_arrived_batch(encode_batch([Record(at, T0, b"b" if at == 1 else b"a", value)], base_offset=at), T0)
        for at in range(4)
    ]
    left = [erase_from_batch(one.batch, read_header(one.batch), [erasure]) for one in batches]
    assert [erase_from_batch(one, read_header(one), [erasure]) is one for one in left] == [True] * 4
    for _ in range(2):
        left = [
            one.batch
            for one in compact_batches(
                reader([make_arrived_batch(bytes(one), T0) for one in left]), CompactionPolicy(T0, T0, DAY)
            )
        ]
        assert [(read_header(one).base_offset, len(decode_records(one))) for one in left] == [(1, 1), (3, 0)]


def test_records_without_a_key_are_removed_and_unreadable_batches_are_kept() -> None:
    rows = [Record(0, T0, None, b"x"), Record(1, T0, b"a", b"1"), Record(2, T0, None, b"y")]
    broken = bytearray(encode_batch([Record(3, T0, b"a", b"2")], base_offset=3))
    broken[61] ^= 0x55
    last = encode_batch([Record(4, T0, b"c", b"1")], base_offset=4)
    batches = [make_arrived_batch(bytes(one), T0) for one in (encode_batch(rows, base_offset=0), broken, last)]
    left = list(compact_batches(reader(batches), CompactionPolicy(T0 + 1, T0, DAY)))
    assert read_records([left[0], left[2]]) == [rows[1], Record(4, T0, b"c", b"1")]
    assert left[1].batch == broken


def test_committed_records_are_compacted_and_aborted_ones_are_removed() -> None:
    def txn_batch(offset: int, key: bytes, producer: int) -> bytes:
        row = Record(offset, T0, key, b"%d" % offset)
        return encode_batch([row], base_offset=offset, producer=Producer(producer, 0, 0, is_transactional=True))

    def txn_marker(offset: int, producer: int, *, is_commit: bool) -> bytes:
        return build_marker(offset, T0, Producer(producer, 0), is_commit=is_commit, coordinator_epoch=0)

    plain = encode_batch(
        [Record(0, T0, b"a", b"0"), Record(1, T0, b"b", b"1"), Record(2, T0, b"c", b"2")], base_offset=0
    )
    batches = [
        make_arrived_batch(one, T0)
        for one in (
            plain, txn_batch(3, b"a", 1), txn_batch(4, b"b", 2), txn_batch(5, b"c", 3),
            txn_marker(6, 1, is_commit=True),
            txn_marker(7, 2, is_commit=False), encode_batch([Record(8, T0, b"z", b"8")], base_offset=8),
        )
    ]  # fmt: skip
    now_ms = T0 + HOUR
    first = list(compact_batches(reader(batches), CompactionPolicy(now_ms, T0, DAY)))
    # Neither the aborted record of b nor the open transaction's record of c hides an older value. The transaction that
    # ends at offset 6 still has a record.
    assert [one.base_offset for one in first] == [0, 3, 5, 6, 7, 8]
    assert [row.key for row in decode_records(first[0].batch)] == [b"b", b"c"]
    now_ms += 2 * DAY
    second = list(compact_batches(reader(first), CompactionPolicy(now_ms, T0, DAY)))
    assert [one.base_offset for one in second] == [0, 3, 5, 6, 7, 8]


def test_records_after_an_open_transaction_do_not_replace_earlier_values() -> None:
    def plain(offset: int, key: bytes) -> ArrivedBatch:
        return make_arrived_batch(encode_batch([Record(offset, T0, key, b"v")], base_offset=offset), T0)

    producer = Producer(1, 0, 0, is_transactional=True)
    open_txn = make_arrived_batch(encode_batch([Record(2, T0, b"b", b"v")], base_offset=2, producer=producer), T0)
    batches = [plain(0, b"a"), plain(1, b"a"), open_txn, plain(3, b"a"), plain(4, b"a")]
    found = list(compact_batches(reader(batches), CompactionPolicy(T0 + HOUR, T0, DAY)))
    assert [one.base_offset for one in found] == [1, 2, 3, 4]


def test_an_abort_marker_is_kept_so_that_later_records_of_its_producer_are_read() -> None:
    def txn_batch(offset: int, key: bytes) -> bytes:
        producer = Producer(1, 0, offset, is_transactional=True)
        return encode_batch([Record(offset, T0, key, b"v")], base_offset=offset, producer=producer)

    def txn_marker(offset: int, *, is_commit: bool) -> bytes:
        return build_marker(offset, T0, Producer(1, 0), is_commit=is_commit, coordinator_epoch=0)

    left = [
        make_arrived_batch(one, T0)
        for one in (
            txn_batch(0, b"a"),
            txn_marker(1, is_commit=False),
            txn_batch(2, b"b"),
            txn_marker(3, is_commit=True),
            txn_batch(4, b"b"),
        )
    ]
    left.append(make_arrived_batch(txn_marker(5, is_commit=True), T0))
    for days in range(1, 5):
        left = list(compact_batches(reader(left), CompactionPolicy(T0 + days * 2 * DAY, T0, DAY)))
    # The transaction that ends at offset 3 had no record left.
    assert [one.base_offset for one in left] == [1, 4, 5]


def write(path: Path, parts: dict[int, list[ArrivedBatch]]) -> str:
    with PackWriter(path) as writer:
        for partition, batches in parts.items():
            for frame in build_frames(partition, batches):
                writer.add(frame)
        writer.finish()
    return path.name


def rewrite(
    folder: Path, names: list[str], starts: dict[int, int], cleaning: CompactionPolicy | None = None
) -> PackFile:
    one = PackRewrite(TOPIC, "new.pack", names, starts, cleaning)
    job = PackJob.unpack(PackJob(folder=str(folder), segments={}, topics=[], rewrites=[one]).pack())
    (written,) = pack_job.run(job)
    pack = PackFile(folder / "new.pack")
    assert (written.name, written.size_bytes) == ("new.pack", pack.size_bytes)
    return pack


@pytest.mark.parametrize("is_erasure", [False, True])
def test_the_max_timestamp_of_a_rewritten_pack_belongs_to_a_remaining_record(tmp_path: Path, is_erasure: bool) -> None:
    producer = Producer(1, 0, 0, is_transactional=True)
    rows = [Record(0, T0, b"a", b"v"), Record(1, T0, b"b", b"v")]
    marker = build_marker(2, T0 + HOUR, Producer(1, 0), is_commit=True, coordinator_epoch=0)
    batches = [
        make_arrived_batch(encode_batch(rows, base_offset=0, producer=producer), T0),
        make_arrived_batch(marker, T0),
    ]
    batches[1] = batches[1]._replace(marker_count=1)
    name = write(tmp_path / "old.pack", {0: batches})
    erased = {0: [Erasure.of(b"a", b"s" * 16, 9)]} if is_erasure else {}
    cleaning = None if is_erasure else CompactionPolicy(T0 + DAY, T0, DAY)
    one = PackRewrite(TOPIC, "new.pack", [name], {}, cleaning, erased=erased)
    pack_job.run(PackJob.unpack(PackJob(folder=str(tmp_path), segments={}, topics=[], rewrites=[one]).pack()))
    head = PackFile(tmp_path / "new.pack").footer.head(0)
    assert (head.greatest_ms, head.marker_count) == (T0, 1)


@pytest.mark.parametrize("seed", sampled(range(6), quick_count=3))
def test_merged_packs_contain_all_input_batches_from_the_log_start_offsets(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    parts = {partition: updates(rng, 300, 9) for partition in (0, 3)}
    large = encode_batch([Record(300, T0, b"k", rng.randbytes(FRAME_BYTES))], base_offset=300)
    parts[3] += [make_arrived_batch(large, T0 + HOUR), *updates(rng, 50, 9, 301, T0 + HOUR)]
    cuts = [0, 3, 5, 8, 1 << 30]
    names = [
        write(tmp_path / f"{at}.pack", {partition: batches[at:end] for partition, batches in parts.items()})
        # Two packs overlap, as after a crash.
        for at, end in [*itertools.pairwise(cuts), (3, 8)]
    ]
    starts = {0: rng.choice([0, 77, 299]), 3: rng.choice([0, 120])}
    pack = rewrite(tmp_path, names, starts)
    for partition, batches in parts.items():
        raw = b"".join(pack.read(row) for row in pack.rows(partition))
        assert raw == b"".join(one.batch for one in batches if one.end_offset > starts[partition])
        for offset in range(starts[partition], batches[-1].end_offset):
            assert pack.find_row(partition, offset) is not None
    # The large batch keeps its own frame, between two merged frames.
    assert len(pack.rows(3)) == 3


def test_a_merge_preserves_gaps(tmp_path: Path) -> None:
    batches = updates(random.Random(1), 200, 9)
    names = [write(tmp_path / "1.pack", {0: batches[:2]}), write(tmp_path / "2.pack", {0: batches[4:]})]
    pack = rewrite(tmp_path, names, {})
    assert pack.find_row(0, batches[3].base_offset) is None
    assert pack.find_row(0, batches[4].base_offset) is not None


@pytest.mark.parametrize("seed", sampled(range(6), quick_count=3))
def test_reads_continue_across_compaction_holes(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    batches = updates(rng, 3000, 7)
    cut = len(batches) // 3
    names = [write(tmp_path / "1.pack", {0: batches[:cut]}), write(tmp_path / "2.pack", {0: batches[cut:]})]
    now_ms = T0 + HOUR
    pack = rewrite(tmp_path, names, {0: 33}, CompactionPolicy(now_ms, now_ms, DAY))
    history, end = PackHistory(), batches[-1].end_offset
    history.add(TOPIC, pack.path)
    ((first, covered),) = history.covered(TOPIC, 0)
    assert first <= 33
    assert covered == end == history.compacted_end(TOPIC, 0)
    expected = read_records(list(compact_batches(reader(batches), CompactionPolicy(now_ms, now_ms, DAY))))
    assert len(expected) <= 8
    for offset in [33, *(rng.randrange(33, end) for _ in range(20)), end - 1]:
        read = history.read(TOPIC, 0, offset, 1 << 20, end)
        assert read
        found = [
            row
            for view in read
            for at, header in split_batches(view)
            for row in decode_records(view[at : at + header.length_bytes])
        ]
        assert [row for row in found if row.offset >= offset] == [row for row in expected if row.offset >= offset]
        assert found[-1].offset == end - 1


def test_an_interrupted_swap_is_atomic(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whichever call the process dies in, the next start finds either the old packs or the new one."""
    batches = updates(random.Random(3), 100, 5)

    class CrashError(BaseException):
        """Simulates the death of the process."""

    outcomes = set[tuple[str, ...]]()
    for calls in range(12):
        folder = tmp_path / str(calls)
        folder.mkdir()
        old = [folder / write(folder / "1.pack", {0: batches[:2]}), folder / write(folder / "2.pack", {0: batches[2:]})]
        write(folder / f"3.pack{READY_SUFFIX}", {0: batches})
        history = PackHistory()
        for path in old:
            history.add(TOPIC, path)
        left = calls

        def counted(call):
            def cut_off(*args, **kwargs):
                nonlocal left
                left -= 1
                if left < 0:
                    raise CrashError
                return call(*args, **kwargs)

            return cut_off

        with monkeypatch.context() as patch:
            for name in ("rename", "unlink"):
                patch.setattr(Path, name, counted(getattr(Path, name)))
            with contextlib.suppress(CrashError):
                swap(history, TOPIC, old, [folder / "3.pack"])
        finish_swaps(folder)
        outcomes.add(tuple(sorted(path.name for path in folder.glob("*.pack"))))
        assert not list(folder.glob("*.swap"))
    assert outcomes == {("1.pack", "2.pack"), ("3.pack",)}


def test_a_swap_that_failed_with_a_disk_error_is_not_completed_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Before the next start, the old packs may have been rewritten and deleted for a valid reason."""
    rng = random.Random(1)
    path = tmp_path / write(tmp_path / "1.pack", {0: updates(rng, 30, 7)})
    history = PackHistory()
    history.add(TOPIC, path)
    shutil.copy(path, tmp_path / f"2.pack{READY_SUFFIX}")

    def fail_sync(_folder: Path) -> None:
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(pack_swaps, "sync_folder", fail_sync)
        with pytest.raises(OSError, match="Input/output"):
            swap(history, TOPIC, [path], [tmp_path / "2.pack"])
    finish_swaps(tmp_path)
    assert [one.name for one in tmp_path.iterdir()] == ["1.pack"]
