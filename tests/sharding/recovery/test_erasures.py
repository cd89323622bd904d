"""A recovery applies the journal's erasures only to the offsets that its writer knew."""

from unittest.mock import Mock

import pytest

from sharding.cluster.catalog import Catalog
from sharding.recovery.erasures import apply_missed_cuts, extend_foreign, list_recorded, record_fork
from sharding.remote.journal import Journal, JournalHead, JournalTopic
from sharding.shards.arrival_times import ArrivalTimes
from store.model.events import TimeRange
from store.records.erasure_ledger import ErasureLedger, LedgerEntry
from store.records.erasures import Erasure


def test_an_old_clusters_journal_does_not_erase_the_records_written_since_a_recovery():
    catalog, entry = Catalog(), LedgerEntry.of(Erasure.of(b"key", bytes(16)), 1, [100])
    record_fork(catalog, Mock(record=Mock(topic_id=b"t"), partitions=[Mock(end_offset=50)]), "old")
    catalog.restore(catalog.snapshot())
    topics = {b"t": JournalTopic(None, erasures={entry.digest: entry})}
    for cluster_id, end_offset in (("old", 50), ("new", 100)):
        (found,) = list_recorded(catalog, b"t", Journal(JournalHead(cluster_id=cluster_id), topics))
        assert found.end_offsets == (end_offset,)


def test_a_successors_erasure_covers_a_longer_log_that_ended_before_it_and_is_otherwise_reported():
    hour_ms = 3_600_000
    entry = LedgerEntry.of(Erasure.of(b"key", bytes(16)), 5 * hour_ms, [50])
    for write_hours, now_hour, end_offset in (([1], 9, 100), ([1, 5], 9, 50), ([], 9, 50), ([1], 4, 50)):
        topic = Mock(partitions=[Mock(end_offset=100)], log_ends={0: 100}, report=Mock(losses=[]))
        topic.partitions[0].shard.state.clocks = ArrivalTimes((1, at, at * hour_ms) for at in write_hours)
        (found,) = extend_foreign(Catalog(), topic, [entry], now_hour * hour_ms)
        assert (found.end_offsets, bool(topic.report.losses)) == ((end_offset,), end_offset < 100)


@pytest.mark.parametrize(
    ("log_end", "sealed_end", "erased_end", "loss_count"), [(0, 80, 50, 0), (100, 50, 100, 0), (100, 80, 50, 1)]
)
def test_the_journals_cut_applies_if_its_files_have_reused_offsets(log_end, sealed_end, erased_end, loss_count):
    catalog, entry = Catalog(), LedgerEntry.of(Erasure.of(b"key", bytes(16)), 1, [70, 100])
    catalog.change_ledger(b"t").add([entry])
    (newer := ErasureLedger.of([entry])).clamp_partition(1, 50, newer.number)
    chain, ended = Mock(rollbacks=(), open_erasures=(entry.to_erasure(1),)), {1: [entry.to_erasure(1)]}
    topic = Mock(record=Mock(topic_id=b"t"), log_ends={1: log_end}, packs=Mock(kept=[]), report=Mock(losses=[]))
    topic.partitions = [
        Mock(chain=Mock(rollbacks=(), open_erasures=()), shard=Mock(ended_erasures={})),
        Mock(key=1, chain=chain, shard=Mock(ended_erasures=ended)),
    ]
    topic.boundary.cut_offset.return_value = sealed_end
    apply_missed_cuts(catalog, topic, newer.list_entries())
    assert catalog.get_ledger(b"t").entries[entry.digest].end_offsets == (70, erased_end)
    assert [one.end_offset for one in (*chain.open_erasures, *ended[1])] == [erased_end] * 2
    assert len(topic.report.losses) == loss_count


@pytest.mark.parametrize(
    ("source", "rollbacks", "sealed_end", "erased_end"),
    [
        ("catalog", (), 80, 50),
        ("journal", (), 80, 50),
        ("catalog", (), 50, 100),
        ("catalog", ((1, 50),), 80, 100),
        ("no rollback", (), 80, 100),
    ],
)
def test_a_logs_own_erasure_is_cut_only_for_the_files_of_a_later_rollback(source, rollbacks, sealed_end, erased_end):
    catalog, entry = Catalog(), LedgerEntry.of(Erasure.of(b"key", bytes(16)), 1, [100])
    ledger = ErasureLedger() if source == "journal" else catalog.change_ledger(b"t")
    if source == "no rollback":
        ledger.add([entry.clamp([50])])
    else:
        ledger.add([entry])
        ledger.clamp_partition(0, 50, ledger.number)
    chain, ended = Mock(rollbacks=rollbacks, open_erasures=(entry.to_erasure(0),)), {0: [entry.to_erasure(0)]}
    topic = Mock(record=Mock(topic_id=b"t"), log_ends={0: 100}, packs=Mock(kept=[]), report=Mock(losses=[]))
    topic.partitions = [Mock(key=0, chain=chain, shard=Mock(ended_erasures=ended))]
    topic.boundary.cut_offset.return_value = sealed_end
    apply_missed_cuts(catalog, topic, ledger.list_entries() if source == "journal" else ())
    assert [one.end_offset for one in (*chain.open_erasures, *ended[0])] == [erased_end] * 2
    assert bool(topic.report.losses) == (erased_end == 50)


def test_a_successors_deletion_is_never_extended_over_a_longer_log():
    hour_ms = 3_600_000
    entry = LedgerEntry.of(Erasure.of_range(TimeRange(first_ms=0, end_ms=1)), 5 * hour_ms, [50])
    topic = Mock(partitions=[Mock(end_offset=100)], log_ends={0: 100}, report=Mock(losses=[]))
    topic.partitions[0].shard.state.clocks = ArrivalTimes([(1, 1, hour_ms)])
    assert extend_foreign(Catalog(), topic, [entry], 9 * hour_ms) == [entry]
