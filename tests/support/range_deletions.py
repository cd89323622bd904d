"""Deletions of a time range on in-process nodes, without the count that the command makes."""

from collections.abc import Sequence

from sharding.api.erasures import Deletion
from store.model.events import TimeRange


async def delete_range(
    node, name: str, first_ms: int, end_ms: int, *, keys: Sequence[bytes] | None = None, ends: Sequence[int] = ()
) -> None:
    """Delete below `ends`, or below the present ends of the partitions, which this node must then lead."""
    topic = node.topics.get(name)
    if not ends:
        ends = [node.partitions.get(topic, index).high_watermark for index in range(topic.partition_count)]
    span = TimeRange(first_ms=first_ms, end_ms=end_ms)
    deletion = Deletion(topic_id=topic.topic_id.bytes, span=span, keys=keys, end_offsets=ends, record_count=0)
    await node.erasures.delete_range(name, deletion)


async def delete_rows(nodes, name: str, first_ms: int, end_ms: int) -> None:
    """Delete a range on a `SpreadCluster`, and from its model."""
    rows, ends = nodes.rows[name], [0] * nodes.topic(name).partition_count
    for row in rows:
        ends[row["_partition"]] = max(ends[row["_partition"]], row["_offset"] + 1)
    deleted = {(row["_partition"], row["_offset"]) for row in rows if first_ms <= row["_ts"] < end_ms}
    assert deleted
    nodes.hidden |= deleted
    await nodes._retry(lambda: delete_range(nodes.running[0].node, name, first_ms, end_ms, ends=ends))
