"""Runs store timestamps in microseconds where they can, and read the same in either unit."""

from dataclasses import replace
from functools import partial

import duckdb
import numpy as np
import orjson
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from store import kernel
from store.limits.open_files import CachedFile
from store.model.events import TimeRange
from store.runs import writer as run_writer
from store.runs.manifest import RunKind
from store.runs.parquet_pages import NumericPageReader
from store.runs.predicate_pushdown import Condition, Conditions
from store.runs.reader import RunFile
from store.runs.timestamp_units import microsecond_columns
from tests.store.history import SCHEMA, column_values, in_order, keep_row_groups, make_trades, raw_batch
from tests.support.old_runs import writing_old_runs
from tests.support.run_files import write_run

EVENTS = in_order(make_trades(900, seed=3))
NANOSECONDS = 1_700_000_000_000_000_000


@pytest.fixture(autouse=True)
def small_row_groups(monkeypatch):
    monkeypatch.setattr(run_writer, "ROW_GROUP_EVENTS", 300)


def make_run(path, events=EVENTS, *, unit="us", is_guarded=False):
    schema = SCHEMA.indexed_by(["at"])
    with writing_old_runs(unit=unit, is_guarded=is_guarded):
        return RunFile(path, write_run(path, RunKind.MAIN, schema, [raw_batch(events)]))


def test_the_file_has_microseconds_with_statistics_for_other_engines(tmp_path):
    run = make_run(tmp_path / "main.parquet")
    metadata = pq.read_metadata(run.path)
    assert microsecond_columns(metadata) == {"_ts", "at"}
    bounds = [(one.min_raw, one.max_raw) for at in range(3) if (one := metadata.row_group(at).column(0).statistics)]
    assert bounds == [(EVENTS[at].timestamp_ms * 1000, EVENTS[at + 299].timestamp_ms * 1000) for at in (0, 300, 600)]


@pytest.mark.usefixtures("twin")
def test_both_units_give_the_same_results(tmp_path):
    old, new = make_run(tmp_path / "old.parquet", unit="ms"), make_run(tmp_path / "new.parquet")
    assert not microsecond_columns(pq.read_metadata(old.path))
    new.check()
    assert [*new.raw_groups()] == [*old.raw_groups()]
    for rows in (np.array([700, 2]), np.zeros(0, np.int64)):
        assert new.rows(rows, ["_ts", "at"]) == old.rows(rows, ["_ts", "at"])
    for first, last in ((10, 20), (100, 750), (299, 300)):
        span = TimeRange(first_ms=EVENTS[first].timestamp_ms, end_ms=EVENTS[last].timestamp_ms + 1)
        assert new.summary(span, ["at", "qty"]) == old.summary(span, ["at", "qty"])
        inside = [one.at for one in EVENTS if span.first_ms <= one.timestamp_ms < span.end_ms]
        assert [value for block in new.blocks(span, ["at"]) for value in column_values(block, "at")] == inside
    with duckdb.connect() as database:
        query = "SELECT count(*), min(epoch_ms(_ts)) FROM read_parquet($paths) WHERE _ts >= make_timestamptz($first)"
        first_ms = EVENTS[450].timestamp_ms
        count = sum(one.timestamp_ms >= first_ms for one in EVENTS)
        for paths in ([old.path, new.path], [new.path, old.path]):
            found = database.execute(query, {"paths": [*map(str, paths)], "first": first_ms * 1000}).fetchall()
            assert found == [(2 * count, first_ms)]


@pytest.mark.parametrize("unit", ["ms", "us"])
def test_a_guarded_run_reads_like_any_other(tmp_path, unit):
    guarded = make_run(tmp_path / "guarded.parquet", unit=unit, is_guarded=True)
    plain = make_run(tmp_path / "plain.parquet")
    assert pq.read_schema(guarded.path).field("_ts").metadata == {b"timesplit.fixed_unit": b"false"}
    guarded.check()
    assert [*guarded.raw_groups()] == [*plain.raw_groups()]
    span = TimeRange(first_ms=EVENTS[100].timestamp_ms, end_ms=EVENTS[750].timestamp_ms)
    assert guarded.summary(span, ["at", "qty"]) == plain.summary(span, ["at", "qty"])


@pytest.mark.parametrize("unit", ["ms", "us"])
def test_an_index_on_a_timestamp_finds_its_row_group(tmp_path, unit):
    run = make_run(tmp_path / "main.parquet", unit=unit)
    for row in (5, 450, 890):
        expected = next(one.at for one in EVENTS[row:] if one.at is not None)
        assert row // 300 in keep_row_groups(run, Conditions([Condition("at", "=", expected)], SCHEMA))


@pytest.mark.parametrize(
    "change",
    [
        {"timestamp_ms": NANOSECONDS},
        {"at": NANOSECONDS, "value": orjson.dumps({"at": NANOSECONDS})},
        {"at": -NANOSECONDS, "value": orjson.dumps({"at": -NANOSECONDS})},
    ],
)
def test_a_timestamp_that_overflows_as_microseconds_is_kept_exactly(tmp_path, change):
    events = [*EVENTS[:-1], replace(EVENTS[-1], **change)]
    run = make_run(tmp_path / "main.parquet", events)
    run.check()
    rows = pa.concat_tables(run.raw_groups())
    assert rows["_ts"].cast(pa.int64()).to_pylist() == [one.timestamp_ms for one in events]
    assert rows["at"].cast(pa.int64()).to_pylist() == [one.at for one in events]
    assert run.path.read_bytes() == make_run(tmp_path / "old.parquet", events, unit="ms").path.read_bytes()
    assert sorted(path.name for path in tmp_path.iterdir()) == ["main.parquet", "old.parquet"]


@pytest.mark.skipif(kernel.compiled is None, reason="pages are read by the compiled kernel")
def test_pages_are_readable_whatever_defaults_pyarrow_has(tmp_path, monkeypatch):
    """PyArrow 27 changed the default to version 2 data pages."""
    defaults = {"data_page_version": "2.0", "write_page_index": True, "use_deprecated_int96_timestamps": True}
    monkeypatch.setattr(pq, "ParquetWriter", partial(pq.ParquetWriter, **defaults))
    run = make_run(tmp_path / "main.parquet")
    pages = NumericPageReader(CachedFile(run.path), pq.read_metadata(run.path))
    assert [page.greatest for page in pages.pages(0, "_ts")] == [EVENTS[299].timestamp_ms]
    assert all(pages.pages(0, name) for name in ("qty", "price", "at"))
