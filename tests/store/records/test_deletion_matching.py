"""Batches, runs in both time units and the search of files select the same records for a deletion as a model."""

import random

import msgspec
import numpy as np
import pytest

from store.jobs import erasure_search_job
from store.jobs.erasure_search_job import SearchJob
from store.model.events import Record, TimeRange
from store.packs.writer import ArrivedBatch
from store.records.batches import decode_records, encode_batch, read_header
from store.records.erasure_ledger import ErasureLedger, LedgerEntry
from store.records.erasures import NO_SALT, Erasure, erase_from_batch, find_erased_rows
from store.runs import writer as run_writer
from store.runs.erased_lookup import erased_offsets
from store.runs.erased_removal import ErasureFilter
from store.runs.manifest import RunKind
from store.runs.reader import RunFile
from tests.store.history import Trade, raw_batch
from tests.store.packs.test_reader import write_pack
from tests.support.old_runs import writing_old_runs
from tests.support.run_files import write_run
from tests.support.tiers import sampled

KEYS = (None, b"", b"a", b"b", b"\xff")
SALT = b"s" * 16
RECORD_COUNT = 60
BATCH_RECORDS = 4


def draw_erasures(rng, times):
    """Return erasures whose ranges begin and end at or beside records, each with the model of what it matches."""
    drawn = {}
    for _ in range(rng.choice((1, 2, 5))):
        first_ms, last_ms = sorted(rng.choice(times) + rng.choice((-1, 0, 1)) for _ in range(2))
        span = TimeRange(first_ms=first_ms, end_ms=max(last_ms, first_ms + 1))
        key, end_offset = rng.choice((None, *KEYS)), rng.randrange(RECORD_COUNT + 1)
        if key and rng.random() < 0.2:
            drawn[Erasure.of(key, SALT, end_offset)] = TimeRange(), key
        else:
            drawn[Erasure.of_range(span, key, SALT).with_end_offset(end_offset)] = span, key
    return drawn


def list_hit_offsets(hits):
    return {hit.digest: (hit.count, hit.first_offset, hit.last_offset) for hit in hits}


@pytest.mark.parametrize("seed", sampled(range(60), quick_count=2))
def test_every_reader_selects_the_records_of_the_model(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(run_writer, "ROW_GROUP_EVENTS", 8)
    rng, origin_ms = random.Random(seed), (-1, 1_767_600_000_000)[seed % 2]
    times = [origin_ms + max(0, offset // 2 - rng.choice((0, 0, 9))) for offset in range(RECORD_COUNT)]
    records = [Record(offset, time_ms, rng.choice(KEYS), b"v") for offset, time_ms in enumerate(times)]
    parts = [records[first : first + BATCH_RECORDS] for first in range(0, RECORD_COUNT, BATCH_RECORDS)]
    batches = [memoryview(encode_batch(part, base_offset=part[0].offset)) for part in parts]
    arrived = []
    for part, batch in zip(parts, batches, strict=True):
        own_times = [record.timestamp_ms for record in part]
        first = part[0].offset
        arrived.append(ArrivedBatch(batch, first, first + len(part), min(own_times), max(own_times), first * 10**7))
    pack = write_pack(tmp_path / "one.pack", {0: arrived})
    events = [Trade(one.timestamp_ms, 0, one.offset, one.key, one.value, (), *[None] * 5) for one in records]
    rows = raw_batch(sorted(events, key=lambda event: event.sort_key))
    runs = []
    for unit in ("ms", "us"):
        path = tmp_path / f"{unit}.parquet"
        with writing_old_runs(unit=unit):
            runs.append(RunFile(path, write_run(path, RunKind.MAIN, None, [rows])))

    for _ in range(10):
        drawn = draw_erasures(rng, times)
        erasures = list({erasure.digest: erasure for erasure in drawn}.values())
        by_digest = {}
        for erasure in erasures:
            span, key = drawn[erasure]
            inside = [one for one in records[: erasure.end_offset] if span.covers(one.timestamp_ms)]
            by_digest[erasure.digest] = [one.offset for one in inside if key in {None, one.key}]
        expected = sorted({offset for offsets in by_digest.values() for offset in offsets})
        expected_hits = {digest: (len(found), found[0], found[-1]) for digest, found in by_digest.items() if found}

        left = [erase_from_batch(batch, read_header(batch), erasures) for batch in batches]
        kept = {record.offset for batch in left for record in decode_records(batch)}
        assert sorted(set(range(RECORD_COUNT)) - kept) == expected
        keys = [record.key for record in records]
        assert find_erased_rows(keys, np.arange(RECORD_COUNT), np.array(times), erasures).tolist() == expected
        job = SearchJob(erased={0: erasures}, packs=[str(pack.path)])
        assert list_hit_offsets(erasure_search_job.run(job)) == expected_hits
        for run in runs:
            assert list(erased_offsets(run, {0: erasures}).get(0, ())) == expected
            assert ErasureFilter([run], {0: erasures}).gaps.partition_offsets(0).tolist() == expected
            job = SearchJob(erased={0: erasures}, runs=[str(run.path)])
            assert list_hit_offsets(erasure_search_job.run(job)) == expected_hits


def test_code_that_knows_only_keys_matches_nothing_for_a_deletion():
    for key in (None, b"", b"a"):
        deletion = Erasure.of_range(TimeRange(first_ms=0, end_ms=9), key, SALT).with_end_offset(9)
        without_scope = msgspec.structs.replace(deletion, scope=None)
        assert not deletion.matches_key(key or b"")
        assert without_scope.find_rows(KEYS, np.arange(len(KEYS)), np.zeros(len(KEYS), np.int64)) == []


def test_a_deletion_without_a_key_does_not_become_the_salt_of_a_topic():
    ledger = ErasureLedger.of(
        [LedgerEntry.of(Erasure.of_range(TimeRange(first_ms=0, end_ms=9), None, NO_SALT), 1, [5])]
    )
    assert (ledger.salts, ledger.find_key_number(), ledger.deletion_number) == ((), 0, 1)
    ledger.add([LedgerEntry.of(Erasure.of(b"a", SALT), 2, [5])])
    assert (ledger.salts, ledger.find_key_number()) == ((SALT,), 2)
    assert [len(ledger.list_deletions(after)) for after in (0, 1)] == [1, 0]
