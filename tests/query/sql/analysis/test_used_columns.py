"""A statement uses only the columns that it needs, and omitting the others changes no result."""

import json
import random

import duckdb
import pyarrow as pa
import pytest

from query.sql.analysis.used_columns import add_used_columns
from query.sql.binding.binder import bind_names
from query.sql.binding.statement import analyze_statement
from query.sql.binding.tables import COLUMNS
from query.sql.engine.parser import SERIALIZE
from store.model.schema import Schema
from tests.query.sql.test_random_statements import find_difference
from tests.support.duckdb_engine import Duck
from tests.support.tiers import sampled
from tests.support.view_node import START_MS, view_node

ATTRIBUTES = {"orders": ("shop", "qty", "weight", "a"), "shops": ("shop", "size", "a", "a_1")}
SCHEMAS = {table: Schema.of(dict.fromkeys(names, "long")) for table, names in ATTRIBUTES.items()}
ALL = None
DUCK = Duck()


def find_used(text):
    statement = analyze_statement(
        text, lambda query: DUCK.compute(SERIALIZE, [query]), lambda path: path[-1] if path[-1] in SCHEMAS else None
    )
    binding = bind_names(statement.tree, {table: SCHEMAS[table] for table in statement.tables}, {})
    used = add_used_columns(statement, binding).table_columns
    return {table: used.get(table) for table in statement.tables}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("SELECT qty FROM orders WHERE _ts > now()", "qty _ts"),
        ("SELECT count(*) FROM orders", ""),
        ("SELECT count(*) FROM orders JOIN orders AS o USING (_key)", "_key"),
        ("SELECT _headers[1].key FROM orders", "_headers"),
        ("SELECT r.i, qty FROM orders, range(3) AS r(i)", "qty"),
        ("WITH t AS (SELECT * FROM orders WHERE a > 1) SELECT sum(qty) FROM t", "a qty"),
        ("WITH t AS (FROM orders), u AS (FROM t ORDER BY a LIMIT 3) SELECT qty FROM u", "a qty"),
        ("SELECT * FROM (SELECT qty FROM orders)", "qty"),
        ("SELECT 1 FROM shops s WHERE EXISTS (SELECT * FROM orders o WHERE o.shop = s.shop)", "shop"),
        ("SELECT shop, count(*) AS orders FROM orders GROUP BY shop ORDER BY orders", "shop"),
        ("SELECT shop, count(*) AS orders FROM orders GROUP BY shop HAVING orders > 1", "shop"),
        ("SELECT shop, sum(qty) AS weight FROM orders GROUP BY shop ORDER BY weight", "shop qty"),
        ("SELECT s.* FROM shops s JOIN orders o USING (shop) WHERE o.qty = 4", "shop qty"),
        ("SELECT s.a FROM shops s, orders", ""),
        ("SELECT qty FROM (SELECT * FROM shops JOIN orders USING (shop))", "shop qty"),
        ("SELECT a_1 FROM (SELECT s.shop AS a, o.* FROM shops s, orders o)", "a"),
        ("SELECT * EXCLUDE (weight, _value, _headers) FROM orders", "_ts _partition _offset _key shop qty a"),
        ("SELECT qty FROM orders ORDER BY ALL", "qty"),
        ("FROM orders", ALL),
        ("SELECT orders FROM orders", ALL),
        ("SELECT t FROM (FROM orders) t", ALL),
        ("SELECT unnamed_subquery FROM (FROM orders)", ALL),
        ("SELECT qty AS orders FROM orders WHERE orders IS NOT NULL", ALL),
        ("SELECT COLUMNS('_.*') FROM orders", ALL),
        ("SELECT 1 FROM orders NATURAL JOIN orders AS o", ALL),
        ("SELECT b FROM orders AS t(a, b)", ALL),
        ("SELECT b FROM (FROM orders) AS t(a, b)", ALL),
        ("WITH t(x) AS (FROM orders) SELECT x FROM t", ALL),
        ("SELECT x FROM (SELECT * RENAME (qty AS x) FROM orders)", ALL),
        ("SELECT #2 FROM orders", ALL),
        ("SELECT a FROM orders PIVOT (sum(qty) FOR shop IN (1))", ALL),
        ("SUMMARIZE orders", ALL),
        ("SELECT count(*) FROM (SELECT DISTINCT * FROM orders)", ALL),
        ("SELECT count(*) FROM (SELECT * FROM orders GROUP BY ALL)", ALL),
        ("SELECT qty FROM (FROM orders UNION ALL FROM shops)", ALL),
        ("SELECT qty FROM (FROM orders ORDER BY 9 LIMIT 1)", ALL),
        ("SELECT qty FROM (FROM orders ORDER BY ALL LIMIT 1)", ALL),
        ("SELECT x.qty FROM orders o, LATERAL (SELECT o.*) x", ALL),
    ],
)
def test_a_statement_uses_the_columns_that_it_needs(text, expected):
    used = find_used(text)["orders"]
    if expected is ALL:
        assert used is None
    else:
        assert used & {*COLUMNS, *ATTRIBUTES["orders"]} == set(expected.split())


class StarGenerator:
    """Generates statements with stars, CTEs and aliases. Each has one right result, but many are invalid."""

    NAMES = ("shop", "shop", "qty", "weight", "a", "a", "a_1", "a_2", "size", "shop_1", "x")
    ALIASES = ("orders", "shops", "l", "r", "x", "a", "qty", "weight")

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.tables = [*ATTRIBUTES]

    def generate(self):
        ctes = []
        for name in ("c", "d")[: self.rng.randrange(3)]:
            aliases = self.rng.choice(("", "", "", "(p, q, s, t, u, v, w, x)"))
            ctes.append(f"{name}{aliases} AS ({self.make_query(1)})")
            self.tables += [name, name]
        prefix = f"WITH {', '.join(ctes)} " if ctes else ""
        return prefix + self.fill(self.rng.choice(self.RESULTS), 2)

    RESULTS = (
        "SELECT {name} FROM {from}",
        "SELECT {name}, l.{name} FROM {from}",
        "SELECT count(*), sum({name}) FROM {from} WHERE {filter}",
        "SELECT {star} FROM {from}",
        "SELECT {name} AS {alias} FROM {from} WHERE {alias}::VARCHAR LIKE '%2%'",
        "SELECT {name} AS {alias}, {alias}::VARCHAR FROM {from}",
        "SELECT {name} AS {alias} FROM {from} ORDER BY {alias}, 1 LIMIT 3",
        "SELECT {name} AS {alias} FROM {from} ORDER BY {alias}::VARCHAR, 1 LIMIT 3",
        "SELECT count(*) AS {alias} FROM {from} GROUP BY {name} HAVING {alias}::VARCHAR LIKE '%2%'",
        "SELECT count(*) AS {alias} FROM {from} GROUP BY {name} HAVING max({alias}::VARCHAR) LIKE '%2%'",
        "SELECT count(*) AS {alias} FROM {from} GROUP BY {alias}",
        "SELECT {name} AS {alias} FROM {from} QUALIFY count(*) OVER (PARTITION BY {alias}) = 1",
        "SELECT l::VARCHAR FROM {from}",
        "SELECT l['{name}'] FROM {from}",
        "SELECT count(DISTINCT unnamed_subquery) FROM ({query})",
        "SELECT sum(#8) FROM {from}",
        "SELECT min(COLUMNS('a')) FROM {from}",
    )
    QUERIES = (
        *("SELECT {star} FROM {from}",) * 6,
        "SELECT {star} FROM {from} WHERE {filter}",
        "SELECT {name} AS x, {star} FROM {from}",
        "SELECT {name}, {name} AS {alias} FROM {from}",
        "SELECT DISTINCT {star} FROM {from}",
        "SELECT {star} FROM {from} GROUP BY ALL",
        "SELECT {star} FROM {from} ORDER BY ALL LIMIT 4",
        "SELECT * FROM {table} ORDER BY 8, _offset LIMIT 4",
        "SELECT * FROM {table} ORDER BY {name}, _offset LIMIT 4",
        "SELECT DISTINCT ON (8) * FROM {table} ORDER BY _offset",
        "FROM {table} UNION ALL FROM {table}",
        "FROM {table} UNION BY NAME FROM {table}",
        "FROM {table} EXCEPT FROM {table}",
    )
    STARS = (
        *("*",) * 5,
        "l.*",
        "l.*",
        "r.*",
        "* EXCLUDE (a)",
        "l.* EXCLUDE (_offset)",
        "l.* REPLACE ({name} + 1 AS shop)",
        "l.* RENAME (a AS x)",
        "COLUMNS(*)",
        "* LIKE '%a%'",
    )
    FROMS = (
        *("{source} l",) * 5,
        "{table}",
        "{source} l(p, q, s, t, u, v, w, x)",
        "{source} l JOIN {source} r USING (shop)",
        "{source} l FULL JOIN {source} r USING (shop)",
        "{source} l LEFT JOIN {source} r ON l.shop = r.a",
        "{source} l SEMI JOIN {source} r ON l.a = r.{name}",
        "{source} l NATURAL JOIN {source} r",
        "{source} l, LATERAL (SELECT {star} FROM {table} r WHERE r.shop = l.a) r",
    )
    FILTERS = (
        "{name} > 1",
        "EXISTS (SELECT * FROM {source} e WHERE e.{name} = l.shop)",
        "NOT EXISTS (SELECT DISTINCT * EXCLUDE (_offset) FROM {source} e WHERE e.shop = l.shop OFFSET 1)",
        "l.shop IN (SELECT * FROM (SELECT {name} FROM {source}))",
        "l.shop IN (SELECT * EXCLUDE (_ts, _partition, _offset, _key, _value, _headers, shop, qty, a) FROM orders)",
    )

    def make_query(self, depth):
        return self.fill(self.rng.choice(self.QUERIES), depth - 1)

    def fill(self, template, depth):
        choose = self.rng.choice
        alias = choose(self.ALIASES)
        makers = {
            "name": lambda: choose(self.NAMES),
            "alias": lambda: alias,
            "table": lambda: choose(self.tables),
            "query": lambda: self.make_query(depth),
            "source": lambda: f"({self.make_query(depth)})" if self.rng.random() < depth / 3 else choose(self.tables),
            "star": lambda: self.fill(choose(self.STARS), depth),
            "from": lambda: self.fill(choose(self.FROMS), depth),
            "filter": lambda: self.fill(choose(self.FILTERS), depth),
        }
        first, *parts = template.split("{")
        for part in parts:
            placeholder, _, rest = part.partition("}")
            first += makers[placeholder]() + rest
        return first


def make_events(table):
    rng = random.Random(table)
    return [{name: rng.randrange(4) for name in ATTRIBUTES[table]} for _ in range(7)]


def open_plain_duckdb():
    """Return a database that has the rows of each topic."""
    plain = duckdb.connect(config={"threads": 1})
    plain.execute("SET TimeZone = 'UTC'")
    for table, names in ATTRIBUTES.items():
        plain.execute(
            f"CREATE TABLE {table} (_ts TIMESTAMPTZ, _partition INTEGER, _offset BIGINT, _key BLOB, _value BLOB,"
            f" _headers STRUCT(key VARCHAR, value BLOB)[], {', '.join(f'{name} BIGINT' for name in names)})"
        )
        for offset, event in enumerate(make_events(table)):
            plain.execute(
                f"INSERT INTO {table} VALUES (to_timestamp(?), 0, ?, '', ?, [], ?, ?, ?, ?)",
                [START_MS // 1_000, offset, json.dumps(event).encode(), *event.values()],
            )
    return plain


def fetch_sorted(plain, text):
    return sorted(map(repr, plain.sql(text).to_arrow_table().to_pylist()))


def iter_narrowed_statements(plain, seed, count):
    """Yield valid statements with a star that do not use all columns of their tables, with their rows."""
    rng = random.Random(seed)
    while count:
        text = StarGenerator(rng.random()).generate()
        if "*" not in text.replace("count(*)", "") or not any(used is not None for used in find_used(text).values()):
            continue
        try:
            rows = fetch_sorted(plain, text)
        except duckdb.Error:
            continue
        count -= 1
        yield text, rows


@pytest.mark.parametrize("seed", sampled(range(60), quick_count=1))
def test_nulls_in_the_unused_columns_change_no_result(seed):
    plain = open_plain_duckdb()
    for text, expected in iter_narrowed_statements(plain, seed, 20):
        narrow_tables = {table: used for table, used in find_used(text).items() if used is not None}
        plain.begin()
        for table, used in narrow_tables.items():
            nulls = [f"{name} = NULL" for name in (*COLUMNS, *ATTRIBUTES[table]) if name not in used]
            if nulls:
                plain.execute(f"UPDATE {table} SET {', '.join(nulls)}")
        assert fetch_sorted(plain, text) == expected, text
        plain.rollback()


FIXED_STATEMENTS = (
    "SELECT median(qty) FROM orders UNION ALL SELECT median(weight) FROM ORDERS",
    "SELECT * EXCLUDE (_value, qty) FROM orders WHERE a * a < 9",
    "SELECT * EXCLUDE (_key, _value, _headers) FROM orders WHERE a * a < 9",
    "SELECT s.*, o.qty FROM shops s JOIN orders o USING (shop)",
    "SELECT a_1 FROM (SELECT size AS a, * FROM shops) WHERE size * size < 9",
    "WITH c AS (FROM orders) SELECT first(qty), last(weight), median(a) FROM c",
)


async def compare_with_duckdb(node, plain, text):
    result = await node.sql.query(text, (), None)
    found = pa.Table.from_batches([batch async for batch in result.batches], result.schema)
    assert find_difference(found, plain.sql(text).to_arrow_table(), ()) is None, text


@pytest.mark.parametrize("seed", sampled(range(20), quick_count=1))
async def test_statements_with_stars_give_the_same_results_as_duckdb(tmp_path, seed):
    plain = open_plain_duckdb()
    generated = [text for text, _ in iter_narrowed_statements(plain, seed, 10)]
    # A node writes bytes as UTF-8, unlike DuckDB.
    texts = [*FIXED_STATEMENTS, *(text for text in generated if "VARCHAR" not in text)]
    async with view_node(tmp_path) as node:
        for table, names in ATTRIBUTES.items():
            await node.create_source(table, dict.fromkeys(names, "long"), partitions=1)
            await node.write(*((0, event) for event in make_events(table)), topic=table)
        for text in texts:
            await compare_with_duckdb(node, plain, text)


async def test_only_the_faults_of_used_columns_cause_warnings(tmp_path):
    async with view_node(tmp_path) as node:
        await node.create_source("u")
        await node.write((0, {"s": "a", "n": 1, "x": "many"}))
        await node.write((0, {"s": "a", "n": 1, "x": 1.5}), topic="u")
        for text, is_faulty in (
            ("WITH c AS (SELECT * FROM t) SELECT median(n) FROM c", False),
            ("WITH c AS (SELECT * FROM t) SELECT median(x) FROM c", True),
            ("SELECT u.* FROM u JOIN t USING (s)", False),
            ("SELECT t.* FROM u JOIN t USING (s)", True),
            ("SELECT * EXCLUDE (x) FROM t", False),
            ("SELECT s, count(*) AS t FROM t GROUP BY s ORDER BY t", False),
        ):
            assert bool(await node.list_problems(text)) == is_faulty, text
