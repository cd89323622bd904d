"""A ledger in pages has the same ticks and ranks, and does not disturb other readers of its run."""

from io import BytesIO
from pathlib import Path
from unittest.mock import patch

import duckdb
import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.errors import DamagedRunError
from store.index.tick_emission import Ledger, ViewKind
from store.jobs import run_merge_job
from store.jobs.run_merge_job import run
from store.runs import ledger_pages
from store.runs.columns import DecodedCache, RunColumns
from store.runs.format import LEDGER_KEY, measure_footer
from store.runs.ledger_pages import LedgerPages, PageFilter, to_matrix, write_pages
from store.runs.reader import open_split
from tests.store.history import make_trades
from tests.store.index.test_tick_emission import make_ledger
from tests.store.jobs.test_run_merge_job import make_merge_job, seal_splits
from tests.store.jobs.test_seal_job import Log, make_ticks
from tests.support.emissions import emissions


def limit_pages(patch, tick_count):
    patch.setattr(ledger_pages, "PAGE_BYTES", 0)
    patch.setattr(ledger_pages, "PAGE_TICKS_MIN", tick_count)


@given(emissions(), st.integers(1, 4), st.integers(0, 6), st.sampled_from(ViewKind))
def test_pages_have_the_whole_ledger_and_a_rank_needs_only_one(emission, tick_count, cut, kind):
    whole, file = make_ledger(*emission), BytesIO()
    cut = min(cut, whole.last.number)
    with pytest.MonkeyPatch.context() as patch:
        limit_pages(patch, tick_count)
        directory = write_pages(map(to_matrix, [whole.head(cut), whole.after(cut)]), 3, file)
    columns = RunColumns(Path("run"), 0, DecodedCache())
    pages = LedgerPages(directory, lambda at, length: file.getvalue()[at : at + length], columns)
    found = [pages.read_after(page * tick_count) for page in range(directory.page_count)]
    assert Ledger.concat(found).pack() == whole.pack()
    assert all(len(one.ticks) <= tick_count for one in found)
    for rank in range(whole.end_rank(kind, 0)):
        (page,) = pages.select(PageFilter(kind, 0, rank, rank + 1))
        assert page.first_rank(kind, 0) <= rank < page.end_rank(kind, 0)
    assert not [*pages.select(PageFilter(ViewKind.KEYED, 3))]


@pytest.fixture
def merge(tmp_path, monkeypatch):
    limit_pages(monkeypatch, 5)
    log = Log(tmp_path / "log", make_trades(300, seed=1)).write(1)
    ticks = make_ticks(log, 1, 12)
    job = make_merge_job(tmp_path, seal_splits(log, tmp_path, [ticks[:3], ticks[3:]]))

    def merge(**changes):
        return open_split(tmp_path / "2", run(msgspec.structs.replace(job, indexes=["symbol"], **changes))).main

    return merge


def test_pages_move_no_column_or_bloom_filter_and_duckdb_skips_them(merge):
    def merge_into_footer(mains, pages):
        pages.touch()
        return {LEDGER_KEY: Ledger.concat([main.ledger() for main in mains]).pack()}

    paged = merge().path
    with patch.object(run_merge_job, "_merge_ledgers", merge_into_footer):
        plain = merge(main_name="main-8.parquet").path
    content = plain.read_bytes()
    assert paged.read_bytes().startswith(content[: -measure_footer(content)])
    with duckdb.connect() as database:
        for query in (
            "SELECT bloom_filter_offset FROM parquet_metadata($1) WHERE bloom_filter_offset > 0",
            "SELECT _offset, _value FROM read_parquet($1) WHERE symbol = (SELECT max(symbol) FROM read_parquet($1))",
        ):
            found, expected = (database.execute(query, [str(path)]).fetchall() for path in (paged, plain))
            assert sorted(found) == sorted(expected) != []


def test_a_damaged_page_is_detected_and_the_others_stay_readable(merge):
    merged = merge()
    content = bytearray(merged.path.read_bytes())
    content[-measure_footer(content) - 1] ^= 1
    merged.path.write_bytes(content)
    assert merged.ledger_pages.read_after(0).last.number == 5
    with pytest.raises(DamagedRunError, match="11 to 12"):
        merged.ledger_pages.read_after(10)
