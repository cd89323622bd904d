"""A change names the materialized views that it blocks, and CREATE names a lookup table without keys."""

import pytest

from query.materialized.definition.dependents import describe_blocked
from query.materialized.errors import BlockedError
from sharding.access.interfaces import Operation
from sharding.errors import ForbiddenError
from store.errors import InvalidQueryError
from store.model.events import Record
from tests.query.materialized.definition.test_replacements import advance
from tests.query.materialized.steps.test_lookups import NAMES, ZONES
from tests.query.materialized.test_service import ADMIN, ANN
from tests.sharding.access.samples import acl
from tests.support.partitions import append_with_retry
from tests.support.view_node import START_MS, SUMS, view_node

pytestmark = pytest.mark.virtual_time


async def test_blocked_views_are_named_with_remedies_that_work(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(SUMS)
        await one.define("SELECT _ts, x FROM t", "other")
        await one.define(copy := "SELECT _ts, n FROM v", "w")
        before = one.node.topics.get("t")
        await one.node.topic_admin.set_topic_configs("t", {"schema": '{"n": "string", "x": "double"}'})
        [message] = describe_blocked(one.node, before, after := one.node.topics.get("t"), None)
        assert "'v'" in message
        assert not [*describe_blocked(one.node, after, before, None)]
        await one.node.topic_admin.set_topic_configs("t", {"schema": '{"n": "double", "x": "double"}'})
        # The view follows a wider type by itself.
        assert not [*describe_blocked(one.node, before, one.node.topics.get("t"), None)]
        await one.define(SUMS)
        await advance(one, 0, 1.5, "vw")
        await one.node.topic_admin.delete_topic("v")
        with pytest.raises(BlockedError, match="Create it again"):
            await one.catch_up("w")
        await one.define(SUMS)
        await one.define(copy, "w")
        await advance(one, 1_000, 2, "vw")
        assert await one.rows("n", "w") == [(0, 1.5), (1_000, 2)]


async def test_create_names_a_lookup_table_without_keys(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("z", ZONES)
        records = [Record(0, START_MS, None, b'{"id": 1, "name": "a"}')]
        await append_with_retry(lambda: one.node.partitions.get(one.node.topics.get("z"), 0), records, one.node.now_ms)
        assert [each.topic for each in await one.define(NAMES) if "no key" in each.message] == ["z"]
        with pytest.raises(InvalidQueryError, match=r"z\.__latest"):
            await one.define(NAMES.replace(".__latest", ""))


async def test_another_table_alias_frees_the_name_of_a_field(tmp_path):
    async with view_node(tmp_path) as one:
        await one.write((0, {"n": 1, "a": 2}))
        await one.define("SELECT _ts, a.n FROM t a")
        with pytest.raises(InvalidQueryError, match="aliases for its tables"):
            await one.define(query := "SELECT _ts, a FROM t", "w")
        await one.define("SELECT _ts, b.n FROM t b")
        await one.define(query, "w")


async def test_cascade_drops_all_readers_or_none(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define("SELECT _ts, _key, n AS id FROM t")
        await one.define('SELECT t._ts, id FROM t JOIN "v.__latest" USING (_key)', "joined")
        await one.define("SELECT _ts, id FROM joined", "hidden")
        await one.define(SUMS, "unrelated")
        await one.node.access.add_acls([ADMIN, *(acl("User:ann", Operation.DELETE, name) for name in ("v", "joined"))])
        for suffix, error in (("", InvalidQueryError), ("RESTRICT", InvalidQueryError), ("CASCADE", ForbiddenError)):
            with pytest.raises(error) as caught:
                await one.execute(f"DROP MATERIALIZED VIEW v {suffix}", ANN)
            assert "hidden" not in str(caught.value)
        assert len(one.node.materialized.list_definitions()) == 4
        await one.node.access.add_acls([acl("User:ann", Operation.DELETE, "hidden")])
        await one.execute("DROP MATERIALIZED VIEW v CASCADE", ANN)
        assert [*one.node.materialized.list_definitions()] == ["unrelated"]
