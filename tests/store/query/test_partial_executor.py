"""Partial aggregates: any division of the sources merges to the same result, and decoding rejects damage."""

import random
from zlib import crc32
from zoneinfo import ZoneInfo

import msgspec
import numpy as np
import pytest
from msgspec.structs import replace

from store.aggregation.distinct import DistinctCounts
from store.aggregation.partial_aggregate import CRC_BYTES, encode_partial
from store.errors import DamagedPartialError, InvalidQueryError, QueryTooLargeError
from store.limits.nonblocking import WouldWaitError, without_waiting
from store.model.blocks import Column
from store.model.queries import AggregateQuery, Complete, Condition, Fill, Function, Measure
from store.query.arrow_results import aggregate_table, to_aggregate_table
from store.query.partial_executor import aggregate_partial, decode_partial, finish_partials, merge_partials
from tests.store.history import SCHEMA
from tests.store.query.test_event_executor import ALL_MEASURES, BUFFERING_MEASURES, world  # noqa: F401
from tests.support.damage import damaged

MEASURES = list(dict.fromkeys([*ALL_MEASURES, *BUFFERING_MEASURES, Measure(Function.MAX, "_ts")]))
SUMMARIZED = [one for one in ALL_MEASURES if one.attribute in {None, "qty", "price"}]
QUERIES = [
    AggregateQuery(measures=MEASURES),
    AggregateQuery(measures=SUMMARIZED, complete=Complete.WATERMARK),
    AggregateQuery(measures=MEASURES, by=["symbol", "is_buy"], every_ms=2000, fill=Fill.PREVIOUS),
    AggregateQuery(measures=SUMMARIZED, by=["price"]),
    AggregateQuery(measures=SUMMARIZED, by=["_key"], conditions=[Condition("qty", ">", 0)]),
    AggregateQuery(measures=SUMMARIZED, every_ms=70, fill=Fill.ZERO, complete=Complete.WATERMARK),
]


def through_bytes(query, partial):
    return decode_partial(query, SCHEMA, encode_partial(partial))


def finish(query, partials):
    return to_aggregate_table(finish_partials(query, SCHEMA, partials))


def divide(world, query, rng, count):  # noqa: F811
    owners = [rng.randrange(count) for _ in world.sources]
    parts = [[one for one, owner in zip(world.sources, owners, strict=True) if owner == part] for part in range(count)]
    return [through_bytes(query, aggregate_partial(replace(world.scan_plan(), sources=own), query)) for own in parts]


@pytest.mark.parametrize("query", QUERIES)
def test_any_division_of_the_sources_merges_to_the_same_result(world, query):  # noqa: F811
    expected = aggregate_table(world.scan_plan(), query)
    assert expected.num_rows
    for count in (2, 9):
        first, *others = divide(world, query, random.Random(count), count)
        found = finish(query, [through_bytes(query, merge_partials(query, SCHEMA, others)), first])
        assert found.schema == expected.schema
        for name, values in expected.to_pydict().items():
            # Without the kernel, sums of doubles are not always correctly rounded.
            is_rounded = name.startswith(("var", "stddev", "sum(price", "mean(price"))
            close = [pytest.approx(one, rel=1e-9) if is_rounded and one is not None else one for one in values]
            assert found[name].to_pylist() == close, name


@pytest.mark.parametrize(
    "measure", [Measure(Function.QUANTILE, "price", "p50", 0.5), Measure(Function.DISTINCT, "price")]
)
def test_parts_that_fit_only_separately_are_rejected(world, monkeypatch, measure):  # noqa: F811
    query = AggregateQuery(measures=[measure])
    prices = [event.price for event in world.events if event.price is not None]
    needed_count = len(prices if measure.function is Function.QUANTILE else set(prices))
    partials = divide(world, query, random.Random(1), 2)
    monkeypatch.setattr("store.aggregation.value_buffer.VALUES_MAX", needed_count)
    assert finish(query, partials) == aggregate_table(world.scan_plan(), query)
    monkeypatch.setattr("store.aggregation.value_buffer.VALUES_MAX", needed_count - 1)
    with pytest.raises(QueryTooLargeError, match="approx_"):
        finish(query, partials)


def test_a_sketch_from_the_previous_release_is_rejected_like_too_many_values(world):  # noqa: F811
    query = AggregateQuery(measures=[Measure(Function.QUANTILE, "price", "p50", 0.5)])
    packed = msgspec.msgpack.decode(encode_partial(aggregate_partial(world.scan_plan(), query))[CRC_BYTES:])
    _, _, quantiles, _ = packed[-1]["price"]
    assert quantiles[-1] == {}
    quantiles[-1] = {0: b"KLL1"}
    body = msgspec.msgpack.encode(packed)
    with pytest.raises(QueryTooLargeError, match="approx_quantile"):
        decode_partial(query, SCHEMA, crc32(body).to_bytes(CRC_BYTES) + body)


def test_strings_have_the_same_fingerprint_in_every_process():
    counts = DistinctCounts(is_portable=True)
    counts.fold(np.zeros(1, np.int32), Column(np.zeros(1, np.int32), None, ["a"]), np.arange(1))
    assert counts.buffer.drain().values.tolist() == [4_681_665_781_835_383_343]


def test_the_windows_of_a_calendar_are_not_listed_on_the_event_loop(world):  # noqa: F811
    query = AggregateQuery(every_ms=86_400_000, zone=ZoneInfo("Europe/Berlin"), fill=Fill.NULL)
    partials = divide(world, query, random.Random(1), 2)
    assert finish(query, partials).num_rows
    with without_waiting(), pytest.raises(WouldWaitError):
        finish(query, partials)


def test_partials_of_another_query_are_rejected(world):  # noqa: F811
    query, other = AggregateQuery(every_ms=1000), AggregateQuery(every_ms=500)
    partial = aggregate_partial(world.scan_plan(), query)
    with pytest.raises(DamagedPartialError, match="another query"):
        through_bytes(other, partial)
    for partials in ([partial], []):
        with pytest.raises(InvalidQueryError, match=f"{len(partials)} partial"):
            finish(other, partials)


@pytest.mark.parametrize("count", [150, pytest.param(3000, marks=pytest.mark.evidence)])
def test_damaged_bytes_are_rejected_or_still_give_a_valid_table(world, count):  # noqa: F811
    measures = [Measure(Function.LAST, "symbol"), Measure(Function.VAR, "qty"), Measure(Function.DISTINCT, "is_buy")]
    query = AggregateQuery(measures=measures, by=["symbol", "is_buy"], every_ms=1_000_000)
    data, rng = encode_partial(aggregate_partial(world.scan_plan(), query)), random.Random(1)
    rejected = 0
    for _ in range(count):
        if (body := damaged(rng, data[CRC_BYTES:], 0)) == data[CRC_BYTES:]:
            continue
        with pytest.raises(DamagedPartialError, match="checksum"):
            decode_partial(query, SCHEMA, data[:CRC_BYTES] + body)
        try:
            partial = decode_partial(query, SCHEMA, crc32(body).to_bytes(CRC_BYTES) + body)
        except DamagedPartialError:
            rejected += 1
        else:
            finish(query, [partial, partial]).validate(full=True)
    assert count // 2 < rejected < count
