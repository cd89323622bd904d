"""Pack job: a log range with interleaved partitions becomes packs that contain every batch."""

import math
import random
import tracemalloc
from pathlib import Path

import numpy as np
import pytest

from store.errors import JobError, PackError
from store.jobs import file_ranges, pack_job
from store.jobs.pack_job import PackJob, PartitionRows, TopicToPack
from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN, Record
from store.packs import writer
from store.packs.reader import PackFile
from store.records.batches import encode_batch
from tests.store.jobs.small_batches import write_single_records
from tests.support.kernel import built_kernel
from tests.support.tiers import sampled

T0 = 1_700_000_000_000


class Log:
    """Two segment files as a shard writes them, with command headers between the batches."""

    def __init__(self, folder: Path, seed: int, topics: int = 2, partitions: int = 3, batches: int = 300) -> None:
        rng = random.Random(seed)
        self.parts: dict[tuple[int, int], list[tuple[int, ...]]] = {}
        self.raw: dict[tuple[int, int], list[bytes]] = {}
        self.segments = {number: str(folder / f"{number}.log") for number in (1, 9)}
        files = {number: bytearray(b"head") for number in self.segments}
        for count in range(batches):
            key = rng.randrange(topics), rng.randrange(partitions)
            rows = self.parts.setdefault(key, [])
            base, size, at_ms = rows[-1][4] if rows else 0, rng.randint(1, 3), T0 + count
            value = rng.randbytes(rng.choice([10, 3000]))
            batch = encode_batch([Record(base + row, at_ms, None, value) for row in range(size)], base_offset=base)
            number = 1 if count < batches // 2 else 9
            files[number] += b"command"
            rows.append((number, len(files[number]), len(batch), base, base + size, at_ms, at_ms, at_ms))
            self.raw.setdefault(key, []).append(batch)
            files[number] += batch
        for number, path in self.segments.items():
            Path(path).write_bytes(files[number])

    def job(self, folder: Path, **options: object) -> PackJob:
        topics = [
            TopicToPack(bytes([topic]) * 16, f"{topic}.pack", [
                PartitionRows.of(partition, rows)
                for (one, partition), rows in sorted(self.parts.items()) if one == topic
            ])
            for topic in sorted({topic for topic, _ in self.parts})
        ]  # fmt: skip
        return PackJob.unpack(PackJob(folder=str(folder), segments=self.segments, topics=topics, **options).pack())


@pytest.fixture(params=["in bulk", "one at a time"])
def reading(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pack_job, "BULK_BATCHES_MIN", 1 if request.param == "in bulk" else math.inf)
    monkeypatch.setattr(pack_job, "BULK_BATCH_BYTES_MAX", math.inf)


@pytest.mark.usefixtures("reading")
@pytest.mark.parametrize("level", [0, 1, 3])
def test_packs_contain_every_batch_of_the_log(tmp_path: Path, level: int) -> None:
    log = Log(tmp_path, seed=1)
    written = pack_job.run(log.job(tmp_path / "packs", level=level))
    assert [(one.name, one.damaged) for one in written] == [("0.pack", []), ("1.pack", [])]
    for one in written:
        pack = PackFile(tmp_path / "packs" / one.name)
        assert pack.size_bytes == one.size_bytes
        for partition in pack.partitions:
            raw = b"".join(pack.read(row) for row in pack.rows(partition))
            assert raw == b"".join(log.raw[one.topic_id[0], partition])
    assert sorted(path.name for path in (tmp_path / "packs").iterdir()) == ["0.pack", "1.pack"]


@pytest.mark.usefixtures("reading", "twin")
def test_a_damaged_batch_is_counted_and_keeps_its_offsets(tmp_path: Path) -> None:
    log = Log(tmp_path, seed=2, topics=1)
    number, position, length, base, *_ = log.parts[0, 1][5]
    content = bytearray(Path(log.segments[number]).read_bytes())
    for at in (position + 3, position + 8, position + 11, position + 16, position + length - 1):
        damaged = content.copy()
        damaged[at] ^= 0xFF
        Path(log.segments[number]).write_bytes(damaged)
        (written,) = pack_job.run(log.job(tmp_path / "packs"))
        assert written.damaged == [(1, base)]
        pack = PackFile(tmp_path / "packs" / written.name)
        row = pack.find_row(1, base)
        assert row is not None
        assert bytes(damaged[position : position + length]) in bytes(pack.read(row))


@pytest.mark.usefixtures("reading")
def test_a_truncated_or_missing_segment_produces_no_pack(tmp_path: Path) -> None:
    log = Log(tmp_path, seed=3)
    content = Path(log.segments[9]).read_bytes()
    Path(log.segments[9]).write_bytes(content[:-100])
    with pytest.raises(PackError, match="segment 9 is truncated"):
        pack_job.run(log.job(tmp_path / "packs"))
    Path(log.segments[9]).unlink()
    with pytest.raises(PackError, match="No such file"):
        pack_job.run(log.job(tmp_path / "packs"))
    assert not list((tmp_path / "packs").glob("*.new"))
    with pytest.raises(JobError, match="Cannot decode"):
        PackJob.unpack(b"\xc1")


@pytest.mark.parametrize("seed", sampled(range(6), quick_count=3))
def test_reading_in_bulk_gives_the_same_pack(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    """Frames end by size, by arrival time and at gaps, and blocks and reads end anywhere in them."""
    rng = random.Random(seed)
    log = Log(tmp_path, seed, topics=1, partitions=2)
    for key, rows in log.parts.items():
        log.parts[key] = []
        for *location, least_ms, greatest_ms, arrived_ms in rows:
            times = rng.choice([(least_ms, greatest_ms), (TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN)])
            delay_ms = writer.FRAME_SPAN_MS + rng.randint(-9, 0) if rng.random() < 0.05 else 0
            if rng.random() < 0.97:
                log.parts[key].append((*location, *times, arrived_ms + delay_ms))
    exact_bytes = sum(row[2] for row in log.parts[0, 0][:3])
    monkeypatch.setattr(writer, "FRAME_BYTES", [exact_bytes, 5_000, 40_000][seed % 3])
    monkeypatch.setattr(pack_job, "BLOCK_ROWS", rng.choice([1, 7, 50]))
    monkeypatch.setattr(pack_job, "BULK_BATCH_BYTES_MAX", math.inf)
    monkeypatch.setattr(file_ranges, "READ_RANGES_MAX", rng.choice([2, 30]))
    packs = []
    for batches_min in (1, math.inf):
        monkeypatch.setattr(pack_job, "BULK_BATCHES_MIN", batches_min)
        (written,) = pack_job.run(log.job(tmp_path / "packs"))
        assert written.damaged == []
        packs.append((tmp_path / "packs" / written.name).read_bytes())
    assert packs[0] == packs[1]


def test_memory_does_not_grow_with_the_number_of_batches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("store.kernel.compiled", built_kernel())
    monkeypatch.setattr(pack_job, "BLOCK_ROWS", 2_000)
    counts, peaks = (10_000, 40_000), []
    for count in counts:
        places = write_single_records(tmp_path / "log", count, partition_count=1)
        rows = np.column_stack([places, places[:, -1] + 1, np.full((count, 3), T0)])
        topic = TopicToPack(bytes(16), "0.pack", [PartitionRows.of(0, rows)])
        job = PackJob(folder=str(tmp_path), segments={0: str(tmp_path / "log")}, topics=[topic])
        tracemalloc.start()
        (written,) = pack_job.run(job)
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
        assert written.damaged == []
    assert peaks[1] - peaks[0] < 16 * (counts[1] - counts[0])
