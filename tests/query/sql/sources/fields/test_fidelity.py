"""Reading an undeclared field never changes its value, whether the sample has the unusual record or not."""

import json
from decimal import Decimal

import pytest

from query.sql.sources.fields import resolver
from store.decoding.schema_cache import SchemaCache
from store.errors import InvalidQueryError
from store.model.schema import Schema
from tests.query.sql.sources.fields.test_resolver import ORDERS, Registry, limit_searches, open_topics
from tests.support.connect_records import decimal, envelope, temporal, variable_decimal
from tests.support.registry_fixtures import avro

S, TEXT, ID = 1_767_605_400, '"2026-01-05T09:30:00Z"', 1_234_567_890_123_456_700
NS = S * 10**9
# The JSON of a usual and an unusual value, an expression, and its results for both.
PAIRS = {
    "a_at": (TEXT, S + 1, "epoch_ns({})", NS, NS + 10**9),
    "b_at": (S, (S + 1) * 1000, "epoch_ns({})", NS, NS + 10**9),
    "c_at": (S, NS + 1, "epoch_ns({})", NS, NS + 1),
    "d_at": (f"{S}.5", f"{S}.000001", "epoch_ns({})", NS + 5 * 10**8, NS + 1000),
    "e_at": (TEXT, TEXT.replace("Z", ".000000001Z"), "epoch_ns({})", NS, NS + 1),
    "f_at": (S * 1000, TEXT.replace("Z", ".000001Z"), "epoch_ns({})", NS, NS + 1000),
    "g_at": (S, 946_684_800, "year({})", 2026, 2000),
    "h_at": (S * 1000, -1, "epoch_ms({})", S * 1000, -1),
    "i_at": (TEXT, '"9999-12-31T23:59:59.999999Z"', "microsecond({})", 0, 59_999_999),
    "j_at": (TEXT, f'"{S}"', "epoch({})", S, S),
    "k_at": (S, 0, "year({})", 2026, 1970),
    "l_at": (f"{S}.5", S + 0.0000019, "{}::VARCHAR", "2026-01-05 09:30:00.5+00", "2026-01-05 09:30:00.000002+00"),
    "ct": (S, S, "year({})", 2026, 2026),
    "rx": (S, S + 1, "{}", S, S + 1),
    "bytes_sent": (S, S + 1, "{}", S, S + 1),
    "printed": (0.5, "0.10000000000000000555", "{}", 0.5, 0.1),
    "precise": (0.5, "0.12345678901234567891", "{}", "0.5", "0.12345678901234567891"),
    "whole": (1.0, ID + 1, "{}", 1, ID + 1),
    "firmware": (2.1, '"2.10"', "{}", "2.1", "2.10"),
    "version": (2.2, '"2.10"', "{}", "2.2", "2.10"),
    "agent": (8, '"007"', "{}", "8", "007"),
    "price": (9.5, '"9.50"', "coalesce({}, 0) * 2", 19, 19),
    "cost": ('"9.50"', 10, "{} + 1", 10.5, 11),
    "fee": (1, '"9.50"', "{}", 1, 9.5),
    "status": ('"ok"', "[]", "{}", "ok", "[]"),
    "detail": ('"ok"', '{"a": 1}', "{}->>'a'", None, "1"),
}


def make_values(usual, unusual):
    return [usual] * 3 + [unusual] + [usual] * 36


@pytest.mark.parametrize("limits", [None, {}, {"VERIFIED": 10}], ids=["sampled", "verified", "scanned"])
async def test_an_unusual_value_is_kept(tmp_path, monkeypatch, limits):
    if limits is not None:
        limit_searches(monkeypatch, **limits)
    records = [("{" + ",".join(f'"{name}":{one[at]}' for name, one in PAIRS.items()) + "}").encode() for at in (0, 1)]
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", make_values(*records))
        columns = ", ".join(one[2].format(name) for name, one in PAIRS.items())
        rows = await topics.rows(f"SELECT {columns} FROM t ORDER BY _offset")
        assert {name: (*found,) for name, *found in zip(PAIRS, *rows[2:4], strict=True)} == {
            name: one[3:] for name, one in PAIRS.items()
        }
        assert await topics.rows("SELECT sum(p) FROM (SELECT price AS p FROM t)") == [(380,)]
        assert await topics.rows("SELECT count(DISTINCT firmware) * 1, max(price) FROM t") == [(2, 9.5)]


async def test_mixed_numbers_are_text_only_where_their_spelling_counts(tmp_path):
    results = {
        "SELECT sum(if(k > 0, m, 0)) FROM t": (119.5,),
        "SELECT coalesce(m, 0) FROM t WHERE k = 1": (9.5,),
        "SELECT CASE WHEN k > 0 THEN m ELSE k END FROM t WHERE k = 1": (9.5,),
        "SELECT mad(m) FROM t": (0.25,),
        "SELECT max(m), count(m) FROM t WHERE m IS NOT NULL AND m <> 0": (100, 4),
        "SELECT max(x) FROM (SELECT m AS x FROM t)": (100,),
        "SELECT m FROM t ORDER BY m DESC LIMIT 1": (100,),
        "SELECT m FROM t ORDER BY ALL DESC": (100,),
        "SELECT m, count(*) FROM t WHERE k < 2 GROUP BY m ORDER BY m DESC": (9.5, 2),
        "SELECT DISTINCT m FROM t ORDER BY m DESC": (100,),
        "SELECT firmware, count(*) FROM t WHERE k < 2 GROUP BY 1 ORDER BY 1 DESC": ("9.50", 1),
        "SELECT coalesce(m, '') FROM t WHERE m LIKE '%.50' ORDER BY m": ("9.50",),
        "SELECT count(DISTINCT m), count(DISTINCT doc), count(DISTINCT firmware) FROM t": (3, 4, 4),
    }
    values = [(9.5, {"a": 1}), ("9.50", "12"), (10, 12), ("100", '"12"')]
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"k": k, "m": m, "firmware": m, "doc": doc} for k, (m, doc) in enumerate(values)])
        assert {text: (await topics.rows(text))[0] for text in results} == results


async def test_a_far_time_can_replace_a_field_with_nanoseconds(tmp_path):
    async with open_topics(tmp_path) as topics:
        values = [{"ts": "2026-01-05T09:30:00.000001001Z"}, dict.fromkeys(["valid_to", "d"], "9999-12-31T00:00:00Z")]
        await topics.produce("t", values, schema=Schema.of({"d": "timestamp"}))
        with pytest.raises(InvalidQueryError, match="t::TIMESTAMPTZ"):
            await topics.rows("SELECT coalesce(ts, d) FROM t")
        assert await topics.rows("SELECT year(max(coalesce(ts::TIMESTAMPTZ, d))) FROM t") == [(9999,)]
        for value in (
            "coalesce(ts, valid_to)",
            "coalesce(ts, '9999-12-31')",
            "CASE WHEN ts < now() OR _offset = 0 THEN ts ELSE DATE '9999-12-31' END",
        ):
            text = f"SELECT year({value}), microsecond({value}), {value} > '3000-01-01' FROM t ORDER BY _ts"
            assert await topics.rows(text) == [(2026, 1, False), (9999, 0, True)]
            assert [one.affects_result for one in await topics.warnings(text)] == [True]
        assert await topics.rows("SELECT epoch_ns(min(coalesce(ts, 'infinity'))) FROM t") == [(NS + 1001,)]


async def test_suggested_declarations_read_times_in_the_right_unit(tmp_path, monkeypatch):
    monkeypatch.setattr(resolver, "SLOW_RECORDS_MIN", 1)
    usual = {"a_at": S * 1000, "b_at": json.loads(TEXT), "c_at": S + 0.000125, "d_at": S * 1000}
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", make_values(usual, {"a_at": 946_684_800, "b_at": 20_260_105, "d_at": S}))
        await topics.run_command((await topics.warnings("SELECT c_at FROM t"))[-1].command)
        assert await topics.rows("SELECT epoch(max(c_at)) FROM t") == [(S,)]
        for name, value in {"a_at": "946684800", "b_at": "20260105", "d_at": str(S)}.items():
            with pytest.raises(InvalidQueryError, match=f"offset 3 .*{value}") as raised:
                await topics.rows(f"SELECT min({name}) FROM t")
            await topics.run_command(str(raised.value).rpartition(": ")[2])
            assert await topics.rows(f"SELECT {name} FROM t WHERE _offset = 3") == [(value,)]


async def test_decimals_keep_their_digits(tmp_path, monkeypatch):
    amounts = [Decimal(f"1234567890123456.7{n}") for n in (1, 2)]
    kind = {"type": "bytes", "logicalType": "decimal", "precision": 20, "scale": 2}
    monkeypatch.setitem(ORDERS, 9, {"type": "record", "name": "R", "fields": [{"name": "amount", "type": kind}]})
    changes = [
        envelope(
            id=variable_decimal(str(ID + n)),
            wide=decimal(str(10**29 + n), 30),
            amount=decimal(str(one), 20),
            short=decimal("1.250000000000000000", 38),
        )
        for n, one in enumerate(amounts, 1)
    ]
    schemas = {"registry": Registry(), "registered": SchemaCache(tmp_path / "s")}
    async with open_topics(tmp_path, schemas=schemas) as topics:
        await topics.produce("t", changes)
        await topics.produce("a", [avro(ORDERS[9], {"amount": one}, 9) for one in amounts])
        assert await topics.rows(f"SELECT id, wide, short FROM t WHERE id = {ID + 1}") == [
            (ID + 1, str(10**29 + 1), 1.25)
        ]
        for topic in "ta":
            assert await topics.rows(f"SELECT count(DISTINCT amount) FROM {topic}") == [(2,)]
            [warning] = await topics.warnings(f"SELECT sum(amount) FROM {topic}")
            exact = f"SELECT sum({warning.message.rpartition('write ')[2][:-1]}) FROM {topic}"
            assert await topics.rows(exact) == [(sum(amounts),)]
            assert [one.affects_result for one in (warning, *await topics.warnings(exact))] == [True, False]


async def test_debezium_arrays_and_infinite_times_are_converted(tmp_path, monkeypatch):
    def array(*items):
        return {"type": "array", "items": items[0][0]}, [one[1] for one in items] + [None]

    day = {"name": "day", "type": {"type": "int", "connect.name": "io.debezium.time.Date"}}
    monkeypatch.setitem(ORDERS, 9, {"type": "record", "name": "R", "fields": [day]})
    days = {-622_191_234: "infinity", -2_147_472_692: "infinity", -2_147_472_691: "-infinity", 1: "1970-01-02"}
    days |= {2_146_033_979: "infinity", -625_821_272: "-infinity"}
    others = {
        "first": temporal("Timestamp", -9_223_372_036_832_400),
        "last": temporal("Timestamp", 9_223_372_036_825_200),
        "fixed": array(decimal("1.25"), decimal("-2.50")),
        "free": array(variable_decimal(f"{ID}.5")),
        "micro": temporal("MicroTimestamp", -9_223_372_036_832_400_000),
        "low": temporal("MicroTimestamp", -(2**63)),
        "high": temporal("NanoTimestamp", 2**63 - 1),
        "zoned": temporal("ZonedTimestamp", "infinity"),
    }
    schemas = {"registry": Registry(), "registered": SchemaCache(tmp_path / "s")}
    async with open_topics(tmp_path, schemas=schemas) as topics:
        await topics.produce("t", [envelope(day=temporal("Date", one), **others) for one in days])
        await topics.produce("a", [avro(ORDERS[9], {"day": one}, 9) for one in days])
        for topic in "ta":
            assert await topics.rows(f"SELECT day::DATE::TEXT FROM {topic} ORDER BY _ts") == [*zip(days.values())]
        text = "SELECT DISTINCT low::TEXT, high::TEXT, first::TEXT, last::TEXT FROM t"
        assert await topics.rows(text) == [("-infinity", "infinity") * 2]
        text = 'SELECT DISTINCT fixed, "fixed[1]", free, micro::TEXT, zoned > now() FROM t'
        assert await topics.rows(text) == [("[1.25,-2.50,null]", -2.5, f"[{ID}.5,null]", "-infinity", True)]
        assert await topics.warnings(text) == []
