"""Run merge job: merged splits equal a single split of all their ticks, and a bad input produces no output."""

import subprocess
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import msgspec
import numpy as np
import pyarrow.parquet as pq
import pytest

from store.errors import JobError, MergeError
from store.jobs import run_merge_job as run_merging
from store.jobs import seal_job as merge_job
from store.jobs.base import JobResult
from store.jobs.run_merge_job import RunMergeJob, run
from store.model.field_ids import FieldIds, select_ids
from store.model.ticks import no_tick
from store.records.erasures import Erasure
from store.runs import codec_choice, concatenation, row_group_encoder
from store.runs import external_sort as chunks
from store.runs import writer as run_writer
from store.runs.format import extract_keys
from store.runs.gaps import ErasedGaps
from store.runs.manifest import RunKind, SplitManifest, TickValue, TotalsValue
from store.runs.reader import open_split
from store.runs.timestamp_units import microsecond_columns
from tests.store.history import SCHEMA, make_trades
from tests.store.jobs.test_seal_job import Log, events_in, make_job, make_ticks
from tests.support.codec_runs import list_codecs
from tests.support.old_runs import writing_old_runs
from tests.support.tiers import sampled


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the limits so that late runs spill and have several row groups."""
    monkeypatch.setattr(run_merging, "BUFFERED_BYTES_MAX", 10_000)
    monkeypatch.setattr(chunks, "PIECE_EVENTS", 64)
    monkeypatch.setattr(run_writer, "ROW_GROUP_EVENTS", 300)


def seal_splits(log: Log, folder: Path, parts: Sequence[Sequence], **other: object) -> list[SplitManifest]:
    found: list[SplitManifest] = []
    for number, ticks in enumerate(parts, 1):
        width = len(ticks[-1].cut)
        firsts = [part.carried_first for part in found[-1].parts] if found else []
        firsts += [0] * (width - len(firsts))
        slices = [one for one in log.slices if one.partition < width]
        job = make_job(log, folder / str(number), list(ticks), found[-1] if found else None)
        job = msgspec.structs.replace(job, slices=slices, first_offsets=firsts)
        if len(found) == 0:
            job = msgspec.structs.replace(job, boundary=TickValue.of(no_tick(0)), totals_before=TotalsValue([], [], []))
        found.append(merge_job.run(msgspec.structs.replace(job, **other)))
    return found


def make_merge_job(folder: Path, inputs: Sequence[SplitManifest], attempt: int = 7) -> RunMergeJob:
    return RunMergeJob(
        inputs=list(inputs),
        folders=[str(folder / str(one.number)) for one in inputs],
        folder=str(folder / str(inputs[-1].number)),
        main_name=f"main-{attempt}.parquet",
        late_name=f"late-1-{attempt}.parquet",
    )


def split_contents(folder: Path, manifest: SplitManifest) -> dict[str, object]:
    """Return the contents of a split, without its name and its files."""
    opened = open_split(folder, manifest)
    attributes = {name: (one.count, one.min, one.max, one.first, one.last, one.total if one.sum else 0)
                  for name, one in manifest.summary.attributes.items()}  # fmt: skip
    price = attributes.pop("price", None)
    late = [run.rows(np.arange(run.count), ["_tick", "_rank", "_keyed_rank", "_late_rank"]).to_pydict()
            for run in opened.runs if run.is_late]  # fmt: skip
    return {
        "fresh": events_in(opened, RunKind.MAIN) if manifest.attributes else None,
        "late": events_in(opened, RunKind.LATE) if manifest.attributes else None,
        "places of late events": late,
        "ledger": opened.main.ledger().pack(),
        "parts": manifest.parts,
        "bounds": (manifest.boundary, manifest.last_tick, manifest.totals_before.totals().widen(3), manifest.totals),
        "counts": (manifest.row_count, manifest.span, manifest.unreadable_count, manifest.attributes),
        "summary": attributes,
        "price": price and [*price[:-1], pytest.approx(price[-1])],
    }


@pytest.mark.parametrize("seed", sampled([1, 0, 2, 3], quick_count=1))
def test_merged_splits_equal_a_single_split_of_all_their_ticks(tmp_path: Path, seed: int) -> None:
    log = Log(tmp_path / "log", make_trades(2500, seed=seed)).write(seed)
    ticks = make_ticks(log, seed, 12)
    if seed % 2:
        # A partition is added after the first split.
        ticks = [replace(tick, cut=tick.cut[:2]) if tick.number < 5 else tick for tick in ticks]
    splits = seal_splits(log, tmp_path, [ticks[:3], ticks[3:4], ticks[4:9], ticks[9:]])
    (whole,) = seal_splits(log, tmp_path / "whole", [ticks])
    assert whole.runs[1].row_count > 50

    # Merge in steps, so that a merged split is merged again.
    first = run(make_merge_job(tmp_path, splits[:2]))
    assert (first.numbers, first.version) == (range(1, 3), 2)
    merged = run(make_merge_job(tmp_path, [first, *splits[2:]]))
    assert (merged.numbers, merged.number, merged.version) == (range(1, 5), 4, 2)
    assert SplitManifest.unpack(merged.pack()).numbers == merged.numbers
    assert split_contents(tmp_path / "4", merged) == split_contents(tmp_path / "whole" / "1", whole)
    assert {path.name for path in (tmp_path / "4").iterdir()} == {
        *(one.name for one in splits[-1].runs),
        *(one.name for one in merged.runs),
    }


def test_splits_without_a_schema_or_any_event_are_merged(tmp_path: Path) -> None:
    log = Log(tmp_path / "log", make_trades(500, seed=3, late_ms=0)).write(3)
    *others, last = make_ticks(log, 3, 5)
    empty = replace(last, number=6, watermark_ms=last.watermark_ms + 1)
    splits = seal_splits(log, tmp_path, [[*others, last], [empty]], schema_text=None, aggregates_text="[]")
    merged = run(make_merge_job(tmp_path, splits))
    assert merged.row_count == splits[0].row_count
    assert split_contents(tmp_path / "2", merged)["ledger"] is not None


def test_a_modified_or_non_consecutive_input_produces_no_output(tmp_path: Path) -> None:
    log = Log(tmp_path / "log", make_trades(900, seed=5)).write(5)
    ticks = make_ticks(log, 5, 6)
    splits = seal_splits(log, tmp_path, [ticks[:2], ticks[2:4], ticks[4:]])
    names = {path.name for path in (tmp_path / "3").iterdir()}
    other = msgspec.structs.replace(splits[2], attributes=splits[2].attributes[1:])
    for inputs in ([], [splits[0], splits[2]], [splits[1], splits[0]], [splits[1], other]):
        job = make_merge_job(tmp_path, inputs or splits)
        with pytest.raises(MergeError):
            run(msgspec.structs.replace(job, inputs=inputs))
    path = tmp_path / "2" / splits[1].runs[0].name
    whole = path.read_bytes()
    path.write_bytes(whole[:900] + bytes([whole[900] ^ 1]) + whole[901:])
    with pytest.raises(MergeError, match="split 2 does not match the SHA-256"):
        run(make_merge_job(tmp_path, splits))
    path.unlink()
    with pytest.raises(MergeError, match="main"):
        run(make_merge_job(tmp_path, splits))
    path.write_bytes(whole)
    wrong = msgspec.structs.replace(splits[2], totals=splits[1].totals)
    with pytest.raises(MergeError, match="ledgers add up"):
        run(make_merge_job(tmp_path, [*splits[:2], wrong]))
    wrong_run = msgspec.structs.replace(splits[0].runs[0], digest=1)
    with pytest.raises(MergeError, match="digest"):
        run(make_merge_job(tmp_path, [msgspec.structs.replace(splits[0], runs=[wrong_run, *splits[0].runs[1:]])]))
    assert {path.name for path in (tmp_path / "3").iterdir()} == names


def test_the_worker_process_merges_or_reports_an_error(tmp_path: Path) -> None:
    log = Log(tmp_path / "log", make_trades(300, seed=6)).write(6)
    ticks = make_ticks(log, 6, 4)
    splits = seal_splits(log, tmp_path, [ticks[:2], ticks[2:]])
    job = make_merge_job(tmp_path, splits)
    command = [sys.executable, "-m", "store.worker", "RunMergeJob"]
    done = subprocess.run(command, input=job.pack(), capture_output=True, check=False)
    assert JobResult.read(done.stdout, done.returncode, SplitManifest).numbers == range(1, 3)
    done = subprocess.run(
        command, input=msgspec.structs.replace(job, format=9).pack(), capture_output=True, check=False
    )
    assert done.returncode == 2
    with pytest.raises(JobError):
        JobResult.read(done.stdout, done.returncode, SplitManifest)


@pytest.mark.parametrize(("data", "fact"), [(b"?", "RunMergeJob"), (msgspec.msgpack.encode([2, True]), "format 2")])
def test_a_malformed_job_and_one_with_the_fields_of_another_format_are_rejected(data: bytes, fact: str) -> None:
    with pytest.raises(JobError, match=fact):
        RunMergeJob.unpack(data)


def test_the_manifest_of_a_guarded_run_has_its_topic_s_field_ids(tmp_path: Path) -> None:
    log = Log(tmp_path / "log", make_trades(30, seed=6)).write(6)
    assigned = FieldIds.create(SCHEMA.declared())
    selected = select_ids(assigned, SCHEMA.declared())
    (manifest,) = seal_splits(log, tmp_path, [make_ticks(log, 6, 2)], field_ids=selected)
    assert msgspec.structs.replace(manifest, field_ids=[*selected, 0]).has_field_ids(assigned)
    assert not msgspec.structs.replace(manifest, field_ids=[]).has_field_ids(assigned)


def test_an_older_manifest_describes_a_single_split(tmp_path: Path) -> None:
    log = Log(tmp_path / "log", make_trades(100, seed=8)).write(8)
    (manifest,) = seal_splits(log, tmp_path, [make_ticks(log, 8, 2)])
    fields = msgspec.msgpack.decode(manifest.pack())
    older = SplitManifest.unpack(msgspec.msgpack.encode(fields[:13]))
    assert older == msgspec.structs.replace(SplitManifest.unpack(manifest.pack()), reader=0, reads_header_ids=False)
    assert older.numbers == range(1, 2)
    assert SCHEMA.attributes.keys() == dict(older.attributes).keys()


def test_erased_events_leave_gaps_that_later_merges_preserve(tmp_path: Path) -> None:
    log = Log(tmp_path / "log", make_trades(1500, seed=5)).write(5)
    ticks = make_ticks(log, 5, 6)
    splits = seal_splits(log, tmp_path, [ticks[:3], ticks[3:]])
    before = [event for manifest in splits for event in read_events(tmp_path, manifest)]
    erasure = Erasure.of(b"k3", b"s" * 16, 300)
    gone = [(ts, partition, offset) for key, ts, partition, offset in before if key == b"k3" and offset < 300]
    assert len(gone) > 20
    erased = {partition: [erasure] for partition in range(3)}
    rewritten = [run(msgspec.structs.replace(make_merge_job(tmp_path, [one]), erased=erased)) for one in splits]
    assert [(one.number, one.version) for one in rewritten] == [(1, 2), (2, 2)]
    merged = run(make_merge_job(tmp_path, rewritten, attempt=8))
    for manifests in (rewritten, [merged]):
        left = [event for manifest in manifests for event in read_events(tmp_path, manifest)]
        assert sorted(left, key=str) == sorted((event for event in before if event[1:] not in gone), key=str)
        gaps = ErasedGaps.concat([open_split(tmp_path / str(one.number), one).main.gaps() for one in manifests])
        assert len(gaps) == len(gone)
        for partition in range(3):
            assert gaps.partition_offsets(partition).tolist() == sorted(at for _, one, at in gone if one == partition)
            held = [
                at for one in manifests for first, end in one.parts[partition].intervals for at in range(first, end)
            ]
            assert sorted(held) == sorted(at for _, _, one, at in left if one == partition)


def test_a_merge_keeps_the_codecs_of_its_inputs_and_an_erasure_reads_both(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read_prices(manifest: SplitManifest) -> list[dict[str, object]]:
        path = tmp_path / str(manifest.number) / manifest.runs[0].name
        return pq.read_table(path, columns=["_key", "_offset", "price"]).to_pylist()

    def choose_in_first_split(*_: object) -> list[str]:
        return [] if (tmp_path / "2").exists() else ["price"]

    monkeypatch.setattr(row_group_encoder, "LZ4_ROWS_MIN", 1)
    monkeypatch.setattr(row_group_encoder, "choose_lz4_columns", choose_in_first_split)
    monkeypatch.setattr(codec_choice, "GROWTH_MAX", 1)
    monkeypatch.setattr(concatenation, "FILL_MIN", 0)
    log = Log(tmp_path / "log", make_trades(1500, seed=5)).write(5)
    ticks = make_ticks(log, 5, 6)
    splits = seal_splits(log, tmp_path, [ticks[:3], ticks[3:]])
    before = [row for manifest in splits for row in read_prices(manifest)]

    merged = run(make_merge_job(tmp_path, splits))
    assert set(list_codecs(tmp_path / "2" / merged.runs[0].name)["price"]) == {"LZ4", "ZSTD"}
    assert read_prices(merged) == before

    erased = {partition: [Erasure.of(b"k3", b"s" * 16, 300)] for partition in range(3)}
    rewritten = run(msgspec.structs.replace(make_merge_job(tmp_path, [merged], attempt=8), erased=erased))
    left = [row for row in before if row["_key"] != b"k3" or row["_offset"] >= 300]
    assert len(left) < len(before)
    assert read_prices(rewritten) == left


def read_events(folder: Path, manifest: SplitManifest) -> list[tuple[bytes | None, int, int, int]]:
    """Return the key, timestamp, partition and offset of each event."""
    found: list[tuple[bytes | None, int, int, int]] = []
    for one in open_split(folder / str(manifest.number), manifest).runs:
        rows = one.rows(np.arange(one.count), ["_key", "_ts", "_partition", "_offset"])
        keys = extract_keys(rows)
        places = keys.timestamps.tolist(), keys.partitions.tolist(), keys.offsets.tolist()
        found += zip(rows.column("_key").to_pylist(), *places, strict=True)
    return found


@pytest.mark.parametrize("unit", ["ms", "us"])
def test_guarded_runs_in_either_unit_are_merged_with_new_ones(tmp_path: Path, unit) -> None:
    log = Log(tmp_path / "log", make_trades(900, seed=5)).write(5)
    ticks = make_ticks(log, 5, 6)
    with writing_old_runs(unit=unit, is_guarded=True):
        old = seal_splits(log, tmp_path / "old", [ticks[:3]])
    new = seal_splits(log, tmp_path / "new", [ticks[:3], ticks[3:]])
    (whole,) = seal_splits(log, tmp_path / "whole", [ticks])
    job = make_merge_job(tmp_path / "new", [old[0], new[1]])
    merged = run(msgspec.structs.replace(job, folders=[str(tmp_path / "old" / "1"), job.folder]))
    assert split_contents(Path(job.folder), merged) == split_contents(tmp_path / "whole" / "1", whole)
    for one in merged.runs:
        assert microsecond_columns(pq.read_metadata(Path(job.folder) / one.name)) == {"_ts", "at"}
