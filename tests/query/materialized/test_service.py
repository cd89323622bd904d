"""CREATE and DROP MATERIALIZED VIEW: what they reject, whom they allow, and what the listing shows."""

import json

import duckdb
import pytest

from query.materialized.definition.rejections import UNSTABLE_FUNCTIONS
from query.materialized.steps import runner
from query.sql.binding.statement import FORBIDDEN_FUNCTIONS
from sharding.access.interfaces import CLUSTER_NAME, AclFilter, Operation, Principal, Requester, ResourceType
from sharding.api.topics import NewTopic
from sharding.errors import (
    ForbiddenError,
    InvalidConfigError,
    InvalidRequestError,
    InvalidTopicError,
    TopicExistsError,
    UnknownTopicError,
)
from sharding.topics import materialized_rules
from store.errors import InvalidQueryError
from tests.query.materialized.steps.test_step import RISES, ROWS
from tests.sharding.access.samples import acl
from tests.support.view_node import START_MS, SUMS, view_node

pytestmark = pytest.mark.virtual_time


ANN, BOB = (Requester(Principal(name), "127.0.0.1") for name in ("ann", "bob"))
ADMIN = acl("User:ANONYMOUS", Operation.ALTER, CLUSTER_NAME, kind=ResourceType.CLUSTER)
LISTING = "SELECT name, state, error, definition FROM information_schema.materialized_views"
REJECTED = {
    "SELECT a._ts, a.n FROM t a JOIN t b USING (s)": "join.*cep",
    "SELECT a._ts, a.n FROM t a ASOF JOIN t b USING (_ts)": "join.*cep",
    "SELECT _ts, n FROM t UNION ALL SELECT _ts, n FROM t": "UNION.*cep.merge",
    "SELECT _ts, n FROM (FROM t)": "subquery",
    "SELECT _ts, n FROM t WHERE n > (SELECT avg(n) FROM t)": "subquery",
    "WITH a AS (FROM t) SELECT _ts, n FROM a": "WITH",
    "SELECT _ts, lag(n) OVER () AS m FROM t": "OVER.*cep",
    "SELECT _ts, n FROM t ORDER BY n": "ORDER BY",
    "SELECT _ts, n FROM t LIMIT 1": "LIMIT",
    "SELECT _ts, n FROM t USING SAMPLE 1": "sampling",
    "SELECT _ts, n FROM t WHERE n > ?": "parameters",
    "SELECT _ts, n FROM t WHERE _ts > now()": "now",
    "SELECT _ts, current_timestamp AS m FROM t": "current_timestamp",
    "SELECT _ts, age(_ts)::VARCHAR AS m FROM t": "age",
    'SELECT _ts, main."random"() AS m FROM t': "random",
    "SELECT _ts, to_json(t) AS m FROM t": "whole row",
    "SELECT COLUMNS('_ts|n') FROM t": "COLUMNS",
    "SELECT _ts, unnest({'a': 1, 'b': 2}) AS m FROM t": "one column",
    "SELECT n FROM t": "must select _ts",
    "SELECT _ts, n + 1 FROM t": "Column 2",
    "SELECT _ts, n, x AS N FROM t": "two columns",
    "SELECT _ts, _offset FROM t": "reserved",
    "SELECT _ts, _key FROM t": "other than",
    "SELECT _ts, n AS _key, s FROM t": "VARCHAR",
    "SELECT _ts, [n] AS m FROM t": "'m'.*Cast",
    "SELECT _ts + INTERVAL 1 hour AS _ts, n FROM t": "reserved",
    "SELECT DISTINCT ON (s) _ts, s FROM t": "DISTINCT",
    "SELECT DISTINCT ON (1, 3) * FROM t": "positions",
    "SELECT DISTINCT _ts, s FROM t": "DISTINCT",
    "SELECT s, count(*) AS n FROM t GROUP BY s": "time_bucket",
    "SELECT count(*) AS n FROM t": "time_bucket",
    "SELECT hour(_ts) AS h, count(*) AS n FROM t GROUP BY h": "time_bucket",
    SUMS.replace("began", "x"): "GROUP BY ALL",
    SUMS.replace("began", "_ts"): "reserved",
    SUMS.replace("BY began", "BY ROLLUP (began)"): "ROLLUP",
    SUMS.replace("_ts)", "_ts AT TIME ZONE 'Europe/London')"): "instant",
    SUMS.replace("_ts)", "_ts - INTERVAL 1 hour)"): "instant",
    SUMS.replace("1 second", "7 microseconds"): "whole milliseconds",
    SUMS.replace("1 second", "2 days"): "86400000",
    "SELECT _ts, absent FROM t": "timesplit topics alter t --attribute NAME=TYPE",
    "SELECT _ts, n FROM plain": "timesplit topics alter plain",
    'SELECT _ts, 1 AS n FROM "t.__time"': "source",
    'SELECT _ts, n FROM "t.__latest"': "__latest",
    "SELECT 1 AS n": "FROM topic",
    "FROM information_schema.tables": "source",
    "EXPLAIN FROM t": "FROM topic",
    "FROM t; FROM t": "2 statements",
    "SELECT _ts, 'timesplit_step_range' AS m FROM t": "timesplit_step_",
    RISES.replace("b{2}", "b+"): "varying.*cep",
    RISES.replace("b{2}", "(b | b b)"): "varying",
    RISES.replace("TO NEXT ROW", "PAST LAST ROW"): "PAST LAST ROW",
    RISES.replace("WITHIN INTERVAL 1 second", ""): "WITHIN",
    RISES.replace("PREV(n)", "PREV(n, 2)"): "PREV",
    RISES.replace("PREV(n)", "PREV(a.n)"): "PREV",
    RISES.replace("PREV(n)", "1 AND _ts < now()"): "now",
    RISES.replace("PREV(n)", "absent"): "topics alter",
    RISES.replace("LAST(_ts)", "a._ts"): "last row",
    RISES.replace("FROM t", "FROM nothing"): "no table",
}


async def wait_for_error(one, text):
    def is_reached():
        error = one.node.materialized.list_led()["v"].error
        return text in error if text else not error

    await one.time.until(is_reached)


async def test_other_queries_are_rejected_with_their_reason_and_create_nothing(tmp_path):
    async with view_node(tmp_path) as one:
        await one.node.topic_admin.create_topic(NewTopic(name="plain"))
        await one.node.topic_admin.set_topic_configs("t", {"history.retention.ms": "86400000"})
        await one.write((0, {"extra": 1}))
        for query, reason in REJECTED.items():
            with pytest.raises(InvalidQueryError, match=f"(?i){reason}"):
                await one.define(query)
        assert one.node.topics.find("v") is None


ZONED_FUNCTIONS = {
    "+", "-", "age", "century", "date_diff", "date_part", "date_sub", "date_trunc", "datediff", "datepart", "datesub",
    "datetrunc", "day", "dayname", "dayofmonth", "dayofweek", "dayofyear", "decade", "era", "generate_series", "hour",
    "isodow", "isoyear", "julian", "last_day", "make_timestamptz", "microsecond", "millennium", "millisecond", "minute",
    "month", "monthname", "quarter", "range", "second", "strftime", "time_bucket", "timezone", "timezone_hour",
    "timezone_minute", "week", "weekday", "weekofyear", "year", "yearweek",
}  # fmt: skip
"""DuckDB calls these unstable because they read the session's time zone, which is fixed for a view."""


def test_every_unstable_function_of_duckdb_is_listed():
    condition = r"stability <> 'CONSISTENT' OR regexp_matches(macro_definition, 'current_|now\(|random\(')"
    with duckdb.connect() as connection:
        names = connection.execute(f"SELECT function_name FROM duckdb_functions() WHERE {condition}").fetchall()
    assert {name for (name,) in names} - UNSTABLE_FUNCTIONS - FORBIDDEN_FUNCTIONS == {"error", *ZONED_FUNCTIONS}


async def test_statements_never_touch_an_ordinary_topic_or_change_the_shape_of_rows(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(SUMS, "main.v")
        for text, error in {
            f"CREATE MATERIALIZED VIEW v AS {SUMS}": TopicExistsError,
            f"CREATE OR REPLACE MATERIALIZED VIEW t AS {SUMS}": TopicExistsError,
            f"CREATE MATERIALIZED VIEW IF NOT EXISTS t AS {SUMS}": TopicExistsError,
            "DROP MATERIALIZED VIEW IF EXISTS t": InvalidQueryError,
            "DROP MATERIALIZED VIEW w": UnknownTopicError,
            f"CREATE MATERIALIZED VIEW w WITH (delay.ms = -1) AS {SUMS}": InvalidConfigError,
            f"CREATE MATERIALIZED VIEW w WITH (retention = 1) AS {SUMS}": InvalidConfigError,
            f"CREATE MATERIALIZED VIEW w WITH (lateness.ms = 1) AS {SUMS}": InvalidConfigError,
        }.items():
            with pytest.raises(error):
                await one.execute(text)
        for query in (ROWS, SUMS.replace("1 second", "1 hour"), SUMS.replace("sum(n)", "max(s)")):
            with pytest.raises(InvalidQueryError, match=r"cannot (change|drop)"):
                await one.define(query)
        await one.define(SUMS, "v WITH (delay.ms = 7)")
        with pytest.raises(InvalidConfigError, match=r"history\.retention\.ms=5"):
            await one.execute(f"CREATE OR REPLACE MATERIALIZED VIEW V WITH ('retention.ms' = '5') AS {SUMS};")
        limits = "'retention.ms' = '5', 'history.retention.ms' = '5'"
        await one.execute(f"CREATE OR REPLACE MATERIALIZED VIEW V WITH ({limits}) AS {SUMS};")
        assert one.node.topics.get("v").configs["retention.ms"] == "5"
        assert one.make_context().definition.delay_ms == 7
        for _ in range(2):
            await one.execute("DROP MATERIALIZED VIEW IF EXISTS v")
        assert [topic.name for topic in one.node.topics.all()] == ["t"]


async def test_chains_are_aligned_short_and_without_cycles(tmp_path, monkeypatch):
    monkeypatch.setattr(materialized_rules, "CHAIN_LENGTH_MAX", 2)
    monkeypatch.setattr(materialized_rules, "VIEWS_MAX", 3)
    async with view_node(tmp_path) as one:
        await one.define(SUMS)
        chained = SUMS.replace("began", "w").replace("FROM t", "FROM v")
        with pytest.raises(InvalidQueryError, match="whole windows"):
            await one.define(chained.replace("1 second", "1500 milliseconds"), "w")
        await one.define(chained, "w")
        for name, reason in (("v", "own rows"), ("third", "most 2")):
            with pytest.raises(InvalidRequestError, match=reason):
                await one.define(SUMS.replace("FROM t", "FROM w"), name)
        await one.define(SUMS, "third")
        with pytest.raises(InvalidRequestError, match="most 3"):
            await one.define(SUMS, "fourth")


async def test_only_its_query_decides_the_rows_of_a_materialized_view(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define("FROM t")
        admin, stream = one.node.topic_admin, one.node.streams.get("v")
        assert one.make_context().definition.query.columns == ("_ts", "_key", "s", "n", "x")
        for change in (admin.create_partitions("v", 2), stream.tick(START_MS), stream.seal(at_least_ms=START_MS)):
            with pytest.raises(InvalidTopicError, match="materialized view"):
                await change
        for name, text in (("schema", '{"a": "long"}'), ("event.time.path", "n"), ("cleanup.policy", "compact")):
            with pytest.raises(InvalidConfigError):
                await admin.set_topic_configs("v", {name: text})


async def test_each_statement_needs_all_of_its_acls(tmp_path):
    async with view_node(tmp_path) as one:
        read, write = (Operation.READ, "t"), (Operation.WRITE, "v")
        for text, needs in {
            f"CREATE MATERIALIZED VIEW v AS {SUMS}": [read, write, (Operation.CREATE, "v")],
            f"CREATE MATERIALIZED VIEW p AS {RISES}": [read, (Operation.ALL, "p")],
            f"CREATE OR REPLACE MATERIALIZED VIEW v WITH (history.retention.ms = 5) AS {SUMS}": [
                *(read, write, (Operation.ALTER, "v"), (Operation.ALTER_CONFIGS, "v"))
            ],
            "DROP MATERIALIZED VIEW v": [(Operation.DELETE, "v")],
        }.items():
            for lacking in needs:
                await one.node.access.remove_acls([AclFilter(principal="User:ann")])
                await one.node.access.add_acls([ADMIN, *(acl("User:ann", *need) for need in needs if need != lacking)])
                with pytest.raises(ForbiddenError):
                    await one.execute(text, ANN)
            await one.node.access.add_acls([acl("User:ann", *needs[-1])])
            await one.execute(text, ANN)


async def test_the_first_acl_blocks_and_errors_are_shown_only_to_readers_of_the_source(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(runner, "POLL_S", 0.05)
    query = "SELECT _ts, s::INTEGER AS n FROM t"
    async with view_node(tmp_path) as one:
        await one.define(query, requester=None)
        grants = [acl("User:ann", Operation.ALL, name) for name in "tv"]
        await one.node.access.add_acls([ADMIN, *grants, acl("User:bob", Operation.READ, "v")])
        await one.write((0, {"s": "1"}), (1, {"s": "secret"}))
        await one.close_before(1)
        one.views.scheduler.start()
        await wait_for_error(one, "User:ANONYMOUS lacks Read")
        await one.time.until(lambda: one.node.materialized.list_led()["v"].position.is_blocked)
        assert await one.list_problems() == [("blocked", 1)]
        assert await one.rows() == []
        await one.define(query, requester=ANN)
        await one.time.until(lambda: one.node.materialized.list_led()["v"].position.has_started)
        await one.node.access.remove_acls([AclFilter(principal="User:ann", name="v")])
        await wait_for_error(one, "User:ann lacks Write")
        await one.node.access.add_acls(grants)
        await wait_for_error(one, "")
        assert await one.list_problems() == []
        await one.close_before(5)
        await wait_for_error(one, "secret")
        [(name, state, error, definition)] = await one.query(LISTING, ANN)
        assert (name, state, "secret" in error, definition) == ("v", "blocked", True, query)
        assert await one.query("SELECT lag_ms FROM information_schema.materialized_views") == [(3,)]
        assert await one.query(LISTING, BOB) == [("v", "blocked", None, None)]
        assert await one.query(LISTING, Requester(Principal("eve"), "")) == []
        assert await one.query("SELECT n FROM v", BOB) == [(1,)]
        assert "secret" not in caplog.text
        assert b"secret" not in b"".join(shard.state.snapshot() for shard in one.node.shards.values())


async def test_rows_whose_keys_a_dropped_source_had_changed_are_not_covered_by_an_erasure(tmp_path):
    async with view_node(tmp_path) as one:
        for key in ("upper(s) AS _key", "_key"):
            if one.node.topics.find("middle") is not None:
                await one.node.topic_admin.delete_topic("middle")
            await one.define(f"SELECT _ts, {key}, n FROM t", "middle")
            await one.define("FROM middle")
        erasure = await one.wait(one.node.erasures.erase("t", b"a"))
        assert {view.name: view.is_covered for view in erasure.dependents} == {"middle": True, "v": False}


async def test_a_blocked_source_blocks_its_chain(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "POLL_S", 0.05)
    async with view_node(tmp_path) as one:
        await one.define(ROWS, "middle")
        await one.define("FROM middle")
        await one.node.topic_admin.delete_topic("t")
        one.views.scheduler.start()
        await wait_for_error(one, "'middle' is a blocked")
        await one.create_source()
        await one.define(ROWS, "middle")
        await wait_for_error(one, "")


async def test_json_attributes_stay_json_and_cannot_be_indexed_as_text(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("j", {"m": "json"})
        await one.write((0, {"m": {"a": [1]}}), (1, {"m": "é"}), (2, {}), topic="j")
        await one.close_before(3, "j")
        with pytest.raises(InvalidQueryError, match="character"):
            await one.define("SELECT _ts, m[1] AS head FROM j")
        await one.define("FROM j")
        await one.catch_up()
        assert [json.loads(value)["m"] for _, value in await one.rows("_value")] == [{"a": [1]}, "é", None]
        assert await one.rows("m") == await one.rows("m", "j")
