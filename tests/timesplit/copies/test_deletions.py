"""A copy of a topic lacks the records of a deleted time range, and has their corrections."""

import pytest

from tests.support.backup_nodes import backup_nodes
from tests.timesplit.backups.test_deletions import CORRECTED, ORIGINAL, correct, wait_until_removed
from tests.timesplit.backups.test_generations import STREAM, create, read
from timesplit.copies.settings import CopyOptions

from .test_topic_copy import copy


@pytest.mark.parametrize("configs", [pytest.param({}, marks=pytest.mark.evidence), STREAM], ids=["plain", "stream"])
async def test_a_copy_has_the_corrected_records(tmp_path, configs):
    async with backup_nodes(tmp_path) as nodes:
        await create(nodes, "old", *ORIGINAL.values(), configs=configs)
        await correct(nodes, "old")
        await wait_until_removed(nodes, "old")
        await copy(nodes, CopyOptions())
        assert sorted((await read(nodes, "new")).values()) == sorted(CORRECTED.values())
