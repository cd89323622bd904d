"""A query is accepted only if its steps add up to the whole result, which plain DuckDB computes."""

import pytest

from query.sql.binding.postgres.dialect import DIALECT, PostgresDialect
from store.errors import InvalidQueryError
from tests.query.materialized.definition.window_samples import (
    END_MS,
    HOP,
    TUMBLE,
    ask_duckdb,
    define_in,
    read,
    write_events,
)
from tests.query.materialized.steps.test_step import RISES
from tests.support.view_node import view_node

pytestmark = pytest.mark.virtual_time

SECOND = "time_bucket(INTERVAL 1 second, _ts)"
PAIR = "time_bucket(INTERVAL 2 seconds, _ts)"
SHIFTED = "time_bucket(INTERVAL 2 seconds, _ts - INTERVAL 1 second) + INTERVAL 1 second"
HOP_SUMS = f"SELECT window_start, window_end, s, sum(x) AS x FROM {HOP} GROUP BY ALL"
LOOKUP = 'JOIN "k.__latest" AS k USING (s)'
TIME = "epoch_ms(_ts)"


def rank(keys):
    return f"rank() OVER (PARTITION BY {keys} ORDER BY n)"


REJECTED = {
    f"SELECT window_start, {rank('s')} AS r FROM {TUMBLE}": "PARTITION BY",
    f"SELECT window_start, {rank('1')} AS r FROM {TUMBLE}": "PARTITION BY",
    f"SELECT window_start, {rank('_ts')} AS r FROM {HOP}": "PARTITION BY",
    f"SELECT {rank('second(window_start)')} AS r FROM {TUMBLE}": "PARTITION BY",
    f"SELECT {rank('window_start + to_seconds(n)')} AS r FROM {TUMBLE}": "PARTITION BY",
    f"SELECT {rank('window_start + INTERVAL 1 month')} AS r FROM {HOP}": "PARTITION BY",
    f"SELECT {rank(PAIR)} AS a, {rank(SECOND)} AS b FROM t": "PARTITION BY",
    f"SELECT {rank('window_start')} AS a FROM {HOP} QUALIFY {rank(SECOND)} = 1": "PARTITION BY",
    f"SELECT {SECOND} AS x, {rank('x')} AS r FROM t": "PARTITION BY",
    f"SELECT {SECOND} AS began, sum(sum(n)) OVER () AS r FROM t GROUP BY 1": "PARTITION BY",
    f"SELECT {SECOND} AS w, count(*) OVER (PARTITION BY date_trunc('minute', w)) AS r FROM t GROUP BY 1": "PARTITION",
    f"SELECT s, sum(count(*)) OVER (PARTITION BY max(window_start)) AS r FROM {HOP} GROUP BY s": "must group by",
    f"SELECT window_start, count(*) AS c FROM {HOP} GROUP BY ROLLUP (window_start)": "ROLLUP",
    f"SELECT date_trunc('minute', window_start) AS w, count(*) AS c FROM {HOP} GROUP BY 1": "must group by",
    f"SELECT {rank('k._ts')} AS r FROM t {LOOKUP}": "PARTITION BY",
    f"SELECT {rank('time_bucket(INTERVAL 1 second, k._ts)')} AS r FROM t {LOOKUP}": "PARTITION BY",
    f"SELECT {rank('k.window_start')} AS r FROM {HOP} {LOOKUP}": "PARTITION BY",
    f"SELECT k.window_start, count(*) AS c FROM {TUMBLE} {LOOKUP} GROUP BY 1": "must group by",
    f'SELECT count(*) AS c FROM "k.__latest" k LEFT JOIN {HOP} USING (s) GROUP BY t.window_end': "LEFT JOIN",
    "SELECT time_bucket(INTERVAL 2 seconds, window_start) AS w, sum(x) AS x FROM sums GROUP BY 1": "must group by",
    "SELECT sum(x) AS x FROM hop(sums, window_start, INTERVAL 1 second, INTERVAL 2 seconds) GROUP BY window_end": "_ts",
    "SELECT sum(x) AS x FROM tumble(sums, window_start, INTERVAL 2 seconds) GROUP BY window_end": "_ts",
    "SELECT sum(x) AS x FROM hop(sums, _ts, INTERVAL '0.5 seconds', INTERVAL 2 seconds) GROUP BY window_end": "whole",
    f"SELECT fill(n) OVER (PARTITION BY window_start ORDER BY _ts) AS n FROM {HOP}": "fill",
    f"SELECT DISTINCT ON (_ts) _ts, n FROM {HOP}": "DISTINCT",
    f"SELECT DISTINCT window_start, {rank('window_start')} AS r FROM {HOP}": "DISTINCT",
    f"{RISES} QUALIFY row_number() OVER (PARTITION BY {SECOND}) = 1": "pattern",
    RISES.replace("FROM t", f"FROM {HOP}"): "MATCH_RECOGNIZE",
    f"SELECT _ts, n FROM {TUMBLE} QUALIFY {rank('window_start')} = 1": "_ts AS event_time",
    f"SELECT * FROM {TUMBLE} QUALIFY {rank('window_start')} = 1": r"SELECT \* EXCLUDE \(_ts\), _ts AS event_time",
}
ACCEPTED = [  # the query, the columns to read, and the reference
    (
        f"SELECT * EXCLUDE (_ts), _ts AS event_time FROM {TUMBLE} QUALIFY {rank('window_start')} = 1",
        f"{TIME}, epoch_ms(window_end), epoch_ms(event_time), decode(_key), x",
        f"SELECT began, began + 2000, ms, s, x FROM tumbled QUALIFY {rank('began')} = 1",
    ),
    (
        f"SELECT {SHIFTED} AS w, sum(x) AS x FROM t GROUP BY w",
        f"{TIME}, epoch_ms(w), x",
        "SELECT (ms - 1000) // 2000 * 2000 + 1000 AS w, w, sum(x) FROM e GROUP BY 1",
    ),
    (
        f"SELECT x, {rank(f'{SHIFTED} + INTERVAL 1 hour')} AS r FROM t",
        f"{TIME}, x, r",
        f"SELECT (ms - 1000) // 2000 * 2000 + 1000 AS w, x, {rank('w')} FROM e",
    ),
    (
        f"SELECT x, {rank('window_end + INTERVAL 1 hour')} AS a, {rank('s, window_start')} AS b FROM {TUMBLE}",
        f"{TIME}, x, a, b",
        f"SELECT began, x, {rank('began')}, {rank('began, s')} FROM tumbled",
    ),
    (
        f"SELECT {SECOND} AS w, sum(sum(x)) OVER (PARTITION BY {PAIR} ORDER BY w) AS total FROM t GROUP BY w, {PAIR}",
        f"{TIME}, epoch_ms(w), total",
        "SELECT DISTINCT began, ms // 1000 * 1000 AS w, sum(x) OVER (PARTITION BY began ORDER BY w) FROM tumbled",
    ),
    (
        f"SELECT {PAIR} AS w, count(*) AS c, count(DISTINCT window_start) AS d FROM {HOP} GROUP BY w",
        f"{TIME}, c, d",
        "SELECT ms // 2000 * 2000, count(*), count(DISTINCT began) FROM hopped GROUP BY 1",
    ),
    (
        f"SELECT window_end, {PAIR} AS w, count(*) AS c FROM {HOP} GROUP BY ALL",
        f"{TIME}, epoch_ms(w), c",
        "SELECT began + 2000, ms // 2000 * 2000, count(*) FROM hopped GROUP BY ALL",
    ),
    (
        f"SELECT t.window_start, k.label, x FROM {HOP} {LOOKUP} QUALIFY {rank('t.window_end')} = 1",
        "epoch_ms(window_start), label, x",
        f"SELECT began, upper(s), x FROM hopped WHERE s < 'c' QUALIFY {rank('began')} = 1",
    ),
    (
        "SELECT window_start, s FROM sums QUALIFY rank() OVER (PARTITION BY window_end ORDER BY x DESC) = 1",
        f"{TIME}, epoch_ms(window_start), s",
        "SELECT w + 2000, w, arg_max(s, x) FROM (SELECT began AS w, s, sum(x) x FROM hopped GROUP BY ALL) GROUP BY w",
    ),
    (
        "SELECT * FROM sums QUALIFY row_number() OVER (PARTITION BY window_start) = 1",
        "epoch_ms(window_start), s",
        "SELECT began, min(s) FROM hopped GROUP BY began",
    ),
    (
        f"SELECT t.window_end, s, count(*) AS c FROM {HOP} {LOOKUP} GROUP BY ALL",
        "epoch_ms(window_end), s, c",
        "SELECT began + 3000, s, count(*) FROM hopped WHERE s < 'c' GROUP BY ALL",
    ),
    (
        f"SELECT t.*, k.label FROM {HOP} LEFT {LOOKUP}",
        f"{TIME}, epoch_ms(window_start), x, label",
        "SELECT ms, began, x, nullif(upper(s), 'C') FROM hopped",
    ),
]


async def prepare(one):
    await one.create_source("k", {"s": "string", "label": "string", "window_start": "timestamp(us)"})
    await one.write((0, {"s": "a", "label": "A"}), (0, {"s": "b", "label": "B"}), topic="k")
    await one.define(HOP_SUMS, "sums")
    return await write_events(one)


async def test_a_query_whose_steps_would_not_add_up_is_rejected(tmp_path):
    async with view_node(tmp_path) as one:
        await prepare(one)
        for query, reason in REJECTED.items():
            with pytest.raises(InvalidQueryError, match=reason):
                await one.define(query)


async def test_the_steps_of_an_accepted_query_add_up_to_its_whole_result(tmp_path):
    async with view_node(tmp_path) as one:
        events = await prepare(one)
        names = [f"v{at}" for at in range(len(ACCEPTED))]
        for name, (query, _, _) in zip(names, ACCEPTED, strict=True):
            await one.define(query, name)
        for end_ms in (3_000, END_MS):
            await one.close_before(end_ms)
            for name in ("sums", *names):
                await one.catch_up(name)
        for name, (query, columns, reference) in zip(names, ACCEPTED, strict=True):
            assert await read(one, columns, name) == ask_duckdb(events, reference), query
        counts = await one.query("SELECT unmatched_count FROM information_schema.materialized_views")
        assert [count for (count,) in counts if count] == [events["s"].to_pylist().count("c")] * 2


@pytest.mark.evidence
async def test_local_days_and_months_are_partitions_and_the_zone_does_not_move_tumble_or_hop(tmp_path):
    day_ms = 86_400_000
    local = "epoch_ms(timezone('Europe/Berlin', date_trunc('{}', timezone('Europe/Berlin', to_timestamp(ms / 1000)))))"
    hopped = "ms // 86400000 * 86400000 + 86400000 * unnest([0, 1])"
    forms = [  # the dialect, the table, the partition, and the reference for the time of the rows
        ("postgresql", "t", "_ts::date", local.format("day")),
        ("duckdb", "t", "date_trunc('month', _ts)", local.format("month")),
        ("postgresql", "tumble(t, _ts, INTERVAL '1 day')", "window_end", "ms // 86400000 * 86400000"),
        ("postgresql", "hop(t, _ts, INTERVAL '1 day', INTERVAL '2 days')", "window_start", hopped),
    ]
    async with view_node(tmp_path) as one:
        # Clocks go back on October 29, which is day -16.
        events = await write_events(one, range(-17 * day_ms - 1_800_000, -12 * day_ms, 3_600_000), count=200)
        for at, (dialect, table, partition, _) in enumerate(forms):
            session = PostgresDialect("", {DIALECT: dialect, "TimeZone": "Europe/Berlin"})
            query = f"SELECT x, count(*) OVER (PARTITION BY {partition} ORDER BY _ts) AS c FROM {table}"
            await define_in(one, session, query, f"v{at}")
        await one.close_before(-13 * day_ms)
        for at, (*_, time) in enumerate(forms):
            await one.catch_up(f"v{at}")
            reference = f"SELECT w, x, count(*) OVER (PARTITION BY w ORDER BY ms) FROM (SELECT *, {time} AS w FROM e)"
            assert await read(one, f"{TIME}, x, c", f"v{at}.__current") == ask_duckdb(events, reference), time
