"""A mirror skips offsets only on evidence that the source has no record there, never because a fetch was empty."""

import random
from collections.abc import Iterator
from unittest.mock import patch

import pytest

from store.records.batches import locate_records, split_batches
from tests.support.fake_kafka import FakeKafka
from tests.support.fetch_proxy import FetchProxy
from tests.support.tiers import sampled
from timesplit.mirrors.skipped_offsets import SkippedOffsets
from timesplit.mirrors.source import Fetched, Source, load_servers

from .test_mirror import COMPACTED, clusters, events, short_pauses
from .test_source import write_history

__all__ = ["short_pauses"]

KEY = ("t", 0)


@pytest.fixture
def kafka() -> Iterator[FakeKafka]:
    """Five batches of two records. All have the same timestamp, so a search finds only the first."""
    with FakeKafka() as fake:
        fake.create("t", configs=COMPACTED)
        for _ in range(5):
            fake.append(*KEY, events(range(2), step_ms=0))
        yield fake


@pytest.fixture
def source(kafka: FakeKafka) -> Iterator[Source]:
    with Source(load_servers(kafka.address, None)) as opened:
        opened.check()
        yield opened


def fetch_repeatedly(source: Source, offset: int) -> Fetched | str:
    """Return the first result of many rounds, or else the last reason for the delay."""
    for _ in range(12):
        source.describe()
        results = source.fetch({KEY: offset}, 9_999)
        if results.found:
            return results.found[KEY]
    return results.delays["t"]


@pytest.mark.parametrize("offset", [0, 4, 8])
def test_any_number_of_empty_responses_is_no_gap(kafka: FakeKafka, source: Source, offset: int) -> None:
    kafka.topics["t"].logs[0].slow_from = offset
    assert f"no records at offset {offset}" in fetch_repeatedly(source, offset)


@pytest.mark.parametrize("offset", [0, 4, 7])
def test_a_gap_at_the_end_is_proven_by_the_size_of_the_log(kafka: FakeKafka, source: Source, offset: int) -> None:
    kafka.compact(*KEY, range(min(offset, 4), 10))
    fetched = fetch_repeatedly(source, offset)
    assert (fetched.offsets, fetched.removed) == (range(offset, 10), [range(offset, 10)])


@pytest.mark.parametrize("is_gap", [True, False])
def test_a_gap_before_an_open_transaction_is_proven_by_its_first_batch(
    kafka: FakeKafka, source: Source, *, is_gap: bool
) -> None:
    kafka.append(*KEY, events([1]), producer_id=1)
    kafka.denied.add("kafka-cluster")
    if is_gap:
        kafka.compact(*KEY, range(4, 10))
        fetched = fetch_repeatedly(source, 4)
        assert (fetched.offsets, fetched.open_transaction) == (range(4, 10), 10)
    else:
        kafka.topics["t"].logs[0].slow_from = 4
        assert "offset 4" in fetch_repeatedly(source, 4)


def test_an_empty_local_log_is_no_gap_if_the_broker_hides_its_tiering(kafka: FakeKafka, source: Source) -> None:
    log = kafka.topics["t"].logs[0]
    log.local_start, log.slow_from = log.end, 0
    assert "finds a record at offset 0" in fetch_repeatedly(source, 0)


def test_a_local_log_as_large_as_the_readable_part_is_no_gap_in_a_tiered_topic(
    kafka: FakeKafka, source: Source
) -> None:
    log = kafka.topics["t"].logs[0]
    log.local_start, log.slow_from = 6, 4
    kafka.topics["t"].configs["confluent.tier.enable"] = "true"
    assert "confluent.tier.enable" in fetch_repeatedly(source, 4)


def test_a_cleaning_between_two_reads_does_not_make_the_sizes_match(kafka: FakeKafka, source: Source) -> None:
    kafka.topics["t"].logs[0].slow_from = 8
    fetch_repeatedly(source, 8)
    kafka.compact(*KEY, [0, 1])
    assert "offset 8" in fetch_repeatedly(source, 8)


def test_without_evidence_the_delay_names_remedies_that_work(kafka: FakeKafka, source: Source) -> None:
    kafka.compact(*KEY, range(4, 10))
    kafka.denied.add("kafka-cluster")
    delay = fetch_repeatedly(source, 4)
    assert "Describe on the cluster" in delay
    assert "write one more record" in delay
    kafka.append(*KEY, events([1]))
    assert fetch_repeatedly(source, 4).removed == [range(4, 10)]


def test_a_gap_at_the_end_is_proven_after_it_has_grown(kafka: FakeKafka, source: Source) -> None:
    kafka.compact(*KEY, range(4, 10))
    assert not source.fetch({KEY: 4}, 9_999).found
    kafka.append(*KEY, events([1]))
    kafka.compact(*KEY, [10])
    fetched = fetch_repeatedly(source, 4)
    assert isinstance(fetched, Fetched), fetched
    assert fetched.removed == [range(4, 11)]


def test_a_long_proof_continues_in_later_rounds_and_counts_as_progress(kafka: FakeKafka, source: Source) -> None:
    kafka.compact(*KEY, range(8, 10))
    with patch("timesplit.mirrors.gaps.FETCHES_MAX", 1), patch("timesplit.mirrors.leader_log.FETCH_BYTES", 1):
        rounds = [source.fetch({KEY: 8}, 9_999) for _ in range(6)]
    assert [bool(results.advanced) for results in rounds] == [False, False, True, True, True, True]
    assert [bool(results.found) for results in rounds] == [False] * 5 + [True]


def test_a_missing_watermark_is_no_open_transaction(kafka: FakeKafka, source: Source) -> None:
    respond = kafka._fetch

    def respond_without_offsets(broker: int, request: object) -> object:
        response = respond(broker, request)
        (part,) = response.responses[0].partitions
        part.records, part.high_watermark, part.last_stable_offset = b"", -1, -1
        return response

    with patch.object(kafka, "_fetch", respond_without_offsets):
        fetched = fetch_repeatedly(source, 0)
    assert (fetched.offsets, fetched.open_transaction) == (range(0), None)


@pytest.mark.parametrize("seed", sampled(range(3), quick_count=1))
def test_exactly_the_committed_records_arrive_through_streaks_of_empty_responses(kafka: FakeKafka, seed: int) -> None:
    rng, keys = random.Random(seed), [("t", index) for index in range(4)]
    kafka.create("t", len(keys), COMPACTED)
    for _, index in keys:
        write_history(kafka, index, rng)
    ends = {key: kafka.topics["t"].logs[key[1]].stable_end for key in keys}
    found = {key: list[int]() for key in keys}
    proxy = FetchProxy(kafka.address, seed, empty_share=0.4, streak_max=12, delay_share=0)
    with proxy, Source(load_servers(proxy.address, None)) as source:
        source.check()
        positions = source.list_offsets(keys, "start").found
        for _ in range(2_000):
            behind = {key: offset for key, offset in positions.items() if offset < ends[key]}
            for key, fetched in source.fetch(behind, rng.randrange(1_000)).found.items():
                positions[key] = fetched.offsets.stop
                for at, header in split_batches(fetched.content):
                    found[key] += locate_records(fetched.content[at : at + header.length_bytes]).offsets.tolist()
    assert proxy.emptied_count
    assert positions == ends
    assert found == {key: [record.offset for record in kafka.records(*key)] for key in keys}


def test_the_summary_of_gaps_is_bounded() -> None:
    skipped = SkippedOffsets()
    for partition in range(100):
        skipped.add(partition, [range(2, 4)])
    skipped.add(0, [range(6, 7), range(9, 10)])
    text = skipped.describe()
    assert "4 of the offsets 2 to 9 of partition 0, offsets 2 to 3 of partition 1," in text
    assert "160 offsets of 80 other partitions" in text


async def test_a_silent_partition_is_neither_caught_up_nor_promoted_and_real_gaps_are_printed(tmp_path):
    async with clusters(tmp_path, "silent", "cleaned") as (pair, kafka):
        for name in kafka.topics:
            kafka.topics[name].configs |= COMPACTED
            kafka.append(name, 0, events(range(5)))
        kafka.compact("cleaned", 0, range(10, 15))
        kafka.topics["silent"].logs[0].slow_from = 10
        assert await pair.once(topics="cleaned") == {}
        assert "Skipped offsets 10 to 14 of partition 0" in pair.result.stderr
        with patch("timesplit.clients.retry.RETRY_TIMEOUT_S", 0.2):
            assert "no records at offset" in (await pair.once(topics="silent"))["silent"]
            assert "no records at offset" in (await pair.mirror("promote", topics="silent"))["silent"]
        kafka.topics["silent"].logs[0].slow_from = None
        assert await pair.mirror("promote") == {}
        assert "Skipped" not in pair.result.stderr
        await pair.assert_equal("silent", "cleaned")


async def test_a_comparison_and_a_backlog_finish_although_every_other_fetch_is_empty(tmp_path):
    async with clusters(tmp_path, "events") as (pair, kafka):
        await pair.make_stream("events")
        for _ in range(20):
            kafka.append("events", 0, events([10]), producer_id=1)
        kafka.end_transaction("events", 0, 1, commit=False)
        await pair.once()
        for number in range(20, 30):
            kafka.append("events", 0, events([number]))
        log, respond = kafka.topics["events"].logs[0], kafka._fetch

        def respond_in_turns(broker: int, request: object) -> object:
            log.slow_from = 0 if log.slow_from is None else None
            return respond(broker, request)

        with (
            patch.object(kafka, "_fetch", respond_in_turns),
            patch("timesplit.mirrors.source.BATCHES_MAX", 4),
            patch("timesplit.mirrors.progress.BACKLOG_OFFSETS", 1),
        ):
            assert await pair.once() == {}
        await pair.assert_equal("events")
        await pair.until_final("events", events([20])[0][0])
