"""HTTP's `by` gives the right groups for a guessed attribute that a fraction makes a `double`."""

import pytest

from tests.gateway.test_guessed_attributes import TOPIC, guess_longs
from tests.support.view_node import view_node

pytestmark = pytest.mark.virtual_time

COUNTS = [(None, 1), (-7, 1), (-2.5, 1), (0, 2), (1, 2), (2, 1), (2.25, 1), (2.5, 1)]


@pytest.mark.parametrize("is_widened_before", [False, True])
async def test_each_number_has_one_group_in_the_order_of_numbers(tmp_path, is_widened_before):
    async with view_node(tmp_path) as one:
        client = await guess_longs(one)
        await one.close_before(2, "p")
        assert await one.wait(one.node.streams.get("p").seal())
        ids = [2.5, -0.0, 1, -2.5, 0, None, 2.25, -7]
        await one.write(*((2 + at, {"id": number}) for at, number in enumerate(ids)), topic="p")
        if is_widened_before:
            await one.query("SELECT max(id) FROM p")

        rows = (await client.get(f"{TOPIC}/aggregate", "agg=count&by=id&strict=true")).json()["rows"]
        assert [(row["id"], row["count"]) for row in rows] == COUNTS
        latest = await client.get(f"{TOPIC}/latest", "by=id&columns=id&strict=true")
        assert [row["id"] for row in latest.rows] == [-7, 2.25, None, 0, -2.5, 1, 2.5, 2]
        windows = await client.post("/api/v1/queries", {"topic": "p", "windows": {"tumbling": "1h"}, "by": "id"})
        assert {row["id"]: row["count"] for row in windows.rows} == dict(COUNTS)
