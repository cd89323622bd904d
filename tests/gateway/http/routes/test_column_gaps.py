"""Strict mode over HTTP rejects a result that depends on a materialized view's column before it was added."""

import pytest

from tests.gateway.http.routes.test_sql_materialized import serve
from tests.query.materialized.definition.test_column_gaps import add_columns
from tests.support.view_node import START_MS

pytestmark = pytest.mark.virtual_time

ADDED = "2023-11-14T00:00:01Z"


async def test_strict_mode_needs_a_time_bound_to_filter_or_group_by_an_added_column(tmp_path):
    async with serve(tmp_path) as (one, client, _):

        async def get(route, parameters):
            return await client.get(f"/api/v1/topics/v/{route}", params={"strict": "true", **parameters})

        await add_columns(one)
        for route, parameters in (
            ("events", {"where": "s = 'a'"}),
            ("aggregate", {"by": "s"}),
            ("latest", {"by": "s"}),
        ):
            rejected = await get(route, parameters)
            assert "from=2023-11-14T00:00:01Z" in rejected.json()["detail"]
            assert (await get(route, {**parameters, "from": "2023-11-14T00:00:01Z"})).status_code == 200
        assert (await get("events", {})).status_code == 200


async def test_a_followed_query_is_warned_too(tmp_path):
    async with serve(tmp_path) as (one, client, _):
        await add_columns(one)
        for route, query in (
            ("events", {"where": "s = 'a'"}),
            ("aggregate", {"by": "s", "every": "1s"}),
            ("aggregate", {"by": "s", "emit": "changes"}),
        ):
            path, parameters = f"/api/v1/topics/v/{route}", {"follow": "true", **query}
            # HEAD runs the first page of the endless response.
            warned = await client.head(path, params=parameters)
            assert warned.status_code == 200
            assert any("warning" in name for name in warned.headers)
            strict = {"strict": "true", **parameters}
            assert (await client.head(path, params=strict)).is_error
            assert f"from={ADDED}" in (await client.get(path, params=strict)).json()["detail"]
            assert (await client.head(path, params={**strict, "from": ADDED})).status_code == 200
            if "every" in parameters:
                assert (await client.head(path, params={**strict, "after": START_MS + 1_000})).status_code == 200


async def test_a_pattern_or_window_query_is_warned_unless_it_only_shows_the_column(tmp_path):
    pattern = {"pattern": [{"step": "a", "where": "n > 0"}]}
    dependent = (
        {"pattern": [{"step": "a", "where": "high > 0"}]},
        {**pattern, "by": ["s"]},
        {**pattern, "where": "s = 'a'"},
        {"windows": {"tumbling": "1s"}, "agg": "max(high)"},
    )
    async with serve(tmp_path) as (one, client, _):

        async def post(body):
            return await client.post("/api/v1/queries", params={"strict": "true"}, json={"topic": "v", **body})

        await add_columns(one)
        for body in dependent:
            assert f"from={ADDED}" in (await post(body)).json()["detail"]
            assert (await post({**body, "from": ADDED})).status_code == 200
        assert (await post({**pattern, "columns": ["s", "high"]})).status_code == 200
