"""A step marks its rows for every value without a reading, and no such value stops it."""

import pytest

from tests.support.view_node import SUMS, view_node

pytestmark = pytest.mark.virtual_time


async def test_markers_leave_rows_unmarked_but_even_one_stray_marks_them(tmp_path):
    async with view_node(tmp_path) as one:
        await one.define(SUMS)
        for second, (value, count) in enumerate([("N/A", 20), ("many", 1), ("many", 10)]):
            await one.write((1_000 * second, 1), *[(1_000 * second, {"n": value})] * count)
            await one.close_before(1_000 * second + 1_000)
            await one.catch_up()
        assert await one.rows() == [(0, 1), (1_000, 1), (2_000, 1)]
        assert await one.list_warnings("v", 0, 1_000) == []
        assert [found.code for found in await one.list_warnings("v", 1_000, 2_000)] == ["view_faulty_input"]
        assert [(found.code, found.count) for found in await one.list_warnings()] == [("view_faulty_input", 11)]
