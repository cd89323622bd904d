"""Run files are deterministic: the same log gives the same bytes, and they change only on purpose.

The digests are specific to one version of Arrow and to the writer's options. When you change either, update the digests
in a commit that changes nothing else.
"""

from collections.abc import Callable
from pathlib import Path

import msgspec
import pyarrow as pa
import pytest

from store.encoding.compression import Compression
from store.jobs import seal_job as merge_job
from store.jobs.log_slices import LogSlice
from store.jobs.seal_job import MergeJob, run
from store.model.events import Record
from store.model.schema import Schema
from store.model.ticks import Tick, no_tick
from store.records.batches import Producer, encode_batch
from store.runs import external_sort as chunks
from store.runs import writer as run_writer
from store.runs.manifest import TickValue, TotalsValue
from tests.support.old_runs import writing_old_runs

pytestmark = pytest.mark.usefixtures("twin")

ARROW = "27.0.0"
SCHEMA = Schema.of(
    {"qty": "long", "price": "double", "symbol": "string", "is_buy": "boolean", "at": "timestamp"}, ["qty", "price"]
)
PARTITION_COUNT = 2
BATCH_EVENTS = (1, 30, 7, 64)  # small and large batches are read by different code paths


def rich(i: int) -> Record:
    """Return records that cover every shape of key, value and headers."""
    late_ms = 300 if i % 17 == 3 else 0
    value = b'{"qty":%d,"price":%d.25,"symbol":"S%d","is_buy":%s,"at":%d}' % (
        i % 50 - 20, i % 90, i % 11, b"true" if i % 3 else b"false", 1000 + i,
    )  # fmt: skip
    values = {4: None, 5: b"", 6: b"\xff no json", 7: b'{"qty":null,"symbol":"\xc3\xa9"}', 8: b"x" * 3000}
    keys = {2: None, 5: b"", 9: b"\xfe\x00"}
    headers = {3: (("trace", b"%d" % i), ("none", None)), 8: (("", b""),)}
    key = keys.get(i % 13, b"k%d" % (i % 7))
    return Record(i, 5000 + i - late_ms, key, values.get(i % 19, value), headers.get(i % 10, ()))


def plain(i: int) -> Record:
    return Record(i, 5000 + i, b"k%d" % (i % 7), b'{"qty":%d}' % i)


def without_payload(i: int) -> Record:
    return Record(i, 5000 + i, None, None)


def large(i: int) -> Record:
    return Record(i, 5000 + i - i % 5 * 40, b"k" * (i % 3), b"%d" % i * (20_000 if i % 4 else 0))


def make_job(
    folder: Path,
    make_event: Callable[[int], Record],
    codecs: list[Compression],
    schema: Schema | None,
    event_count: int,
) -> MergeJob:
    folder.mkdir(exist_ok=True)
    path, slices, last_ms = folder / "1.log", [], 0
    with path.open("wb") as file:
        for partition in range(PARTITION_COUNT):
            first = number = 0
            while first < event_count:
                end = min(event_count, first + BATCH_EVENTS[number % len(BATCH_EVENTS)])
                some = [make_event(i) for i in range(first, end)]
                last_ms = max(last_ms, *(record.timestamp_ms for record in some), 0)
                codec, producer = codecs[number % len(codecs)], Producer(7 + partition, 2, first)
                data = encode_batch(some, base_offset=first, compression=codec, leader_epoch=3, producer=producer)
                slices.append(LogSlice(str(path), file.tell(), len(data), partition, first))
                file.write(data)
                first, number = end, number + 1
    cuts = [event_count * i // 4 for i in range(5)]
    ticks = [Tick(i, 5000 + (last_ms - 5000) * i // 4, (cuts[i],) * PARTITION_COUNT) for i in range(1, 5)]
    return MergeJob(
        topic_id=bytes(16),
        number=1,
        version=1,
        slices=slices,
        first_offsets=[0] * PARTITION_COUNT,
        end_offsets=[event_count] * PARTITION_COUNT,
        boundary=TickValue.of(no_tick(PARTITION_COUNT)),
        totals_before=TotalsValue(*([0] * PARTITION_COUNT for _ in range(3))),
        ticks=[TickValue.of(tick) for tick in ticks],
        schema_text=None if schema is None else schema.schema_text(),
        aggregates_text="[]" if schema is None else schema.aggregates_text(),
        folder=str(folder / "split"),
    )


ALL = list(Compression)
STREAMS = {
    **{f"rich {codec.name.lower()}": (rich, [codec], SCHEMA, 400) for codec in Compression},
    "rich, no schema": (rich, ALL, None, 400),
    "plain": (plain, ALL, SCHEMA, 400),
    "no payload": (without_payload, ALL, SCHEMA, 100),
    "large": (large, ALL, SCHEMA, 200),
}
# The first 16 digits of the digests of the main run and, if there is one, the late run.
SHA256 = {
    "rich none": ["3c2e77666650da05", "767b035f9ece1256"],
    "rich gzip": ["5ba1863249de6847", "3675d816c0b8bdf5"],
    "rich snappy": ["959609d23508459a", "81916d1554c1dfa9"],
    "rich lz4": ["0946231d057879de", "756c1522493b4b19"],
    "rich zstd": ["8815422a42438a64", "80b9dccc2901e82a"],
    "rich, no schema": ["eff707d6db103a7a", "8daa228c8f6abc3a"],
    "plain": ["0ca4a0c1dc2f1788"],
    "no payload": ["9b9952af3fbb822a"],
    "large": ["81054d7bada3a876", "9507678637771748"],
}


@pytest.fixture
def small_limits(monkeypatch) -> None:
    """Lower the limits to get buffered and spilled chunks, several pieces, and row groups cut by count and size."""
    monkeypatch.setattr(merge_job, "CHUNK_EVENTS_MAX", 150)
    monkeypatch.setattr(merge_job, "BUFFERED_BYTES_MAX", 200_000)
    monkeypatch.setattr(chunks, "PIECE_EVENTS", 64)
    monkeypatch.setattr(chunks, "PIECE_BYTES", 200_000)
    monkeypatch.setattr(run_writer, "ROW_GROUP_EVENTS", 300)
    monkeypatch.setattr(run_writer, "ROW_GROUP_BYTES_MAX", 900_000)


@pytest.mark.skipif(pa.__version__ != ARROW, reason=f"the digests are of what Arrow {ARROW} writes")
@pytest.mark.parametrize("name", STREAMS)
def test_run_files_match_their_pinned_digests(tmp_path, small_limits, name):
    """The digests are those of the files that data format 6 wrote, whose timestamps are in milliseconds."""
    with writing_old_runs(unit="ms"):
        manifest = run(make_job(tmp_path, *STREAMS[name]))
    assert [one.sha256[:16] for one in manifest.runs] == SHA256[name]


def test_a_split_whose_watermark_advances_is_sealed_without_spilling(tmp_path, monkeypatch):
    job = make_job(tmp_path, plain, [Compression.NONE], SCHEMA, 400)
    stepwise = [TickValue.of(Tick(i, 4999 + 20 * i, (20 * i,) * PARTITION_COUNT)) for i in range(1, 21)]
    spills = []
    write = chunks.SortedChunk._write
    monkeypatch.setattr(chunks.SortedChunk, "_write", lambda *args: (spills.append(args[2]), write(*args)))
    monkeypatch.setattr(merge_job, "CHUNK_EVENTS_MAX", 100)
    monkeypatch.setattr(merge_job, "BUFFERED_BYTES_MAX", 40_000)

    at_once = run(msgspec.structs.replace(job, ticks=[msgspec.structs.replace(stepwise[-1], number=1)]))
    assert spills
    spills.clear()
    streamed = run(msgspec.structs.replace(job, ticks=stepwise))
    assert not spills
    assert [(one.row_count, one.digest) for one in streamed.runs] == [(800, at_once.runs[0].digest)]


@pytest.mark.parametrize("buffered_bytes", [0, 30_000])
def test_the_files_do_not_depend_on_which_chunks_are_spilled(tmp_path, monkeypatch, buffered_bytes):
    job = make_job(tmp_path, rich, [Compression.NONE], SCHEMA, 400)
    in_one_chunk = run(job)
    monkeypatch.setattr(merge_job, "CHUNK_EVENTS_MAX", 100)
    monkeypatch.setattr(merge_job, "BUFFERED_BYTES_MAX", buffered_bytes)
    monkeypatch.setattr(chunks, "PIECE_EVENTS", 32)
    assert run(job) == in_one_chunk
