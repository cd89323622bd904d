"""The statements of documents.sql with parameters and in materialized views, and nested lists as text."""

import json
from datetime import time, timedelta
from decimal import Decimal

import pytest

from tests.support.polling import wait_until
from tests.support.tiers import sampled

from .parameters import open_client
from .servers import run_node

CONDITIONS = [
    ("doc::jsonb #>> $1 = '2'", ["l", "-1"], [1]),
    ("doc::jsonb #> $1::text[] IS NOT NULL", ["b", "c"], [1, 8]),
    ("doc::jsonb #> $1 IS NULL", [], [4]),
    ("doc::jsonb @> $1", '{"l": [2.0], "b": {"c": "x"}}', [1]),
    ("doc @> $1::jsonb", '{"a": null}', [2]),
    ("_value::jsonb -> 'doc' <@ $1", '{"a": true, "z": 1}', [6, 7]),
    ("(doc::jsonb @> $1) IS NULL AND id < 3", None, [1, 2]),
    ("doc::jsonb ? $1", "l", [1, 2, 3]),
    ("doc::jsonb ?| $1", ["b", "z"], [1, 5, 8]),
    ("doc::jsonb ?& $1", ["b", "l"], [1]),
    ("s ILIKE ANY ($1)", ["h%", "été%"], [1, 4]),
    ("s NOT LIKE ALL (ARRAY['%l%', $1])", "%o%", [5, 8]),
    ("s LIKE ALL ($1) AND id > 5", [], [6, 7, 8]),
    ("_key LIKE ANY ($1)", ["_1", "%2"], [1, 2]),
    ("(regexp_match(s, '(' || $1 || ')'))[2] = 'o'", r"l(\w),", [1]),
    ("EXISTS (SELECT 1 FROM jsonb_object_keys($1::jsonb) k WHERE k = tag)", '{"b": 1}', [2, 6]),
]
"""Each has the value of its parameter, and the ids of the rows that meet it."""


@pytest.fixture(scope="module")
def node():
    with run_node() as running:
        yield running


@pytest.mark.parametrize("name", sampled(["psycopg", "asyncpg"], quick_count=1))
def test_paths_documents_keys_and_patterns_can_be_parameters(node, name):
    with open_client(name, *node) as client:
        for condition, value, ids in CONDITIONS:
            rows = client.run(f"SELECT id FROM t WHERE {condition} ORDER BY id", [value])
            assert [row[0] for row in rows] == ids, condition


def test_a_question_mark_in_place_of_a_value_stays_a_parameter(node):
    with open_client("asyncpg", *node) as client:
        text = "SELECT ? || tag FROM t WHERE doc::jsonb ? ? AND id BETWEEN ? AND (?) ORDER BY id LIMIT ?"
        assert client.run(text, ["x", "b", 2, 8, 1]) == [("xB",)]
        assert client.run("SELECT DISTINCT ON (ok) ? FROM t", ["x"]) == [("x",)] * 3
        assert client.run("SELECT 'a' OPERATOR(pg_catalog.||) ?", ["x"]) == [("ax",)]
        assert client.run("SELECT len([v FOR v IN [1, 2] IF ? = 'x'])", ["x"]) == [(2,)]
        assert client.run("SELECT ?::jsonb ? ?", ['{"a": 1}', "a"]) == [(True,)]
        assert client.run("SELECT count(*) OVER (ORDER BY id ROWS ? PRECEDING) FROM t LIMIT 1", [1]) == [(1,)]


def test_duckdb_casts_of_nested_lists_keep_their_meaning(node):
    _, connection = node
    assert connection.execute("SELECT ([[1, 2]]::json[])[1]").fetchall() == [([1, 2],)]
    assert connection.execute("SELECT ([{'a': ['x']}]::STRUCT(a TEXT[])[])[1].a[1]").fetchall() == [("x",)]
    assert connection.execute("SELECT ([[1, 2]]::text[])[1]").fetchall() == [("[1, 2]",)]


@pytest.mark.parametrize("name", ["psycopg", pytest.param("asyncpg", marks=pytest.mark.evidence)])
def test_drivers_decode_arrays_of_several_dimensions(node, name):
    """asyncpg reads the binary format."""
    text = "SELECT ARRAY[[id, n], [NULL, 4]], ARRAY[[1, 2]]::text[], ARRAY[ARRAY[]::int[]] FROM t WHERE id = $1"
    with open_client(name, *node) as client:
        assert client.run(text, [1]) == [([[1, 7], [None, 4]], [["1", "2"]], [])]


def test_a_null_subarray_is_printed(node):
    _, connection = node
    assert connection.execute("SELECT [[1, 2], NULL]::text").fetchall() == [("{{1,2},NULL}",)]


def test_an_array_that_is_a_key_of_group_by_can_be_cast(node):
    _, connection = node
    query = "SELECT ARRAY[id, n]::text[] FROM t WHERE id = 1 GROUP BY ARRAY[id, n]"
    assert connection.execute(query).fetchall() == [(["1", "7"],)]
    query = "SELECT ARRAY[x, 1]::int[], ARRAY[x, 1] FROM t WHERE id = 1 GROUP BY 2"
    assert connection.execute(query).fetchall() == [([2, 1], [2.5, 1])]


def test_a_time_parameter_can_be_subtracted_from_a_time(node):
    _, connection = node
    difference = connection.execute("SELECT _ts::time - %s FROM t WHERE id = 1", [time(9)])
    assert difference.fetchall() == [(timedelta(hours=14, minutes=30),)]


def test_a_materialized_view_computes_what_its_query_does(node):
    _, connection = node
    query = """SELECT _ts, id, jsonb_object_keys(doc::jsonb) AS k, doc::jsonb #>> ARRAY['l', '-1'] AS last,
        doc::jsonb @> '{"l": [2]}' AS has_two, doc::jsonb ?& '{a,b}' AS has_both,
        s ILIKE ANY (ARRAY['h%', '%2']) AS is_like, _headers::text AS headers
        FROM t WHERE doc::jsonb ? 'a'"""
    expected = connection.execute(f"{query} ORDER BY id, k").fetchall()
    connection.execute(f"CREATE MATERIALIZED VIEW v AS {query}")
    stored = "SELECT _ts, id, k, last, has_two, has_both, is_like, headers FROM v ORDER BY id, k"
    wait_until(lambda: len(connection.execute(stored).fetchall()) == len(expected), what="the view's rows")
    assert connection.execute(stored).fetchall() == expected


def test_headers_as_text_are_json(node):
    process, connection = node
    process.post_json("/api/v1/topics", {"name": "traced", "partitions": 1})
    records = [{"value": {}, "headers": {"trace": 'é, "b"'}}, {"value": {}}]
    process.post_json("/api/v1/topics/traced/records", {"records": records})
    text = """SELECT _headers, _headers::varchar, _headers @> '[{"key": "trace"}]', _headers #>> ARRAY['trace']
        FROM traced ORDER BY _offset"""
    rows = connection.execute(text).fetchall()
    assert [json.loads(row[1]) for row in rows] == [row[0] for row in rows]
    assert [row[2:] for row in rows] == [(True, 'é, "b"'), (False, None)]


@pytest.mark.parametrize(
    "value",
    [
        "[{'a': unhex('ff'), 'b c': [1.5, NULL], 'd': {'e': [encode('é'), NULL]}}, NULL]",
        "[MAP {'a': encode('é')}, NULL]",
        "[{'a': [12345678901234567890.123456789, NULL], 'b': MAP {'c': 0.12345678901234567890}}, NULL]",
    ],
)
def test_the_text_of_a_list_that_is_returned_as_json_is_that_json(node, value):
    result = node[1].execute(f"SELECT v, v::text FROM (SELECT {value} AS v)").pgresult
    returned, text = (json.loads(result.get_value(0, column), parse_float=Decimal) for column in (0, 1))
    assert text == returned
