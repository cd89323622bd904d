"""Log retention rules: the new log start by age and by size, which never passes a retained record."""

from collections.abc import Sequence
from unittest.mock import patch

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from sharding.api.topics import NewTopic
from sharding.packs.retention import Extents, RetentionBounds, compute_log_start, list_extents
from store.model.events import Record
from tests.sharding.packs.test_packer import packing_node
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append

pytestmark = pytest.mark.virtual_time


Piece = tuple[int, int]
"""The newest timestamp and the size in bytes."""

pieces = st.lists(st.lists(st.tuples(st.integers(0, 50), st.integers(1, 9)), min_size=1, max_size=5), max_size=4)


def to_ranges(parts: Sequence[Sequence[Piece]]) -> list[Extents]:
    """Convert pieces into offset ranges of ten offsets each."""
    found, end = [], 100
    for part in parts:
        ends = np.arange(end + 10, end + 10 * len(part) + 1, 10)
        end = int(ends[-1])
        found.append(Extents(ends, *np.array(part, np.int64).T))
    return found


@given(pieces, st.integers(-1, 60), st.integers(-1, 80))
def test_oldest_data_beyond_the_age_or_size_limit_is_deleted(
    parts: list[list[Piece]], retention_ms: int, retention_bytes: int
) -> None:
    bounds = RetentionBounds(retention_ms, retention_bytes)
    wanted, left = 100, sum(size for part in parts for _, size in part)
    for newest_ms, size in [piece for part in parts for piece in part]:
        is_old = retention_ms >= 0 and newest_ms < 50 - retention_ms
        is_too_much = retention_bytes >= 0 and left - size >= retention_bytes
        if not (is_old or is_too_much):
            break
        wanted, left = wanted + 10, left - size
    assert compute_log_start(100, to_ranges(parts), bounds, now_ms=50) == wanted


async def test_a_partition_is_examined_again_only_when_its_oldest_data_is_due(tmp_path) -> None:
    async with packing_node(tmp_path, clock := FakeClock()) as node:
        created = NewTopic(name="t", partitions=2, configs={"retention.ms": "300000"})
        partition = node.node.partitions.get(await node.node.topic_admin.create_topic(created), 0)
        await append(partition, [Record(0, clock.now_ms(), b"k", b"v")], now_ms=clock.now_ms())
        with patch("sharding.packs.retention.list_extents", wraps=list_extents) as examine:
            for _ in range(3):
                await node.node.maintenance.retention.expire_all()
        assert (examine.call_count, partition.log_start) == (1, 0)
        clock.advance(450_000)
        await node.node.maintenance.retention.expire_all()
        assert partition.log_start == 1
