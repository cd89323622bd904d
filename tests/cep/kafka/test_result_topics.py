"""The schemas of new result topics: inferred from the plan, able to read every row, and optional for the broker."""

import json
import logging

import faust
import pytest

import cep
import cep.testing
from cep.engine.column_types import get_source_types
from cep.engine.records import encode_row
from cep.kafka.result_topics import ResultOutput, TopicSize, create_result_topic, declare_columns
from store.model.schema import ATTRIBUTE_COUNT_MAX, Schema

SOURCES = {
    "trades": {"symbol": "string", "price": "double", "qty": "long", "at": "timestamp", "id": "long"},
    "quotes": {"symbol": "string", "bid": "double", "id": "string"},
}
WINDOW = {"window_start": "timestamp", "window_end": "timestamp"}


def merge(*topics):
    app = faust.App("types", broker="kafka://127.0.0.1:1")
    return app, cep.merge(app, *(topics or ["trades"]))


def declare(stream, schema=None):
    sources = {topic: SOURCES[topic] for topic in stream.merged.plan.topics}
    return declare_columns([ResultOutput(stream.node, schema)], sources)


def test_window_columns_get_types_and_names_that_need_no_quotes():
    _, trades = merge()
    aggregates = (cep.count(), cep.mean("a.b"), cep.sum("qty"), cep.percentile("price", 99.9), cep.max("at"))
    others = (cep.last("symbol"), cep.first("undeclared"), cep.fold("own", 0, max), cep.distinct("id"))
    results = trades.group_by("symbol", "venue").tumbling("1s").agg(*aggregates, *others)
    expected = {
        **WINDOW,
        "symbol": "string",
        "venue": "string",
        "count": "long",
        "mean(a.b)": "double as mean_a_b",
        "sum(qty)": "double as sum_qty",
        "p99.9(price)": "double as p99_9_price",
        "max(at)": "timestamp as max_at",
        "last(symbol)": "string as last_symbol",
        "distinct(id)": "long as distinct_id",
    }
    assert declare(results.final()) == expected
    assert declare(results.revised("1h")) == {**expected, "revision": "long"}


def test_functions_make_types_unknown_until_they_are_declared():
    _, trades = merge()
    assert declare(trades.map(dict)) == {}
    assert declare(trades.map(dict), {"sum(x)": "long"}) == {"sum(x)": "long as sum_x"}
    assert declare(trades.assign(price=str).select("price", "qty")) == {"qty": "long"}
    assert declare(trades.select("price", "qty"), {"qty": "double as n"}) == {"price": "double", "qty": "double as n"}
    assert declare(trades, False) == {}


def test_an_attribute_with_two_types_is_left_out_unless_one_topic_is_selected():
    _, both = merge("trades", "quotes")
    assert "id" not in declare(both)
    joined = both.only("trades").group_by("symbol").asof_join(both.only("quotes"), tolerance="1s")
    assert declare(joined) == {**SOURCES["trades"], "bid_right": "double", "id_right": "string"}
    outputs = [ResultOutput(both.only(topic).select("symbol", "id").node) for topic in SOURCES]
    assert declare_columns(outputs, SOURCES) == {"symbol": "string"}


def test_source_attributes_are_declared_as_the_rows_hold_them():
    schema = Schema.of(
        {
            "id": "string from device.id",
            "n": "double",
            "Qty": "long as count",
            "m": "double",
            "twice": "double = m * 2",
            "tenant": "string from _key",
            "at": "timestamp(s)",
            "items": "json",
        }
    )
    _, events = merge()

    def declare_from(stream, *, is_strict):
        return declare_columns([ResultOutput(stream.node)], {"trades": get_source_types(schema, is_strict=is_strict)})

    assert declare_from(events, is_strict=False) == {
        "id": "string from device.id", "n": "double", "Qty": "long", "m": "double", "items": "json"
    }  # fmt: skip
    named = {"id": "string", "count": "long", "twice": "double", "tenant": "string"}
    assert declare_from(events.select(*named, "at"), is_strict=False) == named
    others = {"n": "double", "m": "double", "at": "timestamp", "items": "string"}
    assert declare_from(events, is_strict=True) == named | others


def test_conflicting_long_and_surplus_names_still_give_a_valid_schema():
    _, trades = merge()
    names = ["a.b", "a_b", "A b", "x" * 200, *(f"n{number}" for number in range(300))]
    declared = declare(trades.tumbling("1s").agg(*map(cep.sum, names)).final().assign(sum_a_b=cep.col("sum(a.b)")))
    columns = list(Schema.of(declared).attributes)
    assert (len(columns), columns[2:5]) == (ATTRIBUTE_COUNT_MAX, ["sum_a_b", "sum_a_b_2", "sum_A_b_3"])


def test_every_inferred_type_fits_the_values_of_the_rows():
    app, trades = merge()
    price, symbol = cep.col("price"), cep.col("symbol")
    assigned = trades.assign(
        a=price * 2, b=symbol + "!", c=price > 1, d=cep.col("x") + cep.col("y"), e=-price, f=symbol
    )
    running = assigned.group_by("symbol").running(n=cep.count(), before=cep.previous("b"), total=cep.sum("qty"))
    streams = {
        "running": running,
        "crossing": running.group_by("symbol").crossing("price", 2),
        "windows": running.group_by("c").session("1s").agg(cep.ohlc("qty"), cep.last("b"), cep.var("a")).final(),
        "matches": trades.group_by("symbol").match(cep.pattern("up", price > 2)),
    }
    for name, stream in streams.items():
        stream.to(name)
    events = [(at, {"symbol": "A", "price": at % 4 + 0.5, "qty": at, "x": "a", "y": "b"}) for at in range(9)]
    classes = {"long": int, "timestamp": int, "double": int | float, "string": str, "boolean": bool, "json": list}
    rows = cep.testing.replay(app, {"trades": events})
    for name, stream in streams.items():
        declared, values = declare(stream), [json.loads(encode_row(row)) for row in rows[name]]
        assert values[0].keys() - declared.keys() <= {"x", "y", "d"}
        for key, text in declared.items():
            assert all(one.get(key) is None or isinstance(one[key], classes[text.split()[0]]) for one in values), key


@pytest.mark.parametrize("schema", [{"total": "dubble"}, {"total": float}, ["total"], True])
def test_an_invalid_schema_is_rejected_when_the_app_is_built(schema):
    _, trades = merge()
    with pytest.raises(cep.PlanError, match=r"to\('out', schema="):
        trades.to("out", schema=schema)


class Broker:
    """Stands for `Topics`. It rejects settings that contain any of the given words."""

    def __init__(self, *rejected):
        self.rejected = rejected
        self.created = []

    async def create(self, topic, partition_count, replication_factor, configs=None):
        if any(word in repr(configs) for word in self.rejected):
            raise cep.OutputError(f"Cannot create {topic}")
        self.created.append((partition_count, replication_factor, json.loads((configs or {}).get("schema", "{}"))))


@pytest.mark.parametrize(("rejected", "kept"), [((), ["n", "g"]), (("schema",), [])])
async def test_a_topic_is_created_with_the_attributes_that_its_broker_accepts(rejected, kept, caplog):
    declared, broker = {"n": "long", "g": "string"}, Broker(*rejected)
    with caplog.at_level(logging.INFO):
        await create_result_topic(broker, "out", TopicSize(2, 3), declared)
    assert broker.created == [(2, 3, {name: declared[name] for name in kept})]
    assert ("'out' was created without" in caplog.text) == bool(rejected)


async def test_a_principal_that_may_not_create_topics_gets_the_error():
    with pytest.raises(cep.OutputError):
        await create_result_topic(Broker(""), "out", TopicSize(1, 1), {"n": "long"})
