"""Inconsistent records give one warning, whose advice gives the right result."""

from store.model.schema import Schema
from tests.query.sql.sources.fields.test_resolver import open_topics

TIMES = [{"t": "2026-01-01T10:00:00+02:00"}, {"t": "2026-01-01T09:00:00Z"}]
VALUES = [
    {"Amount": 5, "Geo": {"x": 1}, "itemCount": 1, "u": 1, "U": 2, "note": "2026-01-01T09:00:00Z"},
    {"amount": 7, "geo": {"x": 2}, "item_count": 3, "note": "a"},
    {"amount": 7, "t": "(soon)", "note": "b"},
    {"t": "(later)"},
    *TIMES,
]


async def test_inconsistent_records_give_one_warning(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("few", VALUES)
        await topics.produce("many", [*TIMES * 10, {"t": "soon"}, {"t": ""}])
        for text, name, problem, count, expected in (
            ("SELECT sum({}) FROM few", "amount", "missing", 1, 19),
            ("SELECT sum({}) FROM few", '"Amount"', "missing", 2, 19),
            ("SELECT sum({}) FROM few", "geo.x", "missing", 1, 3),
            ("SELECT sum({}) FROM few", "item_count", "missing", 1, 4),
            ("SELECT hour(max({})::TIMESTAMPTZ) FROM few", "t", "mistyped", 0, 9),
            ("SELECT hour(max({})::TIMESTAMPTZ) FROM many", "t", "mistyped", 1, 9),
        ):
            [warning] = await topics.warnings(text.format(name))
            assert (warning.problem, warning.count) == (problem, count)
            assert await topics.rows(text.format(warning.message.rpartition("write ")[2][:-1])) == [(expected,)]
        assert await topics.warnings('SELECT u, note, coalesce(amount, "Amount") FROM few') == []

        await topics.produce("broken", [{"a": 1, "b": 2}] * 3 + [b"not JSON"], schema=Schema.of({"a": "long"}))
        for names in ("a", "b", "a, b"):
            assert [one.problem for one in await topics.warnings(f"SELECT {names} FROM broken")] == ["unreadable"]


async def test_the_documented_casts_accept_values_of_another_type(tmp_path):
    async with open_topics(tmp_path) as topics:
        values = [
            {"qty": 2, "id": 2**63, "geo": {"x": "a"}, "tags": ["b"]},
            {"qty": "N/A", "id": 2**63 + 1, "geo": "?"},
        ]
        schema = Schema.of({"qty": "long", "qty_text": "string from qty", "id": "string"})
        await topics.produce("plain", values)
        await topics.produce("typed", values, schema=schema)
        await topics.produce("broken", [*values, b"{"])
        for text, expected in (
            ("sum(TRY_CAST(qty AS DOUBLE)) FROM plain", 2),
            ("sum(TRY_CAST(qty_text AS DOUBLE)) FROM typed", 2),
            ("max(id::VARCHAR) FROM plain", str(2**63 + 1)),
            ("max(id) FROM typed", str(2**63 + 1)),
            ("max(geo->>'x') FROM plain", "a"),
            ("unnest(tags::JSON::VARCHAR[]) FROM plain", "b"),
            ("count(TRY_CAST(_value AS JSON)->>'qty') FROM broken", 2),
        ):
            assert await topics.rows(f"SELECT {text}") == [(expected,)]
            assert not any(one.affects_result for one in await topics.warnings(f"SELECT {text}"))


async def test_nan_is_a_marker_but_infinity_is_a_stray(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"x": 1}, {"x": 2}, b'{"x": NaN}', b'{"x": Infinity}'])
        [warning] = await topics.warnings("SELECT sum(x) FROM t")
        assert (warning.count, warning.offset) == (1, 3)
        assert await topics.rows("SELECT _value->>'x' FROM t WHERE _offset = 2") == [("NaN",)]
