"""A table follows the deletion of a time range, and then gets the corrected rows."""

from tests.support.iceberg_nodes import iceberg_nodes, read_rows
from tests.support.range_deletions import delete_rows


async def test_a_table_loses_a_range_that_empties_a_split_and_gains_its_correction(tmp_path):
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream()
        await nodes.add_splits(3)
        await nodes.update()
        await delete_rows(nodes, "s", 1_500, 3_000)
        await nodes.wait_until_erased("s")
        await nodes.write("s", 5, 1_500, 3_000)
        await nodes.add_splits()
        expected = nodes.expect_rows(lambda row: (row["_partition"], row["_offset"]) not in nodes.hidden)
        assert read_rows(await nodes.update()) == expected
