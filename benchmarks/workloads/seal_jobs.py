"""Batches of trades, and a job that seals them without a node."""

import json
import resource
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import numpy as np

from store.encoding.compression import Compression
from store.jobs import seal_job as merge_job
from store.jobs.log_slices import LogSlice
from store.model.events import Record
from store.model.schema import Schema
from store.model.ticks import Tick, no_tick
from store.records import batches
from store.runs.manifest import TickValue, TotalsValue

SCHEMA = Schema.of({"price": "double", "qty": "long", "symbol": "string"}, ["price", "qty"])
T0 = 1_700_000_000_000


def written_batches(event_count: int, batch_count: int, codec: Compression) -> Iterator[bytes]:
    source = np.random.default_rng(42)
    times = T0 + np.arange(event_count) - np.where(source.random(event_count) < 0.01, 5_000, 0)
    for first in range(0, event_count, batch_count):
        rows = [
            Record(offset, int(times[offset]), b"key-%d" % (offset % 1000), make_value(offset, source))
            for offset in range(first, min(first + batch_count, event_count))
        ]
        yield batches.encode_batch(rows, base_offset=first, compression=codec)


def make_value(number: int, source: np.random.Generator) -> bytes:
    return json.dumps({
        "symbol": f"SYM{int(source.zipf(1.5)) % 1000}", "price": round(float(source.random()) * 500, 2),
        "qty": int(source.integers(1, 999)), "side": "buy", "venue": "XNYS", "id": number, "is_auction": False,
    }).encode()  # fmt: skip


def seal(written: Sequence[bytes]) -> None:
    with tempfile.TemporaryDirectory() as folder:
        merge_job.run(make_job(Path(folder), written))


def make_job(folder: Path, written: Sequence[bytes]) -> merge_job.MergeJob:
    """Build a seal job in which one tick makes all events final and none is late."""
    path, slices, position, end = folder / "segment.log", [], 0, 0
    path.write_bytes(b"".join(written))
    for batch in written:
        slices.append(LogSlice(str(path), position, len(batch), 0, end))
        position, end = position + len(batch), batches.read_header(batch).last_offset + 1
    return merge_job.MergeJob(
        topic_id=bytes(16),
        number=1,
        version=1,
        slices=slices,
        first_offsets=[0],
        end_offsets=[end],
        boundary=TickValue.of(no_tick(1)),
        totals_before=TotalsValue([0], [0], [0]),
        ticks=[TickValue.of(Tick(1, T0 + 10**9, (end,)))],
        schema_text=SCHEMA.schema_text(),
        aggregates_text=SCHEMA.aggregates_text(),
        folder=str(folder),
    )


def user_s(work: Callable[[Sequence[bytes]], None], written: Sequence[bytes]) -> float:
    before = resource.getrusage(resource.RUSAGE_SELF).ru_utime
    work(written)
    return resource.getrusage(resource.RUSAGE_SELF).ru_utime - before
