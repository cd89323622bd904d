"""Differential tests: generated statements must give the same names, types and values as plain DuckDB.

DuckDB gets the rows that the test produced, in a table of its own, so no code of the store is on its side.
"""

import json
import math
import random
from collections import Counter
from pathlib import Path

import duckdb
import pyarrow as pa
import pytest

from query.sql.binding.tables import deduplicate_names
from query.sql.service import SqlService
from sharding.api.topics import NewTopic
from store.errors import InvalidQueryError
from store.model.events import Record
from store.model.schema import Schema
from tests.query.sql.random_statements import (
    ASCENDING,
    DESCENDING,
    EVENT,
    SCHEMA,
    SEQUENCES,
    SPAN_MS,
    START_MS,
    Statement,
    StatementGenerator,
    make_attributes,
    pick_timestamp_ms,
)
from tests.query.sql.test_service import run_query, run_sql_service
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append_with_retry
from tests.support.services import pause_service
from tests.support.sql_literals import extract_literals
from tests.support.time_node import TimeNode, time_node

PARTITIONS = 2
BATCH_EVENTS = 500
TIME = pa.timestamp("ms", "UTC")
TYPES = {"long": pa.int64(), "double": pa.float64(), "string": pa.string(), "boolean": pa.bool_(), "timestamp": TIME}
RECORD_TYPES = {
    "_ts": TIME,
    "_partition": pa.int32(),
    "_offset": pa.int64(),
    "_key": pa.binary(),
    "_value": pa.binary(),
    "_headers": pa.list_(pa.struct({"key": pa.string(), "value": pa.binary()})),
}
INVALID = (
    "SELECT count(*) FROM t WHERE n = 'many'",
    "SELECT count(*) FROM t WHERE word = 5",
    "SELECT count(*) FROM t WHERE _ts > 'yesterday noon'",
    "SELECT count(*) FROM t WHERE _ts > 5",
    "SELECT sum(word) FROM t",
    "SELECT host, n, count(*) FROM t GROUP BY host",
    "SELECT host, count(*) FROM t GROUP BY 3",
    "SELECT other.n FROM t ORDER BY _ts DESC LIMIT 1",
    "SELECT n FROM t ORDER BY _ts DESC LIMIT -1",
)
REGRESSIONS = (
    # Null must stay a group of its own in a column with negative values.
    "SELECT DISTINCT ON (big, flag) big, flag, _ts FROM t ORDER BY _ts DESC",
    # DuckDB formats these without their parentheses.
    "(SELECT host, c + 1 FROM (SELECT host, count(*) c FROM t GROUP BY host) ORDER BY host LIMIT 3) OFFSET 2",
    "(SELECT count(*) + 1 AS c FROM t LIMIT 1) ORDER BY c",
    "SELECT count(*) FROM t WHERE _ts > TIMESTAMP '2023-10-29' + INTERVAL (9::BOOLEAN::INT) HOUR",
    "SELECT unnamed_subquery FROM (SELECT n, _ts FROM u) ORDER BY _ts LIMIT 1",
    "SELECT DISTINCT host FROM t WHERE host IN ('h1', 'h2') ORDER BY COLUMNS(* REPLACE (host = 'h1' AS host)) LIMIT 1",
)
LAST_OF_TIME = "(SELECT DISTINCT ON (flag, _ts) * FROM t ORDER BY _partition DESC, _offset DESC)"
FIRST_OF_TIME = "(SELECT DISTINCT ON (_ts) _ts, n FROM t ORDER BY _partition, _offset)"
IF_JOINED = "if(b._ts IS NULL, NULL, (b._ts, b._partition, b._offset))"
RENAMED = "SELECT _ts AS w, n AS v FROM t ORDER BY _ts DESC, _partition DESC, _offset DESC"
FLAGGED = "SELECT _ts, n FROM t WHERE flag IS NOT NULL ORDER BY _ts, _partition, _offset"
BY_EVENT = "ORDER BY a._partition, a._offset"
BY_TIME = "_ts, _partition, _offset"
BOTH = "[[|, _partition, _offset]]"
FLAGGED_AS = FLAGGED.replace("_ts", "_ts AS w", 1)
NARROW = f"(SELECT flag, _ts, n{BOTH} FROM t)"
EARLIER = "epoch(b._ts) < epoch(a._ts)"
SHOWN = "*[[| EXCLUDE (_partition, _offset)]]"
CONVERTED_TIMES = (
    "epoch_ms(_ts) - 5",
    "extract(epoch FROM _ts)",
    "_ts::TIMESTAMP",
    "CAST(_ts AT TIME ZONE 'Asia/Tokyo' AS TIMESTAMP_NS)",
    "INTERVAL 1 hour + _ts",
    "_ts - INTERVAL 100 years",
)
TIES = (
    f"SELECT {', '.join(f'{one} AS w{at}' for at, one in enumerate(SEQUENCES))} FROM t ORDER BY {DESCENDING}",
    "SELECT * FROM t WHERE host LIKE 'h%' ORDER BY 1 DESC[[|, 2 DESC, 3 DESC]]",
    f"SELECT n, _ts FROM t QUALIFY row_number() OVER (PARTITION BY n ORDER BY {DESCENDING}) = 1 ORDER BY {ASCENDING}",
    "SELECT n + 1, _ts AS time FROM t ORDER BY time DESC[[|, _partition DESC, _offset DESC]] LIMIT 200",
    f"SELECT arg_max(n, {EVENT}) AS a, arg_min(x, {EVENT}) AS b, sum(n * x) FROM t GROUP BY _ts ORDER BY _ts",
    f"SELECT arg_max(n, {EVENT}, 200) AS a, string_agg(host ORDER BY {ASCENDING}) AS b FROM t",
    'SELECT [[arg_max(n, _ts)|arg_max(n, (_ts, _partition, _offset)) AS "arg_max(n, _ts)"]], median(x) FROM t',
    f"SELECT arg_max(a.n, [[b._ts|{IF_JOINED}]]) AS a FROM u AS a LEFT JOIN u AS b ON a._ts = b._ts AND b.flag",
    f"WITH c(w, v) AS (SELECT _ts, n FROM t) FROM [[(WITH c AS (FROM c) FROM c) ORDER BY w DESC|({RENAMED})]]",
    f"[[SELECT _ts, n FROM t WHERE flag UNION ALL SELECT _ts, n FROM t WHERE NOT flag ORDER BY _ts|{FLAGGED}]]",
    f"SELECT b.n FROM t AS a ASOF JOIN [[t|{LAST_OF_TIME}]] AS b USING (flag, _ts) {BY_EVENT}",
    f"SELECT b.n FROM t AS a ASOF JOIN [[t|{LAST_OF_TIME}]] AS b ON a.flag = b.flag AND b._ts < a._ts {BY_EVENT}",
    f"SELECT * FROM u a ASOF LEFT JOIN [[(SELECT _ts, n FROM t)|{FIRST_OF_TIME}]] b ON a._ts <= b._ts {BY_EVENT}",
    "WITH c AS (SELECT _ts, n FROM u) FROM c SEMI JOIN (FROM t SEMI JOIN c USING (_ts)) USING (n) ORDER BY _ts",
    "WITH c AS (SELECT _ts, n FROM u) SELECT *, b.* FROM c AS a JOIN c AS b USING (_ts) ORDER BY b._ts",
    *(
        f"SELECT arg_max(n, [[{time}|({BY_TIME})]], 200) AS a, list(n ORDER BY [[{time}|{BY_TIME}]]) AS b FROM t"
        for time in CONVERTED_TIMES
    ),
    f"SELECT n, ms FROM (SELECT n, epoch_ms(_ts) AS ms{BOTH} FROM t) ORDER BY ms{BOTH}",
    f"SELECT epoch_ms(_ts) AS ms, lag(n) OVER (ORDER BY ms{BOTH}) AS a FROM t ORDER BY 1{BOTH}",
    f"[[SELECT _ts AS w, n FROM t WHERE flag UNION ALL SELECT _ts, n FROM t WHERE NOT flag ORDER BY w|{FLAGGED_AS}]]",
    f"SELECT b.n FROM t a ASOF JOIN [[t|{LAST_OF_TIME}]] b ON a.flag = b.flag AND {EARLIER} {BY_EVENT}",
    f"SELECT {SHOWN} FROM {NARROW} NATURAL JOIN (VALUES (true), (false)) AS v(flag) ORDER BY {DESCENDING}",
    f"SELECT [[COLUMNS('t')|_ts]], COLUMNS('^n') + 1 FROM {NARROW} ORDER BY {DESCENDING}",
    f"SELECT [[COLUMNS(lambda c: c <> 'x')|flag, _ts, n]] FROM {NARROW} ORDER BY {DESCENDING}",
    f"SELECT COLUMNS(['n', '_ts']) FROM {NARROW} ORDER BY {DESCENDING}",
    f"(SELECT n, n, n + 1 FROM t ORDER BY {DESCENDING} LIMIT 300) OFFSET 2",
    f"((SELECT * FROM t ORDER BY {DESCENDING} LIMIT 300) ORDER BY {ASCENDING} LIMIT 200) OFFSET 2",
    "(SELECT n FROM u ORDER BY _ts DESC LIMIT 9) ORDER BY _ts",
    "(SELECT *, -_offset AS n FROM u WHERE _partition = 0 ORDER BY _ts LIMIT 9) ORDER BY n",
    *(
        f"SELECT arg_max(u._offset, _ts) AS a, arg_min(u._offset, _ts, 200) AS b"
        f" FROM (SELECT _ts FROM u WHERE flag) {kind} JOIN u USING (_ts)"
        for kind in ("RIGHT", "FULL")
    ),
    # No further column can be hidden from these.
    "WITH c AS (SELECT _ts, _ts AS w FROM t) SELECT * FROM c AS a NATURAL JOIN c AS b ORDER BY _ts",
    "SELECT c FROM (SELECT _ts, n FROM u) AS c ORDER BY _ts",
    r"SELECT COLUMNS('_(.*)') AS '\1' FROM (SELECT _ts, n FROM u) ORDER BY _ts",
    "SELECT #3 FROM (SELECT _ts, n FROM u) JOIN (SELECT 5 AS five) ON true ORDER BY _ts",
    "SELECT * FROM (SELECT DISTINCT _ts, flag FROM t) ORDER BY _ts, flag",
    "SELECT * FROM (SELECT _ts, flag FROM t UNION SELECT _ts, flag FROM t) ORDER BY _ts, flag",
)
"""Statements whose whole result, including its order, depends on ties in `_ts` being broken as the store does."""
ON_PLACE = "ON a._offset = b._offset AND a._partition = b._partition"
MIDDLE = f"to_timestamp({(START_MS + SPAN_MS // 2) // 1_000})"
FILTERED = (
    "SELECT decode(_value), _key FROM t WHERE host = 'h1' AND word LIKE 'a%' AND _key != 'h2'",
    "SELECT median(n) FROM t WHERE host = 'h1' UNION ALL SELECT median(n) FROM T WHERE n > 3",
    "SELECT n FROM t WHERE word LIKE '_本%' UNION ALL SELECT n FROM u WHERE contains(label, '-30') AND word LIKE '2%'",
    "SELECT median(n) FROM t AS a(n, x) WHERE x = 1",
    f"SELECT a.n, b.n FROM t a JOIN u b {ON_PLACE} WHERE a.host = 'h1' AND b.flag AND a.n < b.n",
    f"SELECT a.n, b.n FROM t a LEFT JOIN u b {ON_PLACE} WHERE a.flag AND b.n IS NULL",
    f"SELECT a.n, b.n FROM t a RIGHT JOIN u b {ON_PLACE} WHERE a.n IS NULL AND b.flag",
    f"SELECT a.n, b.n FROM t a FULL JOIN u b {ON_PLACE} WHERE a.n IS NULL AND b.x IS NULL",
    "SELECT a.n FROM t a ANTI JOIN u b USING (_offset, n) WHERE n > 3 AND flag",
    "SELECT a.n, b.n FROM t a ASOF JOIN u b ON a._ts >= b._ts WHERE b.n > 9 AND a.flag",
    "SELECT t.n FROM t, (VALUES (5)) a(n) JOIN (VALUES (5)) b(n) USING (n) WHERE n = 5",
    "SELECT t.n FROM t JOIN ((VALUES (5)) a(n) NATURAL JOIN (VALUES (5)) b(n)) ON true WHERE n = 5",
    "SELECT x FROM t JOIN (VALUES (5), (6)) a(n) USING (n) WHERE n = 5",
    *(
        f"SELECT count(*) FROM u a {kind} JOIN u b USING (_ts) JOIN t ON t.n = a.n WHERE _ts >= {MIDDLE}"
        for kind in ("ASOF", "LEFT", "FULL")
    ),
    "SELECT v FROM (SELECT decode(_value) AS v, x AS n, -n AS x FROM t) WHERE n > 2 AND x < 0",
    "SELECT v FROM (SELECT decode(_value) AS v, 7 AS n, n FROM t) WHERE n = 7",
    "SELECT v FROM (SELECT *, x AS n, decode(_value) AS v FROM t) WHERE n = 7",
    "SELECT c FROM (SELECT n, count(*) OVER () AS c FROM t) WHERE n = 7",
    "SELECT x + 1 FROM (SELECT n, x FROM u WHERE word LIKE '%' ORDER BY _ts DESC LIMIT 50) WHERE n > 7",
    "WITH c AS (SELECT n, x + 1 AS y FROM t) SELECT y FROM c WHERE n = 7 AND y > (SELECT median(y) FROM c)",
    "SELECT n FROM u WHERE host = 'h1' AND EXISTS (FROM t WHERE t.n = u.n AND host = 'h2' AND u.x > 1)",
)
"""Statements for which the node filters the events that DuckDB gets, or must not do so."""


class Comparison:
    """The topics `t` and `u` in a node, and the same rows in plain DuckDB."""

    def __init__(self, node: TimeNode, sql: SqlService, seed: int) -> None:
        self.node, self.sql = node, sql
        self.rng = random.Random(seed)
        self.schema = dict(SCHEMA)
        self.rows = {"t": [], "u": []}
        self.counts = Counter()
        self.mismatches = []
        self.plain = duckdb.connect(config={"threads": 1})
        self.plain.execute("SET TimeZone = 'UTC'")
        self.plain.execute(
            "CREATE MACRO date_bin(width, ts) AS time_bucket(width, ts, TIMESTAMPTZ 'epoch'),"
            " (width, ts, origin) AS time_bucket(width, ts, origin)"
        )

    async def create(self) -> None:
        for name in self.rows:
            schema = Schema.of(self.schema, ["n", "x", "big"])
            await self.node.node.topic_admin.create_topic(NewTopic(name=name, partitions=PARTITIONS, schema=schema))

    async def produce(self, count: int, first: float, end: float) -> None:
        """Produce events between two fractions of the time range. A tenth is out of order or, after a seal, late."""
        for name, rows in self.rows.items():
            times = sorted(pick_timestamp_ms(self.rng, first, end) for _ in range(count))
            times = [pick_timestamp_ms(self.rng, 0, end) if self.rng.random() < 0.1 else one for one in times]
            if name == "u":
                taken = {row["_ts"] for row in rows}
                times = [one for one in dict.fromkeys(times) if one not in taken]
            for start in range(0, len(times), BATCH_EVENTS):
                for partition in range(PARTITIONS):
                    await self._append(name, partition, times[start + partition : start + BATCH_EVENTS : PARTITIONS])

    async def _append(self, name: str, partition: int, times: list[int]) -> None:
        records, rows = [], []
        for position, timestamp_ms in enumerate(times):
            attributes = make_attributes(self.rng, timestamp_ms)
            key = None if attributes["n"] == 0 else attributes["host"].encode()
            value = json.dumps(attributes, ensure_ascii=False).encode()
            records.append(Record(position, timestamp_ms, key, value, ()))
            rows.append(attributes | {"_ts": timestamp_ms, "_key": key, "_value": value, "_headers": []})
        if records:
            node = self.node.node
            topic = node.topics.get(name)
            done = await append_with_retry(
                lambda: node.partitions.get(topic, partition), records, self.node.clock.now_ms
            )
            self.rows[name] += [
                row | {"_partition": partition, "_offset": offset} for offset, row in enumerate(rows, done.base_offset)
            ]

    async def seal(self) -> None:
        for name in self.rows:
            await self.node.seal(self.node.node.topics.get(name))

    async def erase(self, key: bytes) -> None:
        """Erase a key's records, which then stay in the log and the runs, so that every query has to hide them."""
        await pause_service("erase")
        for name, rows in self.rows.items():
            await self.node.node.erasures.erase(name, key)
            rows[:] = [row for row in rows if row["_key"] != key]

    async def change_schema(self, **changes: str) -> None:
        self.schema |= changes
        for name in self.rows:
            await self.node.node.topic_admin.set_topic_configs(name, {"schema": json.dumps(self.schema)})

    async def check(self, stage: str, shape_count: int) -> None:
        """Compare random shapes, each with two sets of literals, so that the second meets a cached plan."""
        types = RECORD_TYPES | {name: TYPES[kind] for name, kind in self.schema.items()}
        for name, rows in self.rows.items():
            self.plain.register("produced", pa.Table.from_pylist(rows, pa.schema(types)))
            self.plain.execute(f"CREATE OR REPLACE TABLE {name} AS FROM produced")
        for shape_seed in [self.rng.randrange(1 << 30) for _ in range(shape_count)]:
            for literal_seed in range(2):
                generator = StatementGenerator(shape_seed, literal_seed, has_extra="extra" in self.schema)
                statement = generator.generate()
                await self.compare(stage, statement)
            await self.compare_with_parameters(stage, statement)
            generator = StatementGenerator(shape_seed, 0, has_extra="extra" in self.schema)
            await self.compare(stage, generator.generate(is_join=True))

    async def check_chains(self, stage: str, count: int) -> None:
        for _ in range(count):
            await self.compare(stage, StatementGenerator(self.rng.randrange(1 << 30), 0).generate(is_chain=True))

    async def compare(self, stage: str, statement: Statement, *, is_valid: bool = False) -> None:
        try:
            expected = self.plain.sql(statement.spell(is_plain=True), params=statement.parameters).to_arrow_table()
        except duckdb.Error as error:
            expected = error
        try:
            found = await run_query(self.sql, statement.spell(is_plain=False), statement.parameters)
        except InvalidQueryError as error:
            found = error
        if isinstance(expected, Exception) and isinstance(found, Exception) and not is_valid:
            return
        if isinstance(expected, Exception) or isinstance(found, Exception):
            difference = f"{found!r:.300} instead of {expected!r:.300}"
        else:
            difference = find_difference(found, expected, statement.ordered_by)
            self.counts.update(valid=1, pushed=found.schema.metadata[b"from_index"] != b"0", with_rows=len(found) > 0)
        if difference:
            self.mismatches.append(f"{stage}: {statement.text} {statement.parameters or ''}\n    {difference}")

    async def compare_with_parameters(self, stage: str, statement: Statement) -> None:
        """Give the node a statement's literals as parameters. It may reject them, and its types may differ."""
        text, values = extract_literals(statement.spell(is_plain=False))
        if statement.parameters or not values:
            return
        try:
            expected = self.plain.sql(statement.spell(is_plain=True)).to_arrow_table()
            found = await run_query(self.sql, text, values)
        except duckdb.Error, InvalidQueryError:
            return
        self.counts.update(with_parameters=1)
        expected = expected.rename_columns(found.column_names)
        difference = find_difference(found.cast(expected.schema), expected, statement.ordered_by)
        if difference:
            self.mismatches.append(f"{stage}: {text} {values}\n    {difference}")


def list_rows(table: pa.Table) -> list[tuple[object, ...]]:
    columns = (one.cast(pa.int64()) if pa.types.is_timestamp(one.type) else one for one in table.columns)
    return list(zip(*(one.to_pylist() for one in columns), strict=True))


def sort_rows(rows: list[tuple[object, ...]]) -> list[tuple[object, ...]]:
    """Sort rows in a way that rounding errors and the sign of zero do not affect."""
    return sorted(rows, key=lambda row: [f"{one + 0.0:.10e}" if isinstance(one, float) else repr(one) for one in row])


def is_close(found: object, expected: object) -> bool:
    if isinstance(found, float) and isinstance(expected, float):
        return math.isclose(found, expected, rel_tol=1e-11, abs_tol=1e-12)
    return found == expected


def find_difference(found: pa.Table, expected: pa.Table, ordered_by) -> str | None:
    names = deduplicate_names(expected.column_names)
    if (found.column_names, found.schema.types) != (names, expected.schema.types):
        return f"columns {found.column_names} {found.schema.types} instead of {names} {expected.schema.types}"
    if len(found) != len(expected):
        return f"{len(found)} rows instead of {len(expected)}"
    if found.equals(expected.rename_columns(names)):
        return None
    pairs = [(list_rows(found), list_rows(expected))]
    if ordered_by is not None:
        pairs = [tuple(map(sort_rows, pairs[0]))]
        pairs.append((list_rows(found.select(list(ordered_by))), list_rows(expected.select(list(ordered_by)))))
    for found_rows, expected_rows in pairs:
        for position, (row, other) in enumerate(zip(found_rows, expected_rows, strict=True)):
            if row != other and not all(map(is_close, row, other)):
                return f"row {position} is {row} instead of {other}"
    return None


@pytest.mark.parametrize(
    ("seed", "event_count", "shape_count"),
    [
        (1, 300, 6),
        pytest.param(2, 600, 50, marks=pytest.mark.evidence),
        pytest.param(3, 18_000, 8, marks=pytest.mark.evidence),
    ],
)
async def test_random_statements_give_the_same_results_as_duckdb(
    tmp_path: Path, seed: int, event_count: int, shape_count: int
) -> None:
    clock = FakeClock(START_MS + SPAN_MS + 3_600_000)
    async with time_node(tmp_path, clock) as node, run_sql_service(node, tmp_path) as sql:
        both = Comparison(node, sql, seed)
        await both.create()
        await both.produce(event_count, 0, 0.6)
        await both.check("live", shape_count)
        await both.seal()
        await both.check("sealed", shape_count)
        for text in (*INVALID, *REGRESSIONS):
            await both.compare("sealed", Statement(text, (), ()))
        await both.produce(event_count // 2, 0.6, 1)
        await both.produce(100, 0.9, 0.902)  # Many of these have the same time.
        await both.check("mixed", shape_count)
        for text in TIES:
            await both.compare("ties", Statement(text, (), None), is_valid=True)
        by_epoch = f"SELECT n FROM t ORDER BY [[date_part('epoch', _ts) DESC|{BY_TIME.replace(',', ' DESC,')} DESC]]"
        await both.compare_with_parameters("ties", Statement(by_epoch, (), None))
        for text in FILTERED:
            await both.compare("filters", Statement(text, (), ()), is_valid=True)
        await both.erase(b"h3")
        await both.check("after an erasure", shape_count)
        await both.change_schema(extra="long", n="double")
        await both.check("after a schema change", shape_count)
    assert not both.mismatches, "\n".join(both.mismatches)
    counts = both.counts
    assert counts["valid"] > 0.8 * 5 * 2 * shape_count, counts
    assert counts["with_rows"] > 0.7 * counts["valid"], counts
    assert counts["with_parameters"] > shape_count, counts
    assert 0.2 * counts["valid"] < counts["pushed"] < counts["valid"], counts


@pytest.mark.parametrize(
    ("seed", "shape_count", "chain_count"),
    [(0, 0, 25), *(pytest.param(seed, 20, 65, marks=pytest.mark.evidence) for seed in range(1, 21))],
)
async def test_joins_of_several_sources_give_the_same_results_as_duckdb(tmp_path, seed, shape_count, chain_count):
    clock = FakeClock(START_MS + SPAN_MS + 3_600_000)
    async with time_node(tmp_path, clock) as node, run_sql_service(node, tmp_path) as sql:
        both = Comparison(node, sql, seed)
        await both.create()
        await both.produce(150, 0, 0.6)
        await both.produce(40, 0.55, 0.553)
        for stage in ("live", "sealed"):
            await both.check(stage, shape_count)
            await both.check_chains(stage, chain_count)
            if stage == "live":
                await both.seal()
    assert not both.mismatches, "\n".join(both.mismatches)
    assert both.counts["with_rows"] > 0.7 * 2 * chain_count, both.counts
