"""A step marks its rows only for a fault that would fail its query by default, and no such fault stops it."""

import pytest

from tests.support.view_node import SUMS, view_node

pytestmark = pytest.mark.virtual_time


async def test_strays_and_markers_leave_rows_unmarked_but_a_changed_producer_marks_them(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(SUMS)
        for second, (value, count) in enumerate([("many", 9), ("N/A", 20), ("many", 10)]):
            await one.write((1_000 * second, 1), *[(1_000 * second, {"n": value})] * count)
            await one.close_before(1_000 * second + 1_000)
            await one.catch_up()
        assert await one.rows() == [(0, 1), (1_000, 1), (2_000, 1)]
        assert await one.list_warnings("v", 0, 2_000) == []
        assert [(found.code, found.count) for found in await one.list_warnings()] == [("view_faulty_input", 10)]
