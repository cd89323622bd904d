"""A rolling upgrade activates a data format when all nodes support it, and a full stop does so with a quorum."""

import asyncio
import errno

import pytest

from raft.errors import DataDirectoryError, UnknownFormatError
from raft.formats import CURRENT_RELEASE, INITIAL_FORMAT, Release
from sharding.api.topics import NewTopic
from sharding.cluster.catalog import Catalog, NodeRecord
from tests.support.faulty_disk import FaultyDisk
from tests.support.next_commands import NEXT, TakeProducerIds, register_next_command
from tests.support.node_cluster import NodeCluster, NodeInstance, opened_node

# Today's code at this format is not a real release, but leaves a catalog of that format.
FORMAT_6 = Release("format 6", 6, 6)


class MixedCluster(NodeCluster):
    """A cluster whose nodes run different releases.

    `releases` holds the release that each node runs at its next start. `recorded_formats` holds the data format that
    each node has recorded in its data directory.
    """

    def __init__(self, release: Release = CURRENT_RELEASE) -> None:
        super().__init__(3)
        self.releases = dict.fromkeys((1, 2, 3), release)
        self.recorded_formats = dict.fromkeys((1, 2, 3), INITIAL_FORMAT)

    def _new_instance(self, node_id: int, seed: int) -> NodeInstance:
        release = self.releases[node_id]

        async def record_format(number: int) -> None:
            self.recorded_formats[node_id] = max(number, self.recorded_formats[node_id])

        self._settings |= {
            "release": release,
            "persist_format": record_format,
        }
        member = super()._new_instance(node_id, seed)
        if release.highest > CURRENT_RELEASE.highest:
            register_next_command(member.node)
        return member

    async def restart(self, node_id: int, release: Release) -> None:
        await self.stop(node_id)
        self.releases[node_id] = release
        await self.start(node_id)

    def formats(self) -> set[int]:
        return {member.node.catalog.format for member in self.running}

    def may_use_next(self) -> set[bool]:
        return {member.node.shard_access.may_use(NEXT.highest) for member in self.running}


@pytest.mark.virtual_time
async def test_a_format_is_activated_when_the_last_node_supports_it() -> None:
    cluster = MixedCluster()
    try:
        await cluster.start(1, 2, 3)
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=3, replication_factor=3))
        for node_id in (1, 2):
            await cluster.restart(node_id, NEXT)
            # Old and new nodes work together, whichever of them is the leader.
            for index in range(3):
                await cluster.append("t", b"mixed", index=index)
            await cluster.node(node_id).topic_admin.create_topic(NewTopic(name=f"made-by-{node_id}"))
            assert (cluster.formats(), cluster.may_use_next()) == ({CURRENT_RELEASE.highest}, {False})
        await cluster.stop(3)
        await cluster.restart(1, NEXT)
        # All running nodes support the next format, but the stopped node does not.
        await cluster.append("t", b"without it")
        assert (cluster.formats(), cluster.may_use_next()) == ({CURRENT_RELEASE.highest}, {False})
        await cluster.start(3)
        await cluster.restart(3, NEXT)
        await cluster.until(lambda: cluster.may_use_next() == {True}, what="the next format")
        assert cluster.formats() == {NEXT.highest}
        assert set(cluster.recorded_formats.values()) == {NEXT.highest}
        await cluster.node(3)._follower.changes.submit(TakeProducerIds(10))
        for node_id in (1, 2, 3):
            await cluster.restart(node_id, NEXT)
            await cluster.until(lambda: cluster.may_use_next() == {True}, what="the next format, after a restart")
        await cluster.append("t", b"all new")
        assert len({member.node.catalog.next_producer_id for member in cluster.running}) == 1
        # A downgrade is no longer possible.
        await cluster.stop(2)
        cluster.releases[2] = CURRENT_RELEASE
        with pytest.raises(UnknownFormatError, match=f"data format {NEXT.highest}, .* not support"):
            await cluster.start(2)
    finally:
        await cluster.close()


@pytest.mark.virtual_time
async def test_a_standalone_node_activates_the_format_of_its_release_at_startup() -> None:
    disk, recorded_formats = FaultyDisk(1), list[int]()

    async def record_format(number: int) -> None:
        recorded_formats.append(number)

    async with opened_node(disk) as member:
        assert not member.node.shard_access.may_use(NEXT.highest)
    async with opened_node(disk.revived(), release=NEXT, persist_format=record_format) as member:
        await member.node._follower.cluster.notifier.wait_until(
            lambda: member.node.shard_access.may_use(NEXT.highest), 5
        )
        assert recorded_formats[-1] == NEXT.highest


@pytest.mark.virtual_time
async def test_a_format_is_not_used_until_it_is_recorded_in_the_data_directory() -> None:
    disk, is_full = FaultyDisk(1), True

    async def record_format(number: int) -> None:
        if is_full and number > CURRENT_RELEASE.highest:
            raise OSError(errno.ENOSPC, "full")

    async with opened_node(disk):
        pass
    async with opened_node(disk.revived(), release=NEXT, persist_format=record_format) as member:
        await asyncio.sleep(5)
        assert (member.node.catalog.format, member.node.shard_access.may_use(NEXT.highest)) == (NEXT.highest, False)
        is_full = False
        assert await member.node._follower.cluster.notifier.wait_until(
            lambda: member.node.shard_access.may_use(NEXT.highest), 5
        )


@pytest.mark.virtual_time
async def test_a_stopped_cluster_of_an_old_format_is_upgraded_although_a_node_stays_down(caplog) -> None:
    cluster = MixedCluster(FORMAT_6)
    try:
        await cluster.start(1, 2, 3)
        topic = NewTopic(name="t", replication_factor=3, configs={"history.replication": "1"})
        await cluster.node(1).topic_admin.create_topic(topic)
        await cluster.append("t", b"old")
        for node_id in (1, 2, 3):
            await cluster.stop(node_id)

        cluster.releases = dict.fromkeys((1, 2, 3), CURRENT_RELEASE)
        await cluster.start(1, 2)
        assert cluster.formats() == {CURRENT_RELEASE.highest}
        catalog = cluster.node(1).catalog
        # No node had been restarted before, and yet the cluster must not count as a new one.
        assert not catalog.balancing.is_enabled
        assert "history.replication" not in catalog.find_topic("t").configs
        assert "removed history.replication from topic t" in caplog.text
        await cluster.append("t", b"new")

        await cluster.start(3)
        await cluster.until(lambda: {*cluster.recorded_formats.values()} == {CURRENT_RELEASE.highest}, what="formats")
    finally:
        await cluster.close()


@pytest.mark.virtual_time
async def test_an_old_format_stays_if_the_data_directory_cannot_record_the_new_one() -> None:
    async def fail_to_record(_number: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    disk = FaultyDisk(1)
    async with opened_node(disk, release=FORMAT_6) as member:
        await member.node.topic_admin.create_topic(NewTopic(name="t"))
    with pytest.raises(DataDirectoryError, match="No space left on device"):
        async with opened_node(disk := disk.revived(), persist_format=fail_to_record):
            pass
    async with opened_node(disk := disk.revived(), release=FORMAT_6) as member:
        assert member.node.catalog.format == 6
    async with opened_node(disk.revived()) as member:
        assert member.node.shard_access.may_use(CURRENT_RELEASE.highest)
        assert member.node.catalog.find_topic("t") is not None


def record(node_id: int, release: Release) -> NodeRecord:
    return NodeRecord(node_id, b"disk", "host", "k", 1, 2, None, 1, release=release)


def test_a_format_is_raised_only_if_all_nodes_support_it_and_is_never_lowered() -> None:
    catalog = Catalog(NEXT)
    assert catalog.register_node(record(1, NEXT))
    assert catalog.register_node(record(2, CURRENT_RELEASE))
    assert not catalog.upgrade_format(NEXT.highest)
    assert catalog.register_node(record(2, NEXT))
    assert catalog.upgrade_format(NEXT.highest)
    assert not catalog.upgrade_format(CURRENT_RELEASE.highest)
    # A node that registers later must support the format.
    assert not catalog.register_node(record(3, CURRENT_RELEASE))
    assert (catalog.format, sorted(catalog.nodes)) == (NEXT.highest, [1, 2])


def test_a_forced_format_counts_as_supported_by_every_registered_node() -> None:
    catalog = Catalog(CURRENT_RELEASE)
    catalog.register_node(record(1, FORMAT_6))
    assert catalog.force_format(CURRENT_RELEASE.highest, if_below=CURRENT_RELEASE.lowest)
    # A replacement of the node is first registered with the release of its record.
    assert catalog.register_node(record(1, catalog.nodes[1].release))
    assert not catalog.register_node(record(1, FORMAT_6))


def test_no_format_is_forced_on_a_cluster_that_can_be_upgraded_node_by_node() -> None:
    catalog = Catalog(NEXT)
    catalog.register_node(record(1, CURRENT_RELEASE))
    assert catalog.upgrade_format(CURRENT_RELEASE.highest)
    assert not catalog.force_format(NEXT.highest, if_below=NEXT.lowest)
    assert (catalog.format, catalog.nodes[1].release) == (CURRENT_RELEASE.highest, CURRENT_RELEASE)


def test_a_catalog_raises_on_a_format_that_its_release_does_not_support() -> None:
    newer, older = Catalog(NEXT), Catalog(CURRENT_RELEASE)
    for catalog in (newer, older):
        catalog.register_node(record(1, NEXT))
    assert newer.upgrade_format(NEXT.highest)
    with pytest.raises(UnknownFormatError, match="newer release"):
        older.upgrade_format(NEXT.highest)
    with pytest.raises(UnknownFormatError, match="newer release"):
        older.restore(newer.snapshot())
