"""A column that is named like a function without parentheses binds as any other column does."""

import pytest

from store.errors import InvalidQueryError
from store.model.schema import Schema
from tests.gateway.sql.fields.test_resolver import open_topics
from tests.gateway.sql.postgres.test_dialect import ALICE, read_column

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
