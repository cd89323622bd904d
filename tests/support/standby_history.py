"""Standby pairs whose sides have different settings, and comparisons of their sealed history."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec

from sharding.api.topics import NewTopic, Topic
from sharding.standbys.memos import Memo
from sharding.streams.local_topics import LocalTopic
from store.model.events import Record
from store.model.queries import EventsQuery
from tests.support.backup_nodes import BackupNodes, backup_nodes
from tests.support.environments import merge_in_thread
from tests.support.standby_pair import StandbyPair
from tests.support.view_node import START_MS

STREAM = {"schema": '{"n":"long"}', "view.enabled": "true"}
SEALING = {"check_ms": 20, "retry_ms": 50, "run_merge": merge_in_thread}


@asynccontextmanager
async def history_pair(
    folder: Path,
    *,
    sizes: tuple[int, int] = (1, 1),
    a: Mapping[str, object] | None = None,
    b: Mapping[str, object] | None = None,
) -> AsyncIterator[StandbyPair]:
    """`a` and `b` have each side's components, and its `remote` settings. Seals run in threads."""

    def open_side(name: str, size: int, settings: Mapping[str, object] | None):
        components = {"cluster_id": name, "sealing": SEALING, **(settings or {})}
        remote = components.pop("remote", None)
        return backup_nodes(folder / name, size, seed=ord(name), components=components, remote=remote)

    async with open_side("a", sizes[0], a) as first, open_side("b", sizes[1], b) as second:
        yield StandbyPair(first, second)


def make_rows(*times: int, padding: int = 0) -> list[Record]:
    values = [b'{"n":%d%s}' % (time, b" " * padding) for time in times]
    return [Record(at, START_MS + time, b"k%d" % (time % 5), values[at]) for at, time in enumerate(times)]


async def create(nodes: BackupNodes, name: str, partitions: int = 1, configs: dict[str, str] | None = None) -> Topic:
    return await nodes.node(1).topic_admin.create_topic(
        NewTopic(name=name, partitions=partitions, configs=configs or {})
    )


async def write_split(nodes: BackupNodes, name: str, first: int, count: int = 10) -> None:
    """Write `count` events to each partition, and seal them."""
    topic = nodes.node(1).topics.get(name)
    for index in range(topic.partition_count):
        await nodes.produce(name, index, make_rows(*range(first, first + count)))
    await nodes.seal(topic)


def get_local(nodes: BackupNodes, name: str) -> LocalTopic:
    return nodes[1].services.topics.find_local(nodes.node(1).topics.get(name).topic_id.bytes)


def list_split_ticks(nodes: BackupNodes, name: str) -> list[int]:
    return [manifest.last_tick.number for manifest in get_local(nodes, name).history.published]


async def wait_for_equal_splits(pair: StandbyPair, name: str) -> None:
    await pair.catch_up()
    expected = list_split_ticks(pair.primary, name)[-1]
    await pair.standby.until(lambda: expected in list_split_ticks(pair.standby, name), limit_s=30, what="the seals")
    assert list_split_ticks(pair.standby, name) == list_split_ticks(pair.primary, name)


async def list_events(nodes: BackupNodes, name: str) -> list[dict[str, object]]:
    query = EventsQuery(columns=("_ts", "_partition", "_offset", "_key", "_value"))
    result = await nodes.query_events(1, nodes.node(1).topics.get(name), query)
    return [row async for batch in result.batches for row in batch.to_pylist()]


async def expire(nodes: BackupNodes) -> None:
    """Run the checks of retention once."""
    for member in nodes.running:
        await member.services.expiry.check()
        await member.node.maintenance.retention.expire_all()
        await member.node.shard_access.catalog_barrier()


async def check_compared(pair: StandbyPair, name: str) -> None:
    """Check that the copy is equal, and that the comparison of its views has run and found no difference."""
    await pair.check_equal()
    assert await list_events(pair.standby, name) == await list_events(pair.primary, name)
    report, local = await pair.carry(), get_local(pair.standby, name)
    assert not report.problems
    compared_tick = msgspec.msgpack.decode(report.memo, type=Memo).copies[local.topic.topic_id].compared_tick
    assert compared_tick >= list_split_ticks(pair.primary, name)[-1]
