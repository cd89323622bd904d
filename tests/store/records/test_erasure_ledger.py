"""The erasure ledger, and searches for many erasures at once."""

from unittest.mock import patch

import msgspec
import numpy as np

from store.records import erasure_ledger, erasures
from store.records.erasure_ledger import ErasureLedger, LedgerEntry
from store.records.erasures import Erasure, find_erased_rows


def make_entry(key, time_ms, *ends, salt=bytes(16)):
    return LedgerEntry.of(Erasure.of(key, salt), time_ms, ends)


def test_entries_merge_to_the_latest_time_and_offsets_and_only_changes_get_a_number():
    ledger = ErasureLedger.of([make_entry(b"a", 5, 3, 9), make_entry(b"b", 6, 4)])
    assert ledger.add([make_entry(b"a", 4, 3)]) == []
    ledger.add([make_entry(b"a", 4, 7, 2, 1), make_entry(b"b", 8, salt=b"s" * 16)])
    ledger = msgspec.msgpack.decode(msgspec.msgpack.encode(ledger), type=ErasureLedger)
    assert [(one.number, one.end_offsets) for one in ledger.list_entries(2)] == [(3, (7, 9, 1)), (4, ())]
    assert [ledger.find_time_ms(key) for key in (b"a", b"b", b"c")] == [5, 8, None]
    ledger.clamp([5, 5])
    assert [[one.end_offset for one in ledger.list_erasures(at)] for at in range(3)] == [[4, 5], [5], []]


def test_a_full_ledger_forgets_its_oldest_entry(monkeypatch):
    monkeypatch.setattr(erasure_ledger, "LEDGER_KEYS_MAX", 2)
    ledger = ErasureLedger.of(make_entry(key, at) for at, key in enumerate([b"a", b"b", b"a", b"c"]))
    assert [ledger.find_time_ms(key) for key in (b"a", b"b", b"c")] == [2, None, 3]


def test_the_cost_of_a_search_does_not_grow_with_the_number_of_erasures():
    listed = ErasureLedger.of(make_entry(b"%d" % at, 0, at) for at in range(2_000)).list_erasures(0)
    with patch.object(erasures, "crc32c", wraps=erasures.crc32c) as crc:
        found = [
            bool(len(find_erased_rows([key], np.array([70]), np.array([0]), listed)))
            for key in (b"70", b"71", b"x", None)
        ]
    assert found == [False, True, False, False]
    assert crc.call_count < 8


def test_malformed_entries_are_recognized():
    assert (entry := make_entry(b"a", 1, 2)).is_valid()
    for change in ({"salt": b"s" * 17}, {"packed_ends": b"\xc1"}, {"packed_ends": b"\x91\xff"}, {"check": 1 << 70}):
        assert not msgspec.structs.replace(entry, **change).is_valid()
