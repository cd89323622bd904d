"""A deletion marks the windows that rest on its events, and a refresh replaces their rows."""

import pytest

from tests.support.view_node import SUMS, view_node

pytestmark = pytest.mark.virtual_time

DOUBLED = "SELECT time_bucket(INTERVAL 2 seconds, _ts) AS began, sum(n) AS n FROM v GROUP BY began"
DELETED = "view_deleted_events"


async def fill(one, query=SUMS):
    await one.write((100, 1), (1_100, 2), (2_100, 4), (3_100, 8))
    await one.close_before(4_000)
    await one.define(query)
    await one.catch_up()


async def test_the_statement_of_the_warning_stores_the_corrected_events(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.delete(1_050, 1_150)
        [warning] = await one.list_warnings("v")
        assert (warning.code, warning.affects_result) == (DELETED, True)
        await one.write((1_100, 20))
        await one.execute(warning.message.partition("run: ")[2])
        for _ in range(2):
            assert sorted(await one.rows()) == [(0, 1), (1_000, 20), (2_000, 4), (3_000, 8)]
            assert await one.list_warnings("v") == []
            await one.finish_erasures("t", "v")
