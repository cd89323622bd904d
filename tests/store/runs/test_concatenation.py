"""A merge that copies row groups gives the run of one that encodes them again, and copies only where that is safe."""

import dataclasses
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from random import Random
from unittest.mock import patch

import duckdb
import msgspec
import orjson
import pyarrow.parquet as pq
import pytest
from msgspec.structs import replace

from store.errors import DamagedRunError, MergeError
from store.jobs import run_merge_job
from store.jobs.run_merge_job import RunMergeJob
from store.model.events import ALL_TIME, TimeRange
from store.model.field_ids import FieldIds, select_ids
from store.model.queries import AggregateQuery, Condition, EventsQuery, Function, Measure
from store.model.schema import alter_schema
from store.model.ticks import Tick
from store.query.arrow_results import aggregate_table
from store.query.planner import ScanPlan
from store.records.erasures import Erasure
from store.runs import concatenation, parquet_footers, series_reader, writer
from store.runs.manifest import RunKind, SplitManifest
from store.runs.predicate_pushdown import Conditions
from store.runs.reader import RunFile, open_split
from tests.store.history import SCHEMA as TRADES
from tests.store.history import make_trades
from tests.store.jobs.test_run_merge_job import make_merge_job, seal_splits, split_contents
from tests.store.jobs.test_seal_job import Log, make_ticks
from tests.support.event_tables import events_table
from tests.support.last_release import export_last_release
from tests.support.old_runs import to_format_8, writing_old_runs
from tests.support.row_group_copies import record_copies
from tests.support.tiers import sampled

GROUP_EVENTS = 60
INDEXES = ["symbol", "qty", "_key"]
# Every value of `wrong` is mistyped.
CHANGES = {"wrong": "long from symbol", "total": "double = price * qty", "exact": "timestamp(us) from at"}
SCHEMA = alter_schema(TRADES, CHANGES).indexed_by(INDEXES)
FIELD_IDS = select_ids(FieldIds.create(SCHEMA.declared()), SCHEMA.declared())
ERASED = {partition: [Erasure.of(b"k3", b"s" * 16, 10_000)] for partition in range(3)}


@pytest.fixture(scope="module", autouse=True)
def small_row_groups():
    with patch.object(writer, "ROW_GROUP_EVENTS", GROUP_EVENTS):
        yield


def seal_history(folder: Path, seed: int, **options) -> RunMergeJob:
    """Seal four splits, of which the last has no events, and return the job that merges them with the same options."""
    options = {"series": ["symbol", "_key"], "field_ids": FIELD_IDS, **options}
    log = Log(folder / "log", make_trades(900, seed=seed, late_ms=40)).write(seed)
    ticks = make_ticks(log, seed, 9)
    empty = Tick(10, ticks[-1].watermark_ms + 1, ticks[-1].cut)
    texts = {"schema_text": SCHEMA.schema_text(), "indexes_text": SCHEMA.indexes_text()}
    splits = seal_splits(log, folder, [ticks[:3], ticks[3:6], ticks[6:], [empty]], **texts, **options)
    return replace(make_merge_job(folder, splits), indexes=INDEXES, **options)


@pytest.fixture(scope="module")
def sealed(tmp_path_factory, small_row_groups) -> RunMergeJob:
    return seal_history(tmp_path_factory.mktemp("splits"), 1)


@pytest.fixture
def job(sealed, tmp_path) -> RunMergeJob:
    return replace(sealed, folder=str(tmp_path))


def merge(job: RunMergeJob, *, is_copied: bool) -> SplitManifest:
    with record_copies() as copies:
        manifest = run_merge_job.run(job)
    assert bool(copies) == is_copied
    return SplitManifest.unpack(manifest.pack())


def merge_by_rewriting(job: RunMergeJob) -> SplitManifest:
    with patch.object(concatenation, "FILL_MIN", 2):
        return merge(replace(job, main_name="rewritten.parquet", late_name="rewritten-late.parquet"), is_copied=False)


def continue_with(job: RunMergeJob, merged: SplitManifest, **changes) -> RunMergeJob:
    """Return the job in which `merged` replaces the first inputs."""
    count = len(merged.numbers)
    names = {"main_name": f"after-{merged.runs[0].name}", "late_name": f"after-late-{merged.runs[0].name}"}
    inputs, folders = [merged, *job.inputs[count:]], [job.folder, *job.folders[count:]]
    return replace(job, inputs=inputs, folders=folders, **names, **changes)


def open_main(job: RunMergeJob, manifest: SplitManifest) -> RunFile:
    return open_split(Path(job.folder), manifest).main


def omit_layout(manifest: SplitManifest) -> SplitManifest:
    """Remove the fields that depend on the files' names and row groups. `split_contents` has the summaries."""
    runs = []
    for run in manifest.runs:
        series = run.series and replace(run.series, start=0, sections=(0, 0))
        runs.append(replace(run, name="", size_bytes=0, sha256="", packed_summary=[], series=series))
    return replace(manifest, runs=runs)


def query_run(run: RunFile, seed: int) -> list[dict]:
    random = Random(seed)
    plan = ScanPlan(sources=[run], schema=SCHEMA)
    measures = [Measure(Function.COUNT), Measure(Function.SUM, "qty"), Measure(Function.LAST, "price")]
    results = []
    for _ in range(8):
        first_ms = random.randrange(run.span.first_ms, run.span.end_ms)
        span = random.choice([ALL_TIME, TimeRange(first_ms=first_ms, end_ms=first_ms + 300)])
        values = {"symbol": f"S{random.randrange(2, 9)}", "qty": random.randrange(50), "_key": "k2"}
        name = random.choice(INDEXES)
        conditions = [Condition(name, "=", values[name])]
        events = EventsQuery(columns=["_offset", "_value", "price", "at"], conditions=conditions, span=span)
        results.append(events_table(plan, events).to_pydict())
        results.append(aggregate_table(plan, AggregateQuery(measures=measures, span=span)).to_pydict())
    return results


def query_duckdb(path: Path) -> list[list[tuple]]:
    filters = ["true", "symbol = 'S5'", "qty = 7", "_key = 'k2'::BLOB", "_offset BETWEEN 100 AND 200"]
    with duckdb.connect(config={"threads": 1}) as database:
        select = "SELECT COLUMNS(*)::VARCHAR FROM read_parquet(?) WHERE "
        return [database.execute(select + condition, [str(path)]).fetchall() for condition in filters]


def check_equivalence(job: RunMergeJob, copied: SplitManifest, rewritten: SplitManifest) -> None:
    found, expected = open_main(job, copied), open_main(job, rewritten)
    found.check()
    assert omit_layout(copied) == omit_layout(rewritten)
    contents = [split_contents(Path(job.folder), manifest) for manifest in (copied, rewritten)]
    for content in contents:
        del content["summary"]["total"]  # Its sum is rounded, like that of `price`.
    assert contents[0] == contents[1]
    assert found.gaps().pack() == expected.gaps().pack()
    assert found.copy_ticks(copied) == expected.copy_ticks(rewritten)
    assert found.footer.attributes == expected.footer.attributes
    with patch.object(series_reader, "READ_NS", 0):
        assert query_run(found, 1) == query_run(expected, 1)

    assert found.parquet_metadata.metadata.keys() == expected.parquet_metadata.metadata.keys()
    assert pq.read_schema(found.path).equals(pq.read_schema(expected.path), check_metadata=True)
    assert pq.read_table(found.path).equals(pq.read_table(expected.path))
    filters = [("symbol", "=", "S5"), ("_offset", ">", 150)]
    assert pq.read_table(found.path, filters=filters).equals(pq.read_table(expected.path, filters=filters))
    assert query_duckdb(found.path) == query_duckdb(expected.path)


@pytest.mark.parametrize("seed", sampled(range(24), quick_count=1))
def test_a_copy_equals_a_rewrite_for_every_reader(tmp_path, seed):
    job = seal_history(
        tmp_path, seed, field_ids=[FIELD_IDS, FIELD_IDS, []][seed % 3], series=[["symbol", "_key"], []][seed % 2]
    )
    rewritten = merge_by_rewriting(job)
    assert len(rewritten.runs) == 2
    assert rewritten.runs[0].mistyped["wrong"].count > 300

    # A copy is copied again.
    first = merge(replace(job, inputs=job.inputs[:2], folders=job.folders[:2]), is_copied=True)
    check_equivalence(job, merge(continue_with(job, first), is_copied=True), rewritten)


def read_bloom_filters(path: Path) -> list[bytes]:
    """Return the bytes at the places where DuckDB looks for Bloom filters."""
    select = "SELECT bloom_filter_offset, bloom_filter_length FROM parquet_metadata(?) ORDER BY row_group_id, column_id"
    with duckdb.connect(config={"threads": 1}) as database:
        extents = database.execute(select, [str(path)]).fetchall()
    content = path.read_bytes()
    return [content[start : start + length] for start, length in extents if start is not None]


def test_bloom_filters_prune_the_same_row_groups_as_in_the_inputs(job):
    def find_groups(runs: Sequence[RunFile], quantity: int) -> list[bool]:
        conditions = Conditions([Condition("qty", "=", quantity)], SCHEMA)
        return [bool(run.prune([group], conditions)) for run in runs for group in range(run.group_count)]

    copied = open_main(job, merge(job, is_copied=True))
    inputs = [open_split(Path(folder), one).main for folder, one in zip(job.folders, job.inputs, strict=True)]
    for quantity in range(5):
        expected = find_groups(inputs, quantity)
        assert {*expected} == {False, True}
        assert find_groups([copied], quantity) == expected

    filters = [content for run in inputs for content in read_bloom_filters(run.path)]
    assert len(filters) == len(INDEXES) * copied.group_count
    assert read_bloom_filters(copied.path) == filters


def test_an_erasure_rewrites_a_copy_and_a_later_copy_keeps_its_gaps(job):
    first = merge(replace(job, inputs=job.inputs[:2], folders=job.folders[:2]), is_copied=True)
    erasure = replace(continue_with(job, first), inputs=[first], folders=[job.folder], erased=ERASED)
    erased = merge(erasure, is_copied=False)
    assert b"k3" not in pq.read_table(open_main(job, erased).path).column("_key").to_pylist()

    job = continue_with(job, erased)
    copied = merge(job, is_copied=True)
    assert len(open_main(job, copied).gaps()) == first.row_count - erased.row_count > 0
    rewritten = merge_by_rewriting(job)
    assert open_main(job, copied).gaps().pack() == open_main(job, rewritten).gaps().pack()
    assert omit_layout(copied) == omit_layout(rewritten)


@pytest.mark.parametrize("series", [[], ["symbol", "qty"]])
def test_series_copies_are_added_and_removed_without_encoding_the_rows(job, series):
    job = replace(job, series=series)
    copied = merge(job, is_copied=True)
    assert omit_layout(copied) == omit_layout(merge_by_rewriting(job))
    assert copied.has_indexes(SCHEMA.with_series(series))


def test_runs_without_a_schema_are_copied(tmp_path):
    log = Log(tmp_path / "log", make_trades(400, seed=2)).write(2)
    ticks = make_ticks(log, 2, 4)
    job = make_merge_job(tmp_path, seal_splits(log, tmp_path, [ticks[:2], ticks[2:]], schema_text=None))
    copied, rewritten = merge(job, is_copied=True), merge_by_rewriting(job)
    assert omit_layout(copied) == omit_layout(rewritten)
    assert pq.read_table(open_main(job, copied).path).equals(pq.read_table(open_main(job, rewritten).path))


@pytest.mark.parametrize(
    "changes",
    [
        {"schema_text": SCHEMA.schema_text()},
        {"drops_attributes": True, "field_ids": []},
        {"indexes": [*INDEXES, "price"]},
        {"indexes": INDEXES[:1]},
        {"field_ids": []},
        {"field_ids": [field_id + 100 for field_id in FIELD_IDS]},
    ],
    ids=lambda changes: next(iter(changes)),
)
def test_a_job_that_changes_the_columns_encodes_the_rows_again(job, changes):
    job = replace(job, inputs=job.inputs[:1], folders=job.folders[:1], **changes)
    assert merge(job, is_copied=False).row_count == job.inputs[0].row_count


@pytest.mark.parametrize("difference", ["unit", "guard", "ids", "indexes", "format 8", "missing schema"])
def test_one_input_that_differs_prevents_the_copy(job, difference):
    changes = {"ids": {"field_ids": []}, "indexes": {"indexes": []}}.get(difference, {})
    with writing_old_runs(unit="ms" if difference == "unit" else "us", is_guarded=difference == "guard"):
        first = run_merge_job.run(replace(job, inputs=job.inputs[:1], folders=job.folders[:1], **changes))
    if difference == "format 8":
        first = to_format_8(first)
    if difference == "missing schema":
        first = replace(first, missing_schemas=[7])
    job = continue_with(job, first)
    job = replace(job, inputs=job.inputs[:2], folders=job.folders[:2])
    assert merge(job, is_copied=False).row_count == sum(manifest.row_count for manifest in job.inputs)


def test_short_row_groups_are_combined_unless_they_are_full_by_size(job, monkeypatch):
    monkeypatch.setattr(writer, "ROW_GROUP_EVENTS", 2 * GROUP_EVENTS)
    combined = open_main(job, merge(job, is_copied=False))
    assert combined.group_count == -(-combined.count // (2 * GROUP_EVENTS))
    monkeypatch.setattr(writer, "ROW_GROUP_BYTES_MAX", 5_000)
    assert open_main(job, merge(job, is_copied=True)).group_count > combined.group_count


def test_splits_without_any_event_are_rewritten(job):
    assert merge(replace(job, inputs=job.inputs[-1:], folders=job.folders[-1:]), is_copied=False).row_count == 0


def test_extreme_values_are_copied_and_a_time_beyond_microseconds_is_not(tmp_path):
    def seal_values(name: str, last_at: int) -> RunMergeJob:
        trades = make_trades(4 * GROUP_EVENTS, seed=1, partition_count=1, late_ms=0)
        for number, trade in enumerate(trades):
            price = 1e308 if number % GROUP_EVENTS < GROUP_EVENTS // 2 else -1e308
            at = last_at if number == len(trades) - 1 else number
            value = orjson.dumps({"price": price, "qty": 2**63 - 1, "at": at})
            trades[number] = dataclasses.replace(trade, timestamp_ms=number, value=value)
        log = Log(tmp_path / name / "log", trades, 1).write(1)
        parts = [[Tick(number, end - 1, (end,))] for number, end in [(1, len(trades) // 2), (2, len(trades))]]
        return make_merge_job(tmp_path / name, seal_splits(log, tmp_path / name, parts))

    for name, last_at in [("copied", 0), ("rewritten", 2**62)]:
        job = seal_values(name, last_at)
        found = open_main(job, merge(job, is_copied=name == "copied"))
        expected = open_main(job, merge_by_rewriting(job))
        assert pq.read_table(found.path).equals(pq.read_table(expected.path))
        assert found.footer.pack() == expected.footer.pack()
        assert repr(found.description.summary) == repr(expected.description.summary)


def flip_bit(path: Path, position: int) -> None:
    content = bytearray(path.read_bytes())
    content[position] ^= 1
    path.write_bytes(content)


def check_failure(job: RunMergeJob, reason: str) -> None:
    before = {*Path(job.folder).iterdir()}
    with pytest.raises(MergeError, match=reason):
        run_merge_job.run(job)
    assert {*Path(job.folder).iterdir()} == before


def test_an_input_that_is_damaged_before_or_during_the_job_produces_no_output(job, monkeypatch):
    first = merge(replace(job, inputs=job.inputs[:1], folders=job.folders[:1]), is_copied=True)
    job, path = continue_with(job, first), open_main(job, first).path
    flip_bit(path, 500)
    check_failure(job, "split 1 does not match the SHA-256")
    flip_bit(path, 500)

    def damage_and_plan(*arguments):
        flip_bit(path, 500)
        return concatenation.plan_concatenation(*arguments)

    monkeypatch.setattr(run_merge_job, "plan_concatenation", damage_and_plan)
    check_failure(job, "bytes copied .* SHA-256")


def test_an_output_that_is_damaged_on_its_way_to_the_disk_is_rejected(job, monkeypatch):
    finish = writer.HashingFile.finish

    def finish_and_damage(sink):
        result = finish(sink)
        flip_bit(Path(job.folder) / job.scratch_name / job.main_name, 500)
        return result

    monkeypatch.setattr(writer.HashingFile, "finish", finish_and_damage)
    check_failure(job, "SHA-256")


@pytest.mark.parametrize("name", ["DATA_PAGE_OFFSET", "DICTIONARY_PAGE_OFFSET", "BLOOM_FILTER_OFFSET"])
def test_an_offset_that_was_not_moved_is_detected(job, monkeypatch, name):
    move_offset = parquet_footers._BodyMover._move_offset

    def move_others(mover, fields, field_id):
        if field_id.name != name:
            move_offset(mover, fields, field_id)

    monkeypatch.setattr(parquet_footers._BodyMover, "_move_offset", move_others)
    check_failure(job, "is not where its bytes were written")


def test_runs_that_are_out_of_order_or_do_not_match_their_digest_are_rejected(job):
    mains = [open_split(Path(job.folders[index]), job.inputs[index]).main for index in (1, 0)]
    file_schema = writer.make_file_schema(RunKind.MAIN, SCHEMA, FIELD_IDS, "us")
    with pytest.raises(DamagedRunError, match="previous run ends"):
        concatenation.plan_concatenation(mains, SCHEMA, file_schema, {})
    first = job.inputs[0]
    wrong = replace(first, runs=[replace(first.runs[0], digest=1), *first.runs[1:]])
    check_failure(replace(job, inputs=[wrong, *job.inputs[1:]]), "digest")


RELEASE_PROGRAM = """
import sys
from pathlib import Path
import msgspec
import orjson
from store.jobs import base, run_merge_job
from store.model.events import ALL_TIME
from store.model.queries import Condition, EventsQuery
from store.query.arrow_results import EventsStream
from store.query.planner import ScanPlan
from store.runs.reader import open_split

fields = msgspec.msgpack.decode(sys.stdin.buffer.read())
types = {field.name: field.type for field in msgspec.structs.fields(run_merge_job.RunMergeJob)}
job = run_merge_job.RunMergeJob(**{name: msgspec.convert(value, types[name]) for name, value in fields.items()})
(manifest,) = job.inputs
main = open_split(Path(job.folder), manifest).main
main.check()
plan = ScanPlan(sources=[main], schema=manifest.schema.indexed_by(job.indexes))
conditions = [Condition("symbol", "=", "S5"), Condition("qty", "=", 7)]
streams = [EventsStream(plan, EventsQuery(columns=["_value"], conditions=[condition])) for condition in conditions]
values = [[value for batch in stream for value in batch.column("_value").to_pylist()] for stream in streams]
sys.stdout.buffer.write(msgspec.msgpack.encode([base.__file__, values, run_merge_job.run(job)]))
"""


@pytest.mark.evidence
def test_the_last_release_checks_queries_and_rewrites_a_copy(job):
    copied = merge(job, is_copied=True)
    source = export_last_release()
    environment = {**os.environ, "PYTHONPATH": str(source), "TIMESPLIT_PURE": "1"}
    command = [sys.executable, "-P", "-c", RELEASE_PROGRAM]
    # The fields go by name, because jobs are arrays whose layout differs between releases.
    fields = msgspec.structs.asdict(continue_with(job, copied))
    del fields["format"]
    output = subprocess.check_output(command, input=msgspec.msgpack.encode(fields), env=environment)
    module, values, rewritten = msgspec.msgpack.decode(output, type=tuple[str, list[list[bytes]], SplitManifest])

    assert Path(module).is_relative_to(source)
    path = open_main(job, copied).path
    for found, (name, value) in zip(values, [("symbol", "S5"), ("qty", 7)], strict=True):
        assert found == pq.read_table(path, filters=[(name, "=", value)]).column("_value").to_pylist() != []
    check_equivalence(job, copied, replace(rewritten, version=copied.version))
