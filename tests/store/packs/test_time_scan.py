"""Time scans that read packs and the log directly give the same results as a time index."""

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

import numpy as np
import pytest

from store.decoding.attributes import AttributeDecoder
from store.encoding.compression import Compression
from store.errors import SourceChangedError
from store.index.time_index import TimeIndex
from store.model.blocks import Block, Int32Array, Int64Array
from store.model.events import ALL_TIME, TIMESTAMP_MS_MIN, Record, TimeRange
from store.model.queries import Complete
from store.model.schema import Schema
from store.model.sources import Source
from store.model.ticks import LatePolicy, Tick, no_tick
from store.packs.directory import PackHistory
from store.packs.time_scan import PackSource, Pieces, concat_pieces, find_log_pieces, find_pack_pieces
from store.packs.writer import ArrivedBatch, PackWriter, build_frames
from store.query.block_access import scan_source_by_time
from store.query.planner import ScanPlan
from store.query.row_selection import RowSelector
from store.records.batches import BatchHeader, encode_batch, locate_records, read_header, split_batches
from store.records.offset_index import OffsetIndex
from store.runs.predicate_pushdown import Conditions
from tests.support.decoding import decode_spans, decode_values
from tests.support.tiers import sampled

TOPIC, PARTITION, T0 = b"t" * 16, 2, 1_700_000_000_000
SCHEMA = Schema.of({"n": "long", "w": "string"}, ["n"])


@dataclass
class StoredPartition:
    """A `PieceReader` over a partition stored in packs and in a log. `reads` counts the pieces that were read."""

    history: PackHistory
    index: OffsetIndex = field(default_factory=OffsetIndex)
    log: list[ArrivedBatch] = field(default_factory=list[ArrivedBatch])
    reads: int = 0

    def pieces(self, span: TimeRange, first_offset: int, end_offset: int) -> Pieces:
        middle = min(max(first_offset, self.index.first_offset), end_offset)
        packed = find_pack_pieces(self.history, TOPIC, PARTITION, span, (first_offset, middle))
        return concat_pieces([packed, find_log_pieces(self.index, span, (middle, end_offset))])

    def read(self, first_offset: int, end_offset: int) -> Iterator[tuple[memoryview, BatchHeader]]:
        self.reads += 1
        if first_offset < self.index.first_offset:
            views = self.history.read(TOPIC, PARTITION, first_offset, 1 << 30, end_offset) or []
        else:
            views = [one.batch for one in self.log if first_offset < one.end_offset <= end_offset]
        for view in views:
            for at, header in split_batches(view):
                yield view[at : at + header.length_bytes], header

    def records(self, partitions: Int32Array, offsets: Int64Array) -> list[Record]:
        raise AssertionError(f"nobody asks for the records at {offsets} of {partitions}")


def make_batches(rng: random.Random, count: int, disorder_ms: int, *, has_old: bool) -> list[ArrivedBatch]:
    """Generate batches. With `has_old`, some lack a minimum timestamp, like old batches of schemaless topics."""
    found: list[ArrivedBatch] = []
    base, now_ms = 7, T0
    while len(found) < count:
        rows = [
            Record(base + row, now_ms - rng.randint(0, disorder_ms), None, b'{"n":%d,"w":"%d"}' % (base, row % 3))
            for row in range(rng.choice([1, 3, 40]))
        ]
        times = [row.timestamp_ms for row in rows]
        batch = memoryview(encode_batch(rows, base_offset=base, compression=rng.choice([*Compression][:2])))
        least_ms = TIMESTAMP_MS_MIN if has_old and rng.random() < 0.1 else min(times)
        found.append(ArrivedBatch(batch, base, base + len(rows), least_ms, max(times), now_ms))
        base += len(rows)
        now_ms += rng.choice([0, 5, 60])
    return found


def store_partition(folder: Path, batches: Sequence[ArrivedBatch], rng: random.Random) -> StoredPartition:
    """Store some batches in packs, two of which may overlap, and the rest in the log."""
    cuts = [0, *sorted(rng.sample(range(1, len(batches)), 2))]
    found = StoredPartition(PackHistory())
    for number, (first, end) in enumerate(pairwise(cuts)):
        with PackWriter(folder / f"{number}.pack") as writer:
            for frame in build_frames(PARTITION, batches[max(0, first - rng.choice([0, 3])) : end], span_ms=200):
                writer.add(frame)
            writer.finish()
        found.history.add(TOPIC, folder / f"{number}.pack")
    found.log = list(batches[cuts[-1] :])
    for one in found.log:
        found.index.add(one.base_offset, one.end_offset - 1, 1, 0, len(one.batch), one.greatest_ms, one.least_ms)
    return found


def build_index(batches: Sequence[ArrivedBatch], first: int, end: int, sealed: Tick) -> Source:
    index, decoder = TimeIndex(PARTITION, SCHEMA), AttributeDecoder(SCHEMA)
    for one in batches:
        found = locate_records(one.batch, read_header(one.batch))
        columns, _ = decode_spans(decoder, [found.value_spans()])
        index.insert(found.timestamps, found.offsets, columns)
    index.discard(first, 1 << 62)
    index.discard(sealed.cut_offset(PARTITION), sealed.watermark_ms)
    kept = TimeIndex(PARTITION, SCHEMA)
    blocks = list(index.snapshot().blocks(ALL_TIME, ("n", "w")))
    rows = sorted((o, ts) for block in blocks for o, ts in zip(block.offsets, block.timestamps, strict=True))
    values = {row[0]: row[1:] for block in blocks for row in to_rows(block)}
    rows = [(o, ts) for o, ts in rows if o < end]
    if rows:
        texts = [b'{"n":%d,"w":"%s"}' % (values[o][1], values[o][2].encode()) for o, _ in rows]
        columns, _ = decode_values(decoder, texts)
        kept.insert(np.array([ts for _, ts in rows]), np.array([o for o, _ in rows]), columns)
    return kept.snapshot()


def to_rows(block: Block) -> list[tuple]:
    n, w = (block.columns.get(name) for name in ("n", "w"))
    numbers = [0] * len(block) if n is None else n.values.tolist()
    words = [""] * len(block) if w is None else [w.dictionary[code] for code in w.values.tolist()]
    return list(zip(block.offsets.tolist(), block.timestamps.tolist(), numbers, words, strict=True))


def scan_rows(source: Source, span: TimeRange, attributes: Sequence[str]) -> list[tuple]:
    blocks = list(source.blocks(span, attributes))
    assert all(len(block) and set(block.columns) == set(attributes) for block in blocks)
    return [row for block in blocks for row in to_rows(block)]


@pytest.mark.parametrize("seed", sampled(range(12), quick_count=3))
def test_a_direct_scan_equals_a_time_index(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    batches = make_batches(rng, 120, rng.choice([0, 20, 3_000, 1_000_000]), has_old=seed % 4 == 0)
    stored = store_partition(tmp_path, batches, rng)
    begin, behind = batches[0].base_offset, batches[-1].end_offset
    first = rng.choice([begin, rng.randrange(begin, behind)])
    end = rng.choice([behind, rng.choice(batches).end_offset])
    cut = (0, 0, rng.randrange(begin, behind))
    sealed = rng.choice([no_tick(3), Tick(3, T0 + rng.randint(-500, 9_000), cut, LatePolicy.ACCEPT)])
    truth = build_index(batches, first, end, sealed)
    for _ in range(10):
        from_ms = T0 + rng.randint(-2_000, 5_000)
        span = rng.choice([ALL_TIME, TimeRange(first_ms=from_ms), TimeRange(end_ms=from_ms)])
        if rng.random() < 0.6:
            span = TimeRange(first_ms=from_ms, end_ms=from_ms + rng.choice([1, 50, 900, 20_000]))
        buffered_max = rng.choice([50, 500, 1 << 20])
        source = PackSource(
            stored,
            PARTITION,
            span,
            first_offset=first,
            end_offset=end,
            sealed=sealed,
            schema=SCHEMA,
            buffered_max=buffered_max,
        )
        attributes = rng.choice([(), ("w",), ("n", "w")])
        expected = scan_rows(truth, span, attributes)
        assert scan_rows(source, span, attributes) == expected
        assert source.summary(span, ()).count == len(expected)
        assert source.summary(span, ("n",)) == truth.summary(span, ("n",))
        assert expected == [] or (source.count > 0 and source.estimate(span) > 0)
        middle = rng.randrange(begin, behind)
        assert [row for block in source.scan(span, middle, end) for row in to_rows(block)] == [
            row for row in scan_rows(truth, span, ()) if row[0] >= middle
        ]
        if span == ALL_TIME:
            assert (source.span, source.count > 0) == (truth.span, truth.count > 0)


def test_a_narrow_time_range_reads_only_the_pieces_that_overlap_it(tmp_path: Path) -> None:
    rng = random.Random(1)
    batches = make_batches(rng, 2_000, 20, has_old=False)
    stored = store_partition(tmp_path, batches, rng)
    whole = PackSource(
        stored, PARTITION, ALL_TIME, first_offset=7, end_offset=batches[-1].end_offset, sealed=no_tick(3)
    )
    assert whole.summary(ALL_TIME, ()).count == batches[-1].end_offset - 7
    assert stored.reads <= 1, "more was read than the overlap of two packs"
    asked = TimeRange(first_ms=T0 + 4_000, end_ms=T0 + 4_100)
    source = PackSource(stored, PARTITION, asked, first_offset=7, end_offset=batches[-1].end_offset, sealed=no_tick(3))
    assert scan_rows(source, asked, ())
    assert 1 <= stored.reads <= 4


def test_memory_is_bounded_however_disordered_records_are(tmp_path: Path) -> None:
    """No block exceeds the usual size, and blocks are returned before the end of the partition is read."""
    rng = random.Random(2)
    batches = make_batches(rng, 800, 10_000_000, has_old=False)
    stored = store_partition(tmp_path, batches, rng)
    end = batches[-1].end_offset
    source = PackSource(
        stored, PARTITION, ALL_TIME, first_offset=7, end_offset=end, sealed=no_tick(3), buffered_max=2_000
    )
    blocks = list(source.blocks(ALL_TIME, ()))
    pieces = len(stored.pieces(ALL_TIME, 7, end))
    assert pieces < stored.reads <= pieces * (2 + (end - 7) // 1_000)
    assert sum(map(len, blocks)) == end - 7
    assert max(map(len, blocks)) <= 8_192


def test_events_that_vanish_during_a_query_never_shift_the_rows_that_it_has_chosen(tmp_path: Path, monkeypatch) -> None:
    rng = random.Random(1)
    batches = make_batches(rng, 20, 20, has_old=False)
    stored = store_partition(tmp_path, batches, rng)
    source = PackSource(
        stored, PARTITION, ALL_TIME, first_offset=7, end_offset=batches[-1].end_offset, sealed=no_tick(3)
    )
    plan, everything, read = ScanPlan(sources=[source]), Conditions((), None), stored.read
    removed = set()
    monkeypatch.setattr(stored, "read", lambda *ends: (one for one in read(*ends) if one[1].last_offset not in removed))
    (pending,) = scan_source_by_time(plan, source, source.span, everything, descending=True)
    removed.add(batches[5].end_offset - 1)
    (matched,) = RowSelector(plan, everything, Complete.NOW).match([pending], ALL_TIME)
    assert matched.end == len(matched.block) == len(pending.load(())) < pending.count
    removed.add(batches[6].end_offset - 1)
    with pytest.raises(SourceChangedError):
        pending.load(())
