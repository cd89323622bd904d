"""Keys, values and headers meet text as UTF-8. The reference is a model that shares no code with the product."""

import json
import random
import re
import unicodedata
from contextlib import asynccontextmanager

import duckdb
import pyarrow as pa
import pytest

from query.sql.binding.postgres.dialect import DIALECT, PostgresDialect
from store.model.events import Record
from tests.support.partitions import append_with_retry
from tests.support.tiers import sampled
from tests.support.view_node import START_MS, view_node

WORDS = ["Bonn", "Köln", "baker's", '"a"', "東京", "😀", "50%", "%41", "a+b c", "why?", "a\\b", "\\x41", "A", "a\n", ""]
EDGES = "c280 c29f c2a0 c0af e09fbf e0a080 ed9fbf eda080 efbfbf f08fbfbf f0908080 f48fbfbf f4908080 c3 e69d ff 00 7f"
POSTGRESQL = PostgresDialect("anonymous", {DIALECT: "postgresql"})
DIALECTS = (None, POSTGRESQL)


def generate_keys():
    rng = random.Random(103)
    parts = [*(word.encode() for word in WORDS), *map(bytes.fromhex, EDGES.split())]
    mixed = [b"".join(rng.choices(parts, k=3)) for _ in range(150)]
    return sorted({*parts, *mixed, *(rng.randbytes(4) for _ in range(150))})


def to_text(key):
    text = ""
    for character in key.decode(errors="surrogateescape"):
        if character == "\\" or unicodedata.category(character) in {"Cc", "Cs"}:
            text += "".join(f"\\x{byte:02X}" for byte in character.encode(errors="surrogateescape"))
        else:
            text += character
    return text


def to_bytes(text):
    return re.sub(rb"\\x([0-9a-fA-F]{2})", lambda found: bytes([int(found[1], 16)]), text.encode())


KEYS = generate_keys()
TEXTS = sorted({*WORDS, *map(to_text, KEYS[::3]), "K\\xC3\\xb6ln", "nowhere"})


async def write(node, topic, records):
    found = node.node.topics.get(topic)
    await append_with_retry(lambda: node.node.partitions.get(found, 0), records, node.node.now_ms)


async def select(node, text, parameters=(), dialect=None):
    found = await node.sql.query(text, parameters, None, dialect=dialect)
    table = pa.Table.from_batches([batch async for batch in found.batches], found.schema)
    return sorted(zip(*(column.to_pylist() for column in table.columns), strict=True))


@asynccontextmanager
async def keyed_node(tmp_path):
    """The record `n` of `k` has the key and the header `KEYS[n]`, and the record `n` of `t` has the text `TEXTS[n]`."""
    async with view_node(tmp_path) as one:
        await one.create_source("k", {"n": "long"})
        keyed = [
            Record(n, START_MS, key, json.dumps({"n": n}).encode(), headers=[("h", key)]) for n, key in enumerate(KEYS)
        ]
        await write(one, "k", keyed)
        await one.write(*((n, {"s": text, "n": n}) for n, text in enumerate(TEXTS)))
        yield one


@pytest.mark.parametrize("dialect", sampled(DIALECTS, quick_count=1))
async def test_bytes_that_are_used_as_text_are_utf8_with_distinct_escapes(tmp_path, dialect):
    async with keyed_node(tmp_path) as node:
        expected = [(n, to_text(key)) for n, key in enumerate(KEYS)]
        assert len({text for _, text in expected}) == len(KEYS)
        statements = [
            "SELECT n, _key::VARCHAR FROM k",
            'SELECT n, TRY_CAST(_key AS TEXT) FROM "k.__latest"',
            "SELECT n, concat(_key, '') FROM k",
            "SELECT n, _key || ''::TEXT FROM k",
            "SELECT n, replace(_key, 'none', '') FROM k",
            "SELECT n, coalesce(_key, n::TEXT) FROM k",
            "SELECT n, max(_key)::TEXT FROM k GROUP BY n",
            "SELECT min(n), _key::TEXT FROM k GROUP BY _key",
            "SELECT min(n), _key::TEXT FROM k GROUP BY _key::TEXT",
            "SELECT n, string_agg(_key::TEXT, ',') FROM k GROUP BY n",
            "SELECT n, (lag(_key, 0) OVER (ORDER BY n))::TEXT FROM k",
            "SELECT n, _key::TEXT::BLOB::TEXT FROM k WHERE n >= 0",
            "WITH c AS (SELECT n, _key AS id FROM k) SELECT n, id::TEXT FROM (SELECT * FROM c) AS d",
            "SELECT n, (_headers[1]).value::TEXT FROM k",
            "SELECT n, h.value::TEXT FROM (SELECT n, unnest(_headers) AS h FROM k) AS d WHERE h.value LIKE '%'",
            "SELECT n, list_transform(_headers, lambda h: h.value::TEXT)[1] FROM k",
        ]
        for text in statements:
            if dialect is None or "::BLOB" not in text:  # A bytea has other escapes.
                assert await select(node, text, dialect=dialect) == expected, (text, dialect)
        every_column = await select(node, "SELECT COLUMNS(*)::TEXT FROM (SELECT _key, '\\x22' AS s FROM k)")
        assert every_column == sorted((text, "\\x22") for _, text in expected)
        assert await select(node, "SELECT _value::TEXT FROM k WHERE n = 0") == [('{"n": 0}',)]


async def test_a_key_in_a_list_a_struct_or_json_becomes_utf8(tmp_path):
    items = [
        "array_to_string(list(_key), ',')",
        "array_to_string(list(DISTINCT _key ORDER BY _key), ',')",
        "to_json(min(_key))->>'$'",
        "to_json({'ids': [min(_key)]})->>'$.ids[0]'",
        "json_object('id', min(_key))->>'id'",
        "json_group_array(_key)->>0",
        "(list(_key)::TEXT[])[1]",
        "({'id': min(_key)}::STRUCT(id TEXT)).id",
    ]
    async with keyed_node(tmp_path) as node:
        for item in items:
            found = await select(node, f"SELECT n, {item} FROM k GROUP BY n")
            assert found == [(n, to_text(key)) for n, key in enumerate(KEYS)], item
        text = "SELECT [_key]::TEXT, [_key] FROM k WHERE _key = 'Köln'"
        assert await select(node, text) == [("[Köln]", ["Köln".encode()])]


async def test_a_key_in_a_container_that_is_built_elsewhere_becomes_utf8(tmp_path):
    containers = """(SELECT n, [_key] AS ids, {'n': n, 'Id s': [_key]} AS nested, MAP {n: _key} AS by_number,
        (n, _key) AS pair, array_value(_key) AS fixed FROM k) AS d"""
    statements = [
        f"SELECT n, (ids::TEXT[])[1] FROM {containers}",
        f"SELECT n, (fixed::TEXT[1])[1] FROM {containers}",
        f"SELECT n, array_to_string(ids, ',') FROM {containers}",
        f"SELECT n, list_aggregate(ids, 'string_agg', ',') FROM {containers}",
        f"SELECT min(n), ids::JSON->>0 FROM {containers} GROUP BY ids",
        f"SELECT n, to_json(nested)->'Id s'->>0 FROM {containers}",
        f"SELECT n, (by_number::MAP(BIGINT, TEXT))[n] FROM {containers}",
        f"SELECT n, (pair::STRUCT(n BIGINT, id TEXT)).id FROM {containers}",
        "SELECT n, ((list(_key) OVER (PARTITION BY n))::TEXT[])[1] FROM k",
        "SELECT n, array_to_string(list_sort(list(_key)), ',') FROM k GROUP BY n",
        "SELECT n, (max(_key, 1)::TEXT[])[1] FROM k GROUP BY n",
        "SELECT n, to_json(d)->>'_key' FROM (SELECT n, _key FROM k) AS d",
        "SELECT n, to_json(_headers)->>'$[0].value' FROM k",
    ]
    expected = [(n, to_text(key)) for n, key in enumerate(KEYS)]
    async with keyed_node(tmp_path) as node:
        for text in statements:
            assert await select(node, text) == expected, text
        text = "SELECT n, (ids::text[])[1] FROM (SELECT n, array_agg(_key) AS ids FROM k GROUP BY n) AS d"
        assert await select(node, text, dialect=POSTGRESQL) == expected
        nulls = "SELECT [NULL, {'id': _key}, {'id': NULL}] AS ids FROM k WHERE _key = 'Köln'"
        assert await select(node, f"SELECT to_json(ids)::TEXT FROM ({nulls})") == [
            ('[null,{"id":"Köln"},{"id":null}]',)
        ]
        other_bytes = "SELECT [unhex('C3B6')] AS ids, _key FROM k WHERE n = 0"
        assert await select(node, f"SELECT ids::TEXT[] FROM ({other_bytes})") == [(["\\xC3\\xB6"],)]


@pytest.mark.parametrize("dialect", sampled([POSTGRESQL, None], quick_count=1))
async def test_a_key_is_compared_with_the_bytes_of_a_column(tmp_path, dialect):
    async with keyed_node(tmp_path) as node:
        pairs = sorted((n, KEYS.index(to_bytes(text))) for n, text in enumerate(TEXTS) if to_bytes(text) in KEYS)
        printed = [(n, at) for n, at in pairs if to_text(KEYS[at]) == TEXTS[n]]
        texts = "(SELECT n AS m, s AS _key FROM t) AS t"
        statements = {
            'SELECT t.n, k.n FROM t JOIN "k.__latest" k ON t.s = k._key': pairs,
            "SELECT t.n, k.n FROM t JOIN k ON k._key BETWEEN t.s AND t.s || ''": pairs,
            "SELECT t.n, k.n FROM t JOIN k ON (k._headers[1]).value = t.s": pairs,
            "SELECT t.n, k.n FROM t JOIN k ON k._key = repeat(t.s, 1)": pairs,
            "SELECT t.n, k.n FROM t JOIN k ON t.s = k._key::TEXT": printed,
            f"SELECT m, n FROM {texts} JOIN k USING (_key)": pairs,
            f"SELECT m, _key FROM {texts} JOIN k USING (_key)": [(n, TEXTS[n]) for n, _ in pairs],
            f"SELECT m, _key, n FROM (SELECT * FROM {texts} JOIN k USING (_key)) AS j": [
                (n, TEXTS[n], at) for n, at in pairs
            ],
            "SELECT n FROM k WHERE _key::TEXT = unhex('4BC3B66C6E')::TEXT": [(KEYS.index("Köln".encode()),)],
            "SELECT n FROM t WHERE s IN (SELECT _key FROM k)": [(n,) for n, _ in pairs],
            "SELECT n FROM k WHERE _key IN (SELECT s FROM t)": sorted({(at,) for _, at in pairs}),
        }
        for text, expected in statements.items():
            assert await select(node, text, dialect=dialect) == expected, (text, dialect)


@pytest.mark.parametrize("words", sampled([("Köln", "a\\b"), ("Bonn", "K\\xC3\\xB6ln", "\\xFF")], quick_count=1))
async def test_literals_and_parameters_find_the_same_keys_in_the_store_and_in_duckdb(tmp_path, words):
    async with keyed_node(tmp_path) as node:
        conditions = {
            "_key = {}": lambda key, given: key == given,
            "_key <> {}": lambda key, given: key != given,
            "_key IN ({}, 'Bonn')": lambda key, given: key in {given, b"Bonn"},
            "_key < {}": lambda key, given: key < given,
            "_key = {} OR n % 2 = 7": lambda key, given: key == given,
            "CASE _key WHEN {} THEN true END": lambda key, given: key == given,
            "_key = ANY([{}])": lambda key, given: key == given,
            "_key = {}::BLOB": lambda key, given: key == given,
            "_key::TEXT = {}": lambda key, given: key == given,
        }
        for word in words:
            literal = "'" + word.replace("'", "''") + "'"
            for condition, holds in conditions.items():
                expected = [(n,) for n, key in enumerate(KEYS) if holds(key, to_bytes(word))]
                text = f"SELECT n FROM k WHERE {condition}"
                assert await select(node, text.format(literal)) == expected, (text, word)
                assert await select(node, text.format("$1"), [word]) == expected, (text, word)

        found = [(KEYS.index("Köln".encode()),)]
        for dialect in (*DIALECTS, PostgresDialect("anonymous", {DIALECT: "duckdb"})):
            for condition in ("_key = 'Köln'", "_key::TEXT = 'Köln'", "_key LIKE 'K_ln'", "upper(_key) = 'KÖLN'"):
                text = f'SELECT n FROM "k.__latest" WHERE {condition}'
                assert await select(node, text, dialect=dialect) == found, (text, dialect)
        assert await select(node, "SELECT n FROM k WHERE _key::TEXT LIKE 'K\\xC3\\xB6l_'") == found
        renamed = "SELECT n FROM (SELECT n, _key AS id FROM k) AS d WHERE id = '\\x4bc3b66c6e'"
        assert await select(node, renamed, dialect=POSTGRESQL) == found


@pytest.mark.parametrize("dialect", sampled(DIALECTS, quick_count=1))
async def test_text_with_duckdbs_escapes_finds_the_keys_that_it_finds_in_duckdb(tmp_path, dialect):
    conditions = [
        "_key::TEXT = ANY(ARRAY[{}])",
        "_key::TEXT IN (SELECT {})",
        "_key::TEXT IN (VALUES ('nowhere'), ({}))",
        "EXISTS (SELECT 1 FROM (VALUES (1, {})) AS v(m, id) WHERE id = _key::TEXT)",
        "_key::TEXT = {}::TEXT",
        "(_key::TEXT, 1) = ({}, 1)",
        "coalesce(_key::TEXT, '') = {}",
        "concat(_key, '') = {}",
        "starts_with(_key::TEXT, {})",
        "strpos(_key::TEXT, {}) > 0",
        "split_part(_key::TEXT, {}, 2) <> ''",
        "replace(_key::TEXT, {}, '') <> _key::TEXT",
    ]
    reference = duckdb.connect()
    reference.register("k", pa.table({"n": range(len(KEYS)), "_key": KEYS}))
    async with keyed_node(tmp_path) as node:

        async def check(condition, parameters=()):
            text = f"SELECT n FROM k WHERE {condition}"
            expected = sorted(reference.execute(text, parameters).fetchall())
            assert expected, text
            assert await select(node, text, parameters, dialect) == expected, text

        for condition in conditions:
            await check(condition.format(r"'K\xC3\xB6ln'"))
            await check(condition.format("$1"), [r"baker\x27s"])
        await check(r"regexp_replace(_key::TEXT, 'K\\xC3\\xB6|\\x22a', '') <> _key::TEXT")
        await check(r"_key::TEXT LIKE 'K\\xC3\\xB6%' ESCAPE '\'")
        await check("_key::TEXT IN (SELECT unhex('4BC3B66C6E')::TEXT)")
        await check("_key::TEXT IN (SELECT unnest(array_agg(_key)::TEXT[]) FROM k)")
        await check("_key::TEXT = $1", ["Köln".encode()])


async def test_nullif_keeps_its_text_and_lag_accepts_any_default(tmp_path):
    async with keyed_node(tmp_path) as node:
        items = "nullif('東京', _key), nullif('Köln'::TEXT, _key), nullif(n::TEXT, _key), lag(_key, 1, '東京') OVER ()"
        found = await select(node, f"SELECT {items} FROM k WHERE _key = 'Köln'")
        assert found == [("東京", None, str(KEYS.index("Köln".encode())), "東京".encode())]


async def test_a_view_converts_keys(tmp_path):
    queries = {
        "cast": "SELECT _ts, _key::VARCHAR AS id FROM t",
        "joined": "SELECT _ts, '' || _key AS id FROM t",
        "grouped": "SELECT time_bucket(INTERVAL 1 second, _ts) AS began, _key::TEXT AS id FROM t GROUP BY ALL",
        "last": "SELECT time_bucket(INTERVAL 1 second, _ts) AS began, last(_key)::TEXT AS id FROM t GROUP BY ALL",
        "listed": "SELECT time_bucket(INTERVAL 1 second, _ts) AS began, array_to_string(list(_key)[:1], ',') AS id"
        " FROM t GROUP BY ALL",
    }
    async with view_node(tmp_path) as node:
        await node.write((0, {"s": "Köln", "n": 1}))
        await node.close_before(1_000)
        for name, query in queries.items():
            await node.define(query, f"v_{name}")
            await node.catch_up(f"v_{name}")
            assert await node.rows("id", f"v_{name}") == [(0, "Köln")], name
            assert await node.list_problems(f"SELECT id FROM v_{name}") == [], name
