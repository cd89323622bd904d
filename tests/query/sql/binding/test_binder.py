"""Which column, alias, field or function a name means."""

from unittest.mock import patch

import pytest

from query.sql.sources.fields import hidden_names
from store.errors import InvalidQueryError
from store.model.schema import Schema
from tests.query.sql.binding.postgres.test_dialect import ALICE, read_column
from tests.query.sql.sources.fields.test_resolver import limit_searches, open_topics
from tests.support.connect_records import envelope

NAMES = ("user", "current_user", "localtime")
FINDS_ANN = (
    "SELECT user FROM {} WHERE EXISTS(FROM ban WHERE uid = user)",
    'SELECT user FROM {} WHERE EXISTS(FROM ban WHERE uid = current_user AND uid = "localtime")',
    "SELECT user FROM {} WHERE user = 'ann' AND (SELECT typeof(localtime)) = 'TIME'",
    "SELECT user FROM {} t WHERE EXISTS(FROM ban t WHERE uid = USER.lower())",
    "SELECT min((SELECT (SELECT user))) FROM (FROM {})",
    "SELECT min(v) FROM {}, unnest([user]) u(v), (SELECT user AS w) WHERE v = w",
    "SELECT lower(user) AS user FROM {} GROUP BY 1 HAVING user = 'ann'",
    "SELECT user AS user FROM {} GROUP BY ALL HAVING user[2:] = 'nn'",
    "SELECT user AS user FROM {} QUALIFY rank() OVER (ORDER BY user) = 1",
    "SELECT _value->>'user' AS user FROM {} GROUP BY ALL HAVING user IN (SELECT uid FROM ban)",
)
ERRORS = {
    "SELECT (SELECT user) FROM plain FULL JOIN plain b USING (user)": "Qualify",
    "SELECT (SELECT user) FROM declared, declared b": "Qualify",
    "SELECT uid AS user, (SELECT user) FROM ban": "Rename",
    "SELECT uid AS user FROM ban QUALIFY count(*) OVER (PARTITION BY user) = 1": "Rename",
}


async def test_a_function_without_parentheses_hides_no_column(tmp_path):
    values = [dict.fromkeys(NAMES, one) for one in ("ann", "bob")]
    async with open_topics(tmp_path) as topics:
        await topics.produce("ban", [{"uid": "ann"}])
        await topics.produce("plain", values)
        await topics.produce("declared", values, schema=Schema.of(dict.fromkeys(NAMES, "string")))
        for dialect in (None, ALICE):
            for text in [one.format(topic) for one in FINDS_ANN for topic in ("plain", "declared")]:
                assert await read_column(topics.sql, text, dialect) == ["ann"], text
        for text, fact in ERRORS.items():
            with pytest.raises(InvalidQueryError, match=fact):
                await topics.rows(text)
        text = "SELECT user, (SELECT user FROM ban LIMIT 1) FROM plain ORDER BY 1"
        assert await topics.rows(text) == [("ann", "ann"), ("bob", "bob")]
        for text in (
            "SELECT (SELECT current_user) FROM ban",
            "SELECT (SELECT user FROM pg_namespace LIMIT 1) FROM pg_class LIMIT 1",
            "SELECT current_user AS user, (SELECT user)",
        ):
            assert await read_column(topics.sql, text) == ["alice"], text


async def test_a_field_of_the_inner_topic_wins_over_an_outer_column(tmp_path, monkeypatch):
    limit_searches(monkeypatch)
    async with open_topics(tmp_path) as topics:
        schema = Schema.of({"id": "long", "n": "long"})
        await topics.produce("orders", [{"id": n, "n": n} for n in range(10)], schema=schema)
        await topics.produce("refunds", [{"id": 3} if at == 22 else {} for at in range(40)])
        for rest, count in {
            "orders o WHERE NOT EXISTS (SELECT 1 FROM refunds WHERE id = o.id)": 9,
            "orders o WHERE EXISTS (WITH r AS (FROM refunds) FROM r WHERE id = n)": 1,
            "(SELECT n AS id FROM orders) o, LATERAL (FROM refunds WHERE id = o.id)": 1,
            "orders WHERE EXISTS (FROM refunds WHERE id = n AND _ts < '2023-11-14 22:13:20.015')": 0,
        }.items():
            text = f"SELECT count(*) FROM {rest}"
            assert (await topics.rows(text), await topics.warnings(text)) == ([(count,)], []), text


async def test_an_alias_or_a_joined_attribute_that_hides_a_field_keeps_its_meaning_and_warns(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"city": "Oslo", "region": "EU"}], schema=Schema.of({"city": "string"}))
        await topics.produce("u", [{"city": "Lima"}])
        for text, value, remedy in 2 * [
            ("SELECT city AS region FROM t WHERE region = 'Oslo'", "Oslo", '"t".region'),
            ("SELECT city AS region FROM t GROUP BY region, city", "Oslo", '"t".region'),
            ("SELECT city AS region FROM t GROUP BY region", "Oslo", None),
            ("SELECT _value->>'city' AS region FROM t GROUP BY region", "Oslo", None),
            ("SELECT city FROM t, u AS b", "Oslo", '"b".city'),
            ("SELECT city AS region FROM t WHERE \"t\".region = 'EU'", "Oslo", None),
            ('SELECT "b".city FROM t, u AS b', "Lima", None),
            ("SELECT t.city FROM t, u", "Oslo", None),
            ("SELECT city AS place FROM t GROUP BY place", "Oslo", None),
            ("SELECT city AS region FROM t GROUP BY 1 HAVING region > '' ORDER BY region", "Oslo", None),
        ]:
            assert await topics.rows(text) == [(value,)], text
            assert [remedy in one.message for one in await topics.warnings(text)] == [True] * bool(remedy), text


async def test_only_the_records_of_its_own_time_range_make_an_alias_ambiguous(tmp_path):
    text = "SELECT n AS region FROM t WHERE region > 0 AND _ts {} '2023-11-14 22:13:20.001'"
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"n": 1}, {"n": 2, "region": 3}], schema=Schema.of({"n": "long"}))
        for operator, codes in 2 * [(">=", ["hidden_field"]), ("<", [])]:
            assert [warning.code for warning in await topics.warnings(text.format(operator))] == codes


async def test_a_name_never_reads_the_field_in_another_case_if_the_topic_has_both(tmp_path, monkeypatch):
    values = [{"p": 1, "a": {"b": 1}} if at == 22 else {"P": 2, "a": {"B": 2}, "Q": 3} for at in range(40)]
    early = "WHERE _offset < 5 AND _ts < '2023-11-14 22:13:20.050'"
    limit_searches(monkeypatch)
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", values)
        await topics.produce("declared", values, schema=Schema.of({"P": "long", "Q": "long"}))
        assert await topics.rows(f"SELECT max(P), max(q) FROM declared {early}") == [(2, 3)]
        with patch.object(hidden_names, "find_any_path", side_effect=OSError("unreadable")):
            *others, warning = await topics.warnings(f"SELECT max(p) FROM declared {early}")
            assert (warning.problem, warning.affects_result, '"P"' in warning.message) == ("unchecked", True, True)
            assert await topics.warnings(f'SELECT max("P") FROM declared {early}') == others
        with pytest.raises(InvalidQueryError, match="attribute P") as raised:
            await topics.rows(f"SELECT max(p) FROM declared {early}")
        await topics.run_command(str(raised.value).rpartition(": ")[2].replace("NAME=TYPE", "small=long"))
        assert await topics.rows("SELECT max(small) FROM declared") == [(1,)]
        await topics.produce("declared", [{"q": 4}, {"Q": 3}])
        with pytest.raises(InvalidQueryError, match="attribute Q"):
            await topics.rows("SELECT max(q) FROM declared")
        await topics.produce(
            "wrapped", [envelope(p=({"type": "int64"}, 1))], schema=Schema.of({"P": "long from payload.p"})
        )
        assert await topics.rows("SELECT max(p) FROM wrapped") == [(1,)]
        text = "SELECT max(p), max(a.b), max(q) FROM t"
        assert await topics.rows(text) == [(1, 1, 3)]
        assert await topics.rows(f"{text} WHERE _ts < '2023-11-14 22:13:20.010'") == [(None, None, 3)]
        assert await topics.rows("SELECT max(p), max(P) FROM t") == [(1, 2)]


async def test_the_name_of_a_member_may_contain_a_dot(tmp_path):
    text = 'SELECT a."b.c", t.a.b.c, a."d.e", "f.g".h, (SELECT a."b.c" FROM (SELECT a."b.c" FROM t)) FROM t'
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"a": {"b.c": 1, "b": {"c": 2}, "d": {"e": 3}}, "f.g": {"h": 4}}])
        assert await topics.rows(text) == [(1, 2, 3, 4, 1)]
        with pytest.raises(InvalidQueryError, match=r'Similar fields: "f\.g"\.h'):
            await topics.rows("SELECT f.g.h FROM t")
        await topics.run_command((await topics.sql.plan(text, (), None)).undeclared[0].command)
        assert await topics.rows(text) == [(1, 2, 3, 4, 1)]
        assert not (await topics.sql.plan(text, (), None)).undeclared


async def test_a_name_that_only_old_records_have_never_reads_another_case(tmp_path, monkeypatch):
    values = [{"p": 1} if at == 22 else {"P": 2, "Q": 3} for at in range(80)]
    limit_searches(monkeypatch, SEARCHED=5, VERIFIED=5)
    monkeypatch.setattr(hidden_names, "SEARCHED", hidden_names.SEARCHED._replace(event_count=5))
    async with open_topics(tmp_path) as topics:
        await topics.produce("declared", values, schema=Schema.of({"P": "long", "Q": "long"}))
        await topics.produce("t", values)
        for condition in ("_ts > '2023-11-14 22:13:20.030'", "_ts < '2023-11-14 22:13:20.010'"):
            assert await topics.rows(f"SELECT max(p) FROM declared WHERE {condition}") == [(2,)]
        for condition in ("true", "_ts < '2023-11-14 22:13:20.030'"):
            with pytest.raises(InvalidQueryError, match="attribute P"):
                await topics.rows(f"SELECT max(p) FROM declared WHERE {condition}")
        assert await topics.rows("SELECT max(q) FROM declared") == [(3,)]
        with patch.object(hidden_names, "find_any_path", side_effect=AssertionError):
            assert await topics.rows("SELECT max(q) FROM declared") == [(3,)]
        for _ in range(2):
            assert await topics.rows("SELECT max(p) FROM t WHERE _offset > 70") == [(None,)]
            assert await topics.rows("SELECT p FROM t ORDER BY _ts DESC LIMIT 1") == [(None,)]
            assert await topics.rows("SELECT max(p), max(q) FROM t") == [(1, 3)]
            assert await topics.rows("SELECT q FROM t ORDER BY _ts LIMIT 1") == [(3,)]
            assert await topics.rows("SELECT median(q) FROM t WHERE q > 1") == [(3,)]
