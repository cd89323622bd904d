"""Statement analysis on DuckDB's parse tree: allowed statements, and the tables that they use."""

import json

import duckdb
import pytest

from query.sql.binding.statement import FORBIDDEN_FUNCTIONS, NoTableError, Statement, analyze_statement
from query.sql.engine.parser import DESERIALIZE, SERIALIZE
from store.errors import InvalidQueryError
from tests.support.duckdb_engine import Duck

TOPICS = ("trades", "Trades", "a.b", "t.__time", 'with "quotes"')

DUCK = Duck()


def analyze(text: str) -> Statement:
    return analyze_statement(
        text,
        lambda one: DUCK.compute(SERIALIZE, [one]),
        lambda path: next((topic for topic in TOPICS if topic == ".".join(path)), None),
    )


def to_sql(statement: Statement) -> str:
    return statement.text or DUCK.compute(DESERIALIZE, [json.dumps(statement.tree)])


@pytest.mark.parametrize(
    ("text", "tables"),
    [
        ("SELECT 1", {}),
        ("from trades", {"trades": "trades"}),
        ("SELECT * FROM a.b", {"a.b": "a.b"}),
        ('SELECT * FROM "a.b"', {"a.b": "a.b"}),
        ('SELECT * FROM "with ""quotes"""', {'with "quotes"': 'with "quotes"'}),
        ("SELECT (SELECT max(x) FROM t.__time) FROM trades", {"t.__time": "t.__time", "trades": "trades"}),
        ("WITH x AS (FROM trades) SELECT * FROM x", {"trades": "trades"}),
        ("WITH X AS (FROM trades) SELECT * FROM x", {"trades": "trades"}),
        ("WITH RECURSIVE x AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM x WHERE n < 5) FROM x", {}),
        ("WITH trades AS (SELECT 1) FROM trades", {}),
        ("WITH trades AS (FROM trades) FROM trades", {"trades": "trades"}),
        ("WITH x AS (SELECT 1), y AS (FROM x) FROM (FROM y) WHERE EXISTS (FROM x)", {}),
        ("WITH RECURSIVE x(n) USING KEY (n) AS (SELECT 1 UNION FROM recurring.x) FROM x", {}),
        ('WITH "a.b" AS (SELECT 1) FROM a.b', {"a.b 0": "a.b"}),
        ('SELECT * FROM trades, "Trades"', {"trades": "trades", "Trades 1": "Trades"}),
        ("SHOW TABLES", {"information_schema.tables": "information_schema.tables"}),
        ("FROM INFORMATION_SCHEMA.Columns", {"INFORMATION_SCHEMA.Columns": "information_schema.columns"}),
        ("DESCRIBE trades", {"trades": "trades"}),
        ("SHOW trades", {"trades": "trades"}),
        ("SHOW a.b", {"a.b": "a.b"}),
        ("SUMMARIZE trades", {"trades": "trades"}),
        ("VALUES (1), (2)", {}),
        ("SELECT * FROM range(3), unnest([1, 2])", {}),
    ],
)
def test_the_tables_of_a_query_are_found(text: str, tables: dict[str, str]) -> None:
    statement = analyze(text)
    assert dict(statement.tables) == tables
    assert json.loads(DUCK.compute(SERIALIZE, [to_sql(statement)]))["statements"]


def test_a_qualified_table_name_still_qualifies_columns() -> None:
    connection = duckdb.connect()
    connection.execute('CREATE TABLE "a.b" AS SELECT 5 AS x')
    for text in ("SELECT b.x FROM a.b WHERE b.x > 4", "SELECT a.b.x FROM a.b WHERE A.B.x > 4 ORDER BY a.b.x"):
        assert connection.execute(to_sql(analyze(text))).fetchall() == [(5,)]


@pytest.mark.parametrize(
    "text",
    [
        "COPY trades TO 'x.csv'", "COPY (SELECT 1) TO 'x.csv'", "COPY trades FROM 'x.csv'", "ATTACH 'x.db'",
        "DETACH x", "INSTALL httpfs", "LOAD httpfs", "SET threads = 3", "RESET threads", "PRAGMA database_list",
        "CALL pragma_version()", "CREATE TABLE x AS SELECT 1", "CREATE MACRO f() AS 1", "DROP TABLE trades",
        "INSERT INTO trades VALUES (1)", "DELETE FROM trades", "UPDATE trades SET x = 1", "EXPORT DATABASE 'x'",
        "IMPORT DATABASE 'x'", "BEGIN", "CHECKPOINT", "VACUUM", "USE x", "PREPARE v AS SELECT 1", "EXECUTE v",
        "CREATE SECRET s (TYPE s3)", "SELECT 1; SELECT 2", "", ";", "EXPLAIN COPY trades TO 'x.csv'",
        "EXPLAIN EXPLAIN SELECT 1", "SELECT * FROM 'x.csv'", "SELECT * FROM 'x.parquet'",
        "SELECT * FROM \"/etc/passwd\"", "FROM duckdb_settings()", "SELECT * FROM read_csv('x.csv')",
        "SELECT * FROM READ_PARQUET('*')", "SELECT * FROM read_text('/etc/passwd')", "SELECT * FROM glob('*')",
        "SELECT * FROM query('SELECT 1')", "SELECT * FROM query_table('trades')",
        "SELECT * FROM python_map_function()", "SELECT * FROM duckdb_secrets()", "SELECT * FROM pg_catalog.pg_class",
        "SELECT * FROM json_execute_serialized_sql('{}')", "SELECT * FROM sniff_csv('x.csv')", "SHOW DATABASES",
        "SHOW ALL TABLES", "SHOW TABLES FROM main", "SELECT * FROM nowhere", "SELECT (SELECT 1 FROM read_text('x'))",
        "SELECT current_setting('threads')", "SELECT 1 ORDER BY sleep_ms(100)",
        "WITH x AS (SELECT * FROM read_blob('x')) SELECT 1", "SELECT json_serialize_plan('SELECT 1')",
    ],
)  # fmt: skip
def test_anything_but_a_query_of_topics_is_rejected(text: str) -> None:
    with pytest.raises(InvalidQueryError):
        analyze(text)


@pytest.mark.parametrize(
    "text",
    [
        "WITH unused AS (WITH f AS (SELECT 1) SELECT 1) FROM f",
        "FROM (WITH f AS (SELECT 1) FROM f), f",
        "(WITH f AS (SELECT 1) FROM f) UNION FROM f",
        "WITH f AS (FROM f) FROM f",
        "WITH x AS (FROM f), f AS (SELECT 1) FROM x",
        "WITH RECURSIVE x AS (FROM f), f AS (SELECT 1) FROM x",
        "WITH RECURSIVE f AS (FROM f UNION SELECT 1) FROM f",
        "WITH RECURSIVE f AS (SELECT 1 EXCEPT FROM f) FROM f",
        "WITH RECURSIVE f AS (WITH x AS (FROM f) SELECT 1 UNION FROM x) FROM f",
        "WITH f AS (SELECT 1) FROM recurring.f",
        'WITH parquet AS (SELECT 1) FROM "/data/*".parquet',
        'WITH "\N{KELVIN SIGN}" AS (SELECT 1) FROM k',
    ],
)
def test_a_cte_out_of_scope_is_not_a_table(text: str) -> None:
    with pytest.raises(NoTableError):
        analyze(text)


@pytest.mark.parametrize("body", ["COPY (SELECT 1) TO 'x.csv'", "INSERT INTO trades VALUES (1)", "DELETE FROM trades"])
def test_a_cte_cannot_write(body: str) -> None:
    with pytest.raises(InvalidQueryError, match=body.split(maxsplit=1)[0]):
        analyze(f"WITH x AS ({body}) SELECT 1")


def test_each_function_with_side_effects_is_rejected_or_harmless() -> None:
    found = DUCK.database.execute(
        "SELECT DISTINCT function_name FROM duckdb_functions() WHERE has_side_effects AND function_type <> 'table'"
    ).fetchall()
    harmless = {"error", "gen_random_uuid", "random", "uuid", "uuidv4", "uuidv7", "vector_type"}
    assert {name for (name,) in found} - FORBIDDEN_FUNCTIONS == harmless
