"""Seeded random expressions and aggregates give the results of Timesplit's SQL, for every attribute type and format."""

import json
import math
import operator
import random
import re
import warnings
from base64 import b64encode
from datetime import UTC, datetime, timedelta
from itertools import product
from typing import NamedTuple

import faust
import pytest
from confluent_kafka import Producer
from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field
from google.protobuf.descriptor_pb2 import FileDescriptorProto

import cep
import timesplit
from store.decoding.connect_types import DECIMAL
from tests.support.registry_fixtures import avro, prefix, protobuf, serialized
from tests.support.server_process import NodeProcess
from tests.support.tiers import sampled

pytestmark = [pytest.mark.clients, pytest.mark.system]

T0 = 1_767_600_000_000
EVENT_COUNT = 60
SCHEMA = {
    "g": "string", "n": "long", "x": "double", "amount": "double", "s": "string", "code": "string",
    "flag": "boolean", "sec": "timestamp(s)", "ms": "timestamp", "us": "timestamp(us)", "ns": "timestamp(ns)",
    "tags": "json",
}  # fmt: skip
OTHER_PARTS = {"twice": "double = x * 2", "tenant": "long from _headers.tenant"}
UNITS = {"sec": 1, "ms": 1, "us": 10**3, "ns": 10**6}
NUMBERS = ["n", "x", "amount", "twice", "tenant"]
AS_WRITTEN = re.compile(
    r"(arg_m..\(|DISTINCT )(epoch|amount|code|tags|ms|us|ns)|^m..\((epoch_ns\(sec|code|tags)|tags [<=>]|code [<>]=? "
)
TIMES_NS = [T0 * 10**6 + one for one in (0, 1, 1_000, 10**6, 10**9, -(10**9), 86_400 * 10**9)]


def format_time(time_ns, hours=0):
    local = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(seconds=time_ns // 10**9, hours=hours)
    return f"{local:%Y-%m-%dT%H:%M:%S}.{time_ns % 10**9:09}+{hours:02}:00"


def make_row(rng):
    choices = {
        "n": [0, 7, -3, 12, 2**63 - 1, -(2**63)],
        "x": [0.0, 7.0, -2.5, 0.125, 1e12, math.nan, math.inf],
        "amount": [9.25, -0.5, 7.0, 0.0],
        "s": ["", "a", "B", "ab", "é", "\uffff", "😀"],
        "code": [7, 12],
        "flag": [True, False],
        "sec": [one // 10**9 for one in TIMES_NS],
        **{name: [one // (10**6 // UNITS[name]) for one in TIMES_NS] for name in ("ms", "us", "ns")},
        "tags": [[], ["a"], ["a", "b"]],
    }
    return {"g": rng.choice("ab")} | {name: rng.choice(some) for name, some in choices.items() if rng.random() < 0.85}


# Each format returns the topic's schema and a function that encodes a row.


def as_json(_, mistyped=False):
    def encode(row, rng):
        spelled = {name: format_time(row[name] * 10**6 // UNITS[name], 2) for name in row.keys() & {"ms", "us", "ns"}}
        spelled |= {"amount": str(row["amount"]) if "amount" in row else None, "x": 7, "code": "12", "tags": {"a": 1}}
        spelled |= {"n": rng.choice([3.0, 2**63, "7", "N/A", True]), "s": 5, "flag": 1} if mistyped else {}
        return json.dumps(row | {name: spelled[name] for name in sorted(spelled) if rng.random() < 0.3}).encode()

    return SCHEMA, encode


def as_mistyped(register):
    """Only a strict app reads a mistyped member as null."""
    return as_json(register, mistyped=True)


def as_lines(_):
    def format_field(value):
        return f'"{value}"' if isinstance(value, str) else f"{value}i" if type(value) is int else str(value)

    def encode(row, _):
        usable = {name: one for name, one in row.items() if name != "tags" and (name != "x" or math.isfinite(one))}
        return f"m {','.join(f'{name}={format_field(one)}' for name, one in usable.items())}".encode()

    return SCHEMA, encode


def as_avro(register):
    """The older version has another name for `x`, and lacks `n`, which has a default."""
    decimal = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
    kinds = {
        "g": "string", "amount": decimal, "s": "string", "code": "int", "flag": "boolean", "sec": "long",
        "ms": {"type": "long", "logicalType": "timestamp-millis"},
        "us": {"type": "long", "connect.name": "io.debezium.time.MicroTimestamp"},
        "ns": "long", "tags": {"type": "array", "items": "string"},
    }  # fmt: skip
    shared = [{"name": name, "type": ["null", kind], "default": None} for name, kind in kinds.items()]
    x = {"name": "x", "type": ["null", "double"], "default": None}
    versions = [[x | {"name": "old_x"}], [x | {"aliases": ["old_x"]}, {"name": "n", "type": "long", "default": 12}]]
    schemas = [{"type": "record", "name": "Row", "fields": shared + own} for own in versions]
    ids = [register(json.dumps(one), "AVRO") for one in schemas]

    def encode(row, rng):
        version, amount = rng.randrange(2), {"amount": encode_decimal(row["amount"])} if "amount" in row else {}
        return avro(schemas[version], row | amount | {"old_x": row.get("x")}, ids[version])

    return SCHEMA, encode


def as_protobuf(register):
    """The older version has another name for `x`."""
    kinds = {
        "g": Field.TYPE_STRING, "x": Field.TYPE_DOUBLE, "amount": Field.TYPE_DOUBLE, "s": Field.TYPE_STRING,
        "flag": Field.TYPE_BOOL, "tags": Field.TYPE_STRING, **dict.fromkeys(("n", "code", *UNITS), Field.TYPE_INT64),
    }  # fmt: skip
    versions = []
    for renamed in ({"x": "old_x"}, {}):
        file = FileDescriptorProto(name="row.proto", package="acme", syntax="proto2")
        message = file.message_type.add(name="Row")
        for number, (name, kind) in enumerate(kinds.items(), 1):
            label = Field.LABEL_REPEATED if name == "tags" else Field.LABEL_OPTIONAL
            message.field.add(name=renamed.get(name, name), number=number, type=kind, label=label)
        versions.append((file, renamed, register(serialized(file), "PROTOBUF")))

    def encode(row, rng):
        file, renamed, schema_id = rng.choice(versions)
        return prefix(schema_id) + protobuf(file, "acme.Row", {renamed.get(k, k): v for k, v in row.items()}, b"\0")

    return SCHEMA, encode


def as_connect(_):
    fields = [
        {"field": "amount", "type": "bytes", "name": DECIMAL, "parameters": {"scale": "2"}},
        {"field": "ms", "type": "int32", "name": "io.debezium.time.Date"},
        {"field": "us", "type": "int64", "name": "io.debezium.time.MicroTimestamp"},
    ]  # fmt: skip

    def encode(row, _):
        own = {"ms": row["ms"] // 86_400_000} if "ms" in row else {}
        own |= {"amount": b64encode(encode_decimal(row["amount"])).decode()} if "amount" in row else {}
        return json.dumps({"schema": {"type": "struct", "fields": fields}, "payload": row | own}).encode()

    schema = {name: f"{text.split()[0]} from payload.{name}" for name, text in SCHEMA.items()}
    return schema | {name: f"{schema[name]} logical" for name in ("amount", "ms", "us")} | {
        "code": "string from payload.code"
    }, encode


def encode_decimal(number):
    return round(number * 100).to_bytes(4, signed=True)


class Topic(NamedTuple):
    name: str
    events: list
    schema: dict
    node: NodeProcess
    database: timesplit.Database

    @property
    def modes(self):
        return [True] if self.name == "as_mistyped" else [False, True]

    def select(self, computed, strict):
        """Leave out the results that have members as they were written, which differ from SQL's unless strict."""
        if strict or self.name not in {"as_json", "as_lines"}:
            return computed
        return {sql: one for sql, one in computed.items() if not AS_WRITTEN.search(sql)}

    def replay(self, build, strict):
        app = faust.App("agreement", broker="kafka://127.0.0.1:1")
        build(cep.merge(app, self.name, strict=strict, optional=[*self.schema])).to("out", schema=False)
        options = {
            "schemas": {self.name: self.schema},
            "schema_registry": f"http://{self.node.http}",
            "value_formats": {self.name: "line"} if self.name == "as_lines" else {},
        }
        return [row.values for row in cep.testing.replay(app, {self.name: self.events}, **options)["out"]]

    def query(self, columns, rest):
        listed = ", ".join(f"{one} AS c{number}" for number, one in enumerate(columns))
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # Some values are mistyped.
            rows = self.database.sql(f"SELECT {listed} FROM {self.name} {rest}", strict=False).to_pylist()
        return [dict(zip(columns, row.values(), strict=True)) for row in rows]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    node = NodeProcess(tmp_path_factory.mktemp("agreement") / "data").start()
    try:
        with timesplit.connect(f"http://{node.http}") as database:
            yield node, database
    finally:
        node.stop()


@pytest.fixture(
    scope="module", params=sampled([as_json, as_mistyped, as_lines, as_connect, as_avro, as_protobuf], quick_count=4)
)
def topic(request, server):
    (node, database), name, rng = server, request.param.__name__, random.Random(65)

    def register(text, kind):
        return node.post_json(f"/subjects/{name}-value/versions", {"schema": text, "schemaType": kind})["id"]

    schema, encode = request.param(register)
    configs = {"value.format": "line"} if request.param is as_lines else {}
    body = {"name": name, "partitions": 1, "schema": schema | OTHER_PARTS, "configs": configs}
    described = node.post_json("/api/v1/topics", body)
    events = [(T0 + at, encode(make_row(rng), rng), None, {"tenant": str(at % 8)}) for at in range(EVENT_COUNT)]
    producer = Producer({"bootstrap.servers": node.kafka, "enable.idempotence": True})
    for at_ms, value, _, headers in events:
        producer.produce(name, value, headers=headers, timestamp=at_ms)
    assert producer.flush(60) == 0
    return Topic(name, events, described["declarations"] | described.get("bindings", {}), node, database)


def make_expressions(rng):
    """Return expressions by their SQL."""
    col = cep.col

    def operand(value):
        if isinstance(value, str) and value in SCHEMA | OTHER_PARTS:
            return value, col(value)
        return f"'{value}'" if isinstance(value, str) else f"({value})", value

    times = [format_time(TIMES_NS[3], 1), format_time(TIMES_NS[2]), "2026-01-06", "2026-01-05 08:00:01"]
    pairs = [
        *product(NUMBERS, [*NUMBERS, 7, -2.5, "7"]),
        *product(UNITS, [*UNITS, *times]),
        *product(["s"], ["g", "a", "é", "\uffff", ""]),
        *product(["flag"], [True, "false"]),
        ("n", 2**63 - 1), ("amount", "9.25"), ("ns", format_time(TIMES_NS[1])), ("tags", '["a"]'), ("code", "12"),
    ]  # fmt: skip
    signs = {
        "=": operator.eq,
        "<>": operator.ne,
        "<": operator.lt,
        "<=": operator.le,
        ">": operator.gt,
        ">=": operator.ge,
    }
    conditions = {f"{name} IS NULL": col(name).is_null() for name in SCHEMA}
    for (left, one), (right, other) in (map(operand, pair) for pair in pairs):
        conditions |= {f"{left} {sign} {right}": signs[sign](one, other) for sign in rng.sample([*signs], 2)}
    conditions |= {
        "code = 7": col("code") == 7,
        "flag = 1": col("flag") == 1,
        "code IN (7, 8)": col("code").is_in([7, 8]),
        "n IN (7, '12', NULL)": col("n").is_in([7, "12", None]),
        f"us IN ('{times[0]}', ms)": col("us").is_in([times[0], col("ms")]),
        "us > ms + INTERVAL 1 SECOND": col("us") > col("ms") + 1_000,
        "us - ms > ms - sec": col("us") - col("ms") > col("ms") - col("sec"),
    }
    found = dict(conditions)
    for (left, one), (right, other) in (rng.sample([*conditions.items()], 2) for _ in range(15)):
        found |= {f"({left}) AND NOT ({right})": one & ~other, f"({left}) OR ({right})": one | other}
    for left, right in product(NUMBERS, repeat=2):
        # SQL fails where a BIGINT overflows, and divides by zero as IEEE 754 does.
        wide = (
            "n::HUGEINT"
            if left == "n" and right in {"n", "tenant"}
            else "tenant::HUGEINT"
            if (left, right) == ("tenant", "n")
            else left
        )
        sign, apply = rng.choice([("+", operator.add), ("-", operator.sub), ("*", operator.mul)])
        found[f"{wide} {sign} {right}"] = apply(col(left), col(right))
        found[f"{left} / nullif({right}, 0)"] = col(left) / col(right)
    return found | {"(epoch_ns(ns) - epoch_ns(us)) / 1e6": col("ns") - col("us"), "s || g": col("s") + col("g")}


def make_aggregates(over=""):
    """Return aggregates by their SQL. With a window clause, return those that `running` supports."""
    found = {f"count(*){over}": cep.count(), f"sum(flag){over}": cep.sum("flag")}
    for name in SCHEMA | OTHER_PARTS:
        value = f"epoch_ns({name}) // {10**6 // UNITS[name]}" if name in UNITS else name
        found |= {f"{word}({value}){over}": getattr(cep, word)(name) for word in ("count", "min", "max")}
        if name in NUMBERS:
            found |= {f"sum({name}){over}": cep.sum(name), f"avg({name}){over}": cep.mean(name)}
        if not over:
            found[f"count(DISTINCT {name})"] = cep.distinct(name)
            found |= {f"arg_min({value}, _ts)": cep.first(name), f"arg_max({value}, _ts)": cep.last(name)}
        if not over and name in NUMBERS:
            found |= {f"stddev_samp({name})": cep.stddev(name), f"var_samp({name})": cep.var(name)}
            found |= {f"median({name}::DOUBLE)": cep.median(name), f"quantile_cont({name}::DOUBLE, 0.9)": cep.p90(name)}
    return found


def assert_same(rows, columns, expected):
    def is_same(own, wanted):
        if isinstance(wanted, float) and isinstance(own, int | float):
            return math.isclose(own, wanted, rel_tol=1e-9, abs_tol=1e-9)
        return own == wanted and isinstance(own, bool) == isinstance(wanted, bool)

    assert expected
    differences = {
        sql: (row[column], wanted[sql])
        for row, wanted in zip(rows, expected, strict=True)
        for sql, column in columns.items()
        if not is_same(row[column], wanted[sql])
    }
    assert differences == {}


def test_expressions_agree(topic):
    expressions = make_expressions(random.Random(topic.name))
    expected = topic.query(expressions, "ORDER BY _ts")
    for strict in topic.modes:
        rows = topic.replay(lambda events: events.assign(**expressions), strict)
        assert_same(rows, {sql: sql for sql in topic.select(expressions, strict)}, expected)


@pytest.mark.parametrize("by", ["g", "amount"])
def test_window_aggregates_agree(topic, by):
    aggregates = make_aggregates()
    expected = topic.query([by, *aggregates], f"GROUP BY {by} ORDER BY {by} NULLS LAST")
    columns = {by: by} | {sql: one.columns[0] for sql, one in aggregates.items()}
    for strict in [True] if (topic.name, by) == ("as_json", "amount") else topic.modes:
        rows = topic.replay(lambda events: events.group_by(by).tumbling("1h").agg(*aggregates.values()).final(), strict)
        assert_same(sorted(rows, key=lambda row: (row[by] is None, row[by])), topic.select(columns, strict), expected)


def test_sliding_windows_and_running_values_agree(topic):
    aggregates, strict = make_aggregates(" OVER (ORDER BY _ts)"), topic.modes[0]
    expected = topic.query(aggregates, "ORDER BY _ts")
    rows = topic.replay(lambda events: events.running(**aggregates), strict)
    assert_same(rows, {sql: sql for sql in topic.select(aggregates, strict)}, expected)

    aggregates = make_aggregates(" OVER (ORDER BY _ts ROWS 3 PRECEDING)")
    expected = topic.query(aggregates, "ORDER BY _ts")
    rows = topic.replay(lambda events: events.sliding(4).agg(*aggregates.values()).final(), strict)
    assert_same(rows, {sql: one.columns[0] for sql, one in topic.select(aggregates, strict).items()}, expected)
