"""CREATE MATERIALIZED VIEW waits for the erasure of a plain topic that it has to make a stream."""

import asyncio

import pytest

from query.materialized import service
from sharding.api.topics import NewTopic
from sharding.errors import OpenErasureError
from tests.support.services import paused_service
from tests.support.view_node import view_node

pytestmark = pytest.mark.virtual_time

QUERY = "SELECT _ts, n FROM plain"


async def start_erasure(one):
    await one.node.topic_admin.create_topic(NewTopic(name="plain"))
    await one.write((100, {"s": "ada", "n": 1}), (200, {"s": "bob", "n": 2}), topic="plain")
    await one.node.erasures.erase("plain", b"ada")


async def test_the_statement_succeeds_once_the_erasure_has_ended(tmp_path):
    async with view_node(tmp_path) as one:
        async with paused_service("erase"):
            await start_erasure(one)
            statement = asyncio.ensure_future(one.define(QUERY))
            await asyncio.wait([statement], timeout=3 * service.INDEXING_PAUSE_S)
            assert not statement.done()
        await one.wait(statement)
        await one.close_before(1_000, "plain")
        await one.catch_up()
        assert await one.rows() == [(200, 2)]


async def test_the_statement_fails_with_the_reason_at_its_deadline(tmp_path, monkeypatch):
    monkeypatch.setattr(service, "INDEXING_WAIT_S", 1.0)
    async with view_node(tmp_path) as one, paused_service("erase"):
        await start_erasure(one)
        with pytest.raises(OpenErasureError, match="'plain'"):
            await one.define(QUERY)
        assert one.node.topics.find("v") is None
        assert one.node.topics.get("plain").schema is None
