"""`len`, `IN` and subscripts never read the characters of a JSON attribute, and the casts that the error names work."""

import pyarrow as pa
import pytest

from query.sql.binding.postgres.dialect import DIALECT, PostgresDialect
from store.errors import InvalidQueryError
from tests.support.view_node import view_node

EVENT = {"s": "a", "tags": ["red", "green"], "doc": {"city": "Bonn", "sizes": [7, 8, 9]}}
MATCH = (
    "j MATCH_RECOGNIZE (ORDER BY _ts MEASURES {} AS m AFTER MATCH SKIP TO NEXT ROW PATTERN (A)"
    " WITHIN INTERVAL 1 second DEFINE A AS {})"
)
REJECTED = (
    "SELECT len(tags) FROM j",
    "SELECT length(tags) FROM j.__latest",
    "SELECT len(last(tags)) FROM j",
    "SELECT len(COLUMNS('tags')) FROM j",
    "SELECT len(COLUMNS(*)) FROM (SELECT doc->'sizes' AS x FROM j)",
    "SELECT count(*) FROM j WHERE 'red' IN tags",
    "SELECT count(*) FROM j WHERE 'red' NOT IN (tags)",
    "SELECT count(*) FROM j WHERE contains(tags, 'red')",
    "SELECT x[1] FROM (SELECT tags AS x FROM j)",
    "SELECT tags[1:2] FROM j",
    "SELECT list_extract(tags, 1) FROM j",
    "SELECT array_pop_back(tags) FROM j",
    "SELECT len(tags::JSON) FROM j",
    "SELECT (tags::JSON)[1:2] FROM j",
    "SELECT len((doc::JSON)['sizes']) FROM j",
    "SELECT len(doc->'sizes') FROM j",
    "SELECT len(x) FROM (SELECT json_extract(doc, '$.sizes') AS x FROM j)",
    "SELECT len(json(tags)) FROM j",
    "SELECT len(json_group_array(s)) FROM j",
    "SELECT len(tags) FROM (SELECT COLUMNS('tags') FROM j)",
    "SELECT len(x) FROM (SELECT COLUMNS('tags') AS x FROM j)",
    "SELECT len(to_json([s])) FROM j",
    "SELECT len((doc::JSON).sizes) FROM j",
    "SELECT len(v.tags) FROM (SELECT _value::JSON AS v FROM j)",
    "SELECT max(len(e.value)) FROM j, json_each(doc) AS e",
    "SELECT max(len(x)) FROM (SELECT unnest(doc->'$.sizes[*]') AS x FROM j)",
    "SELECT max(len(x)) FROM (SELECT unnest(tags::JSON::JSON[]) AS x FROM j)",
    f"SELECT m FROM {MATCH.format("length(coalesce(A.tags, '[]'))", 'true')}",
    f"SELECT len(m) FROM {MATCH.format('A.tags', 'true')}",
    f"SELECT m FROM {MATCH.format('length(A.tags)', 'true')}",
    f"SELECT m FROM {MATCH.format('A.s', "contains(A.tags, 'red')")}",
)
ACCEPTED = {
    'SELECT len("tags"::JSON::VARCHAR[]) FROM j': 2,
    "SELECT 'red' IN tags::JSON::VARCHAR[] FROM j": True,
    "SELECT 're' IN tags::JSON::VARCHAR[] FROM j": False,
    "SELECT (tags::JSON::VARCHAR[])[2] FROM j": "green",
    'SELECT "tags[0]" FROM j': "red",
    "SELECT doc.city FROM j": "Bonn",
    'SELECT length("tags"::VARCHAR) FROM j': 15,
    "SELECT length(doc->>'city') FROM j": 4,
    "SELECT len((doc->'sizes')::JSON::VARCHAR[]) FROM j": 3,
    "SELECT json_array_length(tags) FROM j": 2,
    "SELECT length(s) FROM j": 1,
    "SELECT length(s) FROM (SELECT COLUMNS('s|tags') FROM j)": 1,
    "SELECT len(tags) FROM (SELECT * REPLACE (tags::JSON::VARCHAR[] AS tags) FROM j)": 2,
    "SELECT length(COLUMNS('^s$')::VARCHAR) FROM j": 1,
    "SELECT length(COLUMNS(*)) FROM (SELECT s FROM j)": 1,
    "SELECT 8 IN CAST((doc->'sizes')::JSON AS DOUBLE[]) FROM j": True,
    "SELECT len(json_keys(doc)) FROM j": 2,
    "SELECT len(tags::JSON::JSON[]) FROM j": 2,
    f"SELECT len(m::JSON::VARCHAR[]) FROM {MATCH.format('A.tags', 'true')}": 2,
    f"SELECT m FROM {MATCH.format('length(CAST(A.tags AS VARCHAR)) + char_length(A.tags)', 'true')}": 30,
}


async def select_value(sql, text, dialect):
    result = await sql.query(text, (), None, dialect=dialect)
    table = pa.Table.from_batches([batch async for batch in result.batches], result.schema)
    assert not [warning for warning in result.meta.warnings if warning.affects_result], text
    (value,) = table.column(0).to_pylist()
    return value


async def is_rejected(work):
    try:
        await work
    except InvalidQueryError as error:
        return "JSON text" in str(error)
    return False


async def test_a_json_attribute_is_a_list_only_after_a_cast(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("j", {"s": "string", "tags": "json", "doc": "json"})
        await one.write((0, EVENT), topic="j")
        for dialect in (None, PostgresDialect("", {DIALECT: "postgresql"})):
            assert [text for text in REJECTED if not await is_rejected(select_value(one.sql, text, dialect))] == []
            assert await is_rejected(one.sql.plan(REJECTED[0], (), None, dialect=dialect))
            assert {text: await select_value(one.sql, text, dialect) for text in ACCEPTED} == ACCEPTED
        assert await select_value(one.sql, "SELECT (doc->'sizes')[0]::INTEGER FROM j", None) == 7
        assert await select_value(one.sql, "SELECT len(doc->'$.sizes[*]') FROM j", None) == 3
        for call in ("array_length(tags)", "list_contains(tags, 'red')"):
            with pytest.raises(InvalidQueryError, match=r"tags::JSON::VARCHAR\[\]"):
                await select_value(one.sql, f"SELECT {call} FROM j", None)


async def test_a_materialized_view_keeps_computed_json_as_json(tmp_path):
    columns = {
        "last(tags)": "json",
        "last(coalesce(tags, '[]'))": "json",
        "first(doc->'sizes')": "json",
        "to_json(list(s))": "json",
        "last(tags)::VARCHAR": "string",
        "last(coalesce(tags, s))": "string",
        "last(coalesce(tags, '[none]'))": "string",
    }
    items = ", ".join(f"{text} AS c{number}" for number, text in enumerate(columns))
    query = "SELECT date_trunc('second', _ts) AS second, {} FROM j GROUP BY 1"
    types = ["timestamp(us)", *columns.values()]
    async with view_node(tmp_path) as one:
        await one.create_source("j", {"s": "string", "tags": "json", "doc": "json"})
        await one.define(query.format(items))
        await one.define(query.format("to_json([sum(s::DOUBLE)]) AS c, to_json(NULL::INT[]) AS d"), "infinite")
        long_list = "to_json([repeat(last(s), 30000)])"
        await one.define(query.format(f"{long_list} AS c"), "long")
        await one.write((0, EVENT | {"s": "inf"}), topic="j")
        await one.close_before(10_000, topic="j")
        await one.catch_up()

        assert [*one.node.topics.get("v").schema.attributes.values()] == types
        assert await is_rejected(select_value(one.sql, "SELECT len(c0) FROM v", None))
        lengths = " + ".join(f"len(c{number}::JSON::VARCHAR[])" for number in range(4))
        assert await select_value(one.sql, f"SELECT {lengths} FROM v", None) == 2 + 2 + 3 + 1
        await one.catch_up("infinite")
        assert await select_value(one.sql, "SELECT c FROM infinite WHERE d IS NULL", None) == '["Infinity"]'
        with pytest.raises(InvalidQueryError, match="65,536 bytes"):
            await one.catch_up("long")
        await one.define(query.format(f"NULL::JSON AS c, {long_list}::VARCHAR AS d"), "long")
        await one.catch_up("long")
        assert await select_value(one.sql, "SELECT len(d) FROM long", None) == 90_004

        await one.define(query.format(items.replace("::VARCHAR", "")))
        assert [*one.node.topics.get("v").schema.attributes.values()] == types


async def test_json_from_the_value_of_a_topic_without_json_attributes_is_a_list_only_after_a_cast(tmp_path):
    rejected = (
        "SELECT len(_value->'tags') FROM j",
        "SELECT len(json_extract(_value, '$.tags')) FROM j",
        "SELECT len(_value::JSON->'tags') FROM j",
        "SELECT contains(_value->'tags', 're') FROM j",
        "SELECT (_value->'tags')[1:2] FROM j",
        "SELECT count(*) FROM j WHERE len(_value->'tags') > 2",
    )
    accepted = {
        "SELECT len((_value->'tags')::JSON::VARCHAR[]) FROM j": 2,
        "SELECT len(json_keys(_value->'doc')) FROM j": 2,
        "SELECT len((_value->'tags')::VARCHAR) > 2 FROM j": True,
        "SELECT len(_value->>'s') FROM j": 1,
    }
    async with view_node(tmp_path) as one:
        await one.create_source("j", {"s": "string"})
        await one.write((0, EVENT), topic="j")
        assert [text for text in rejected if not await is_rejected(select_value(one.sql, text, None))] == []
        assert {text: await select_value(one.sql, text, None) for text in accepted} == accepted
