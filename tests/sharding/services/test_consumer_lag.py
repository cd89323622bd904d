"""Consumer lag and lag history on real nodes, across coordinator failover and restarts."""

from pathlib import Path

import pytest

from sharding.api.groups import CommittedOffset
from sharding.api.topics import NewTopic
from sharding.services.consumer_lag import ConsumerLagTracker
from sharding.services.partition_lag import ConsumerLag
from sharding.services.remote_lag import LagSelection
from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN, Record
from store.records.batches import encode_batch
from tests.support.node_cluster import NodeCluster, node_cluster, wall_ms
from tests.support.rpcs import make_rpc


class ShiftedClock:
    """A clock that runs `ahead_ms` ahead of the nodes' clock."""

    ahead_ms = 0

    def __call__(self) -> int:
        return wall_ms() + self.ahead_ms


def make_tracker(cluster: NodeCluster, node_id: int, folder: Path, clock: ShiftedClock) -> ConsumerLagTracker:
    return ConsumerLagTracker(
        cluster.node(node_id), folder / f"standings{node_id}", now_ms=clock, rpc=make_rpc(node_id)
    )


async def read_lags(tracker: ConsumerLagTracker) -> dict[str, ConsumerLag]:
    """Return the lag of group `g` by topic."""
    return {one.topic: one.lag for one in await tracker.list_series(LagSelection()) if one.group_id == "g"}


async def read_history(tracker: ConsumerLagTracker) -> list:
    [series] = await tracker.list_series(LagSelection(group_id="g"))
    return series.history


async def commit(cluster: NodeCluster, group_id: str, **offsets: int) -> None:
    """Commit an offset for partition 0 of each topic that is named by a keyword argument."""
    committed = {(topic, 0): CommittedOffset(offset=offset) for topic, offset in offsets.items()}
    coordinator = cluster.running[0].node.coordinators.find_coordinator("group", group_id).node_id
    await cluster.node(coordinator).groups.commit(group_id, -1, "", None, committed)


async def test_time_lag_is_measured_from_the_first_unread_event(tmp_path: Path) -> None:
    async with node_cluster(1, folder=tmp_path) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=1))
        for ts in (1_000, 5_000, 9_000):
            await cluster.append("t", b"a", b"b", ts=ts)
        clock = ShiftedClock()
        tracker = make_tracker(cluster, 1, tmp_path, clock)
        await commit(cluster, "g", t=3)
        await tracker.measure()
        assert await read_lags(tracker) == {"t": ConsumerLag(lag=3, behind_ms=4_000, event_ms=5_000)}
        assert [*tracker.iter_coordinated()] == [("g", "t", ConsumerLag(3, 4_000, 5_000))]
        await commit(cluster, "g", t=6)
        clock.ahead_ms = 20_000
        await tracker.measure()
        assert await read_lags(tracker) == {"t": ConsumerLag(lag=0, behind_ms=0, event_ms=9_000)}
        history = await read_history(tracker)
        assert [(point.lag, point.behind_ms) for point in history] == [(3, 4_000), (0, 0)]
        await cluster.node(1).groups.delete("g")
        clock.ahead_ms = 40_000
        await tracker.measure()
        assert await read_lags(tracker) == {}


async def test_a_series_beyond_the_limit_is_tracked_once_another_is_stale(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("sharding.services.consumer_lag.SERIES_MAX", 2)
    async with node_cluster(1, folder=tmp_path) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=1))
        tracker = make_tracker(cluster, 1, tmp_path, ShiftedClock())
        for group_id in "abc":
            await commit(cluster, group_id, t=0)
            await tracker.measure(has_changed=True)
        assert [one[0] for one in tracker.iter_coordinated()] == ["a", "b"]
        await cluster.node(1).groups.delete("a")
        for _ in range(2):
            await tracker.measure(has_changed=True)
        assert [one[0] for one in tracker.iter_coordinated()] == ["b", "c"]


@pytest.mark.parametrize(("left_ms", "behind_ms"), [(1_000, 8_000), (TIMESTAMP_MS_MIN + 1, TIMESTAMP_MS_MAX)])
async def test_lag_in_an_offset_gap_of_a_restored_topic_is_measured_from_the_next_event(
    tmp_path: Path, left_ms: int, behind_ms: int
) -> None:
    async with node_cluster(1, folder=tmp_path) as cluster:
        node = cluster.node(1)
        await node.topic_admin.create_topic(NewTopic(name="t", partitions=1, configs={"restoring": "true"}))
        batches = [encode_batch([Record(at, ms, None, b"v")], base_offset=at) for at, ms in ((3, left_ms), (4, 9_000))]
        await node.backups.load_batches("t", 0, range(5), b"".join(batches))
        await node.topic_admin.set_topic_configs("t", {"restoring": None})
        await commit(cluster, "g", t=1)
        tracker = make_tracker(cluster, 1, tmp_path, ShiftedClock())
        await tracker.measure()
        assert await read_lags(tracker) == {"t": ConsumerLag(lag=4, behind_ms=behind_ms, event_ms=left_ms)}


async def test_time_lag_uses_the_timestamp_of_the_record_within_its_batch(tmp_path: Path) -> None:
    async with node_cluster(1, folder=tmp_path) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=1))
        member = cluster[1]
        member.rows = lambda *values, ts=None: [
            record._replace(timestamp_ms=10_000 * record.offset) for record in type(member).rows(member, *values, ts=ts)
        ]
        await cluster.append("t", *(b"%d" % n for n in range(5)))
        tracker = make_tracker(cluster, 1, tmp_path, ShiftedClock())
        await commit(cluster, "g", t=2)
        await tracker.measure()
        assert await read_lags(tracker) == {"t": ConsumerLag(lag=3, behind_ms=20_000, event_ms=20_000)}


async def test_deleted_records_do_not_count_as_lag(tmp_path: Path) -> None:
    async with node_cluster(1, folder=tmp_path) as cluster:
        topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=1))
        member = cluster[1]
        member.rows = lambda *values, ts=None: [
            record._replace(timestamp_ms=100 + record.offset) for record in type(member).rows(member, *values, ts=ts)
        ]
        await cluster.append("t", *(b"%d" % n for n in range(10)))
        tracker = make_tracker(cluster, 1, tmp_path, ShiftedClock())
        await commit(cluster, "g", t=2)
        for log_start, expected in ((0, (8, 9, 100)), (6, (4, 3, 106)), (10, (0, 0, 109))):
            await cluster.node(1).partitions.get(topic, 0).raise_log_start(log_start)
            await tracker.measure(has_changed=True)
            assert await read_lags(tracker) == {"t": ConsumerLag(*expected)}


@pytest.mark.virtual_time
async def test_the_lag_history_survives_a_coordinator_failover(tmp_path: Path) -> None:
    async with node_cluster(3) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=1, replication_factor=3))
        await cluster.append("t", b"a", ts=1_000)
        await commit(cluster, "g", t=0)
        node, clock = cluster.node(1), ShiftedClock()
        old, slots = (
            node.coordinators.find_coordinator("group", "g").node_id,
            node.shard_access.get_slot_shard_id("group", "g"),
        )
        for shard_id in {slots, node.shard_access.find_partition_shard(node.topics.get("t").topic_id.bytes, 0)}:
            await cluster.until_equal(shard_id)
        trackers = {node_id: make_tracker(cluster, node_id, tmp_path, clock) for node_id in (1, 2, 3)}
        for one in trackers.values():
            await one.measure()
        assert [node_id for node_id, one in trackers.items() if [*one.iter_coordinated()]] == [old]
        await cluster.crash(old)
        del trackers[old]

        def find_new_coordinator() -> int | None:
            return next((at for at in trackers if cluster.node(at).shards[slots].is_leader), None)

        await cluster.until(find_new_coordinator, what="another node coordinates the group")
        clock.ahead_ms = 20_000
        tracker = trackers[find_new_coordinator()]
        await tracker.measure()
        assert [*tracker.iter_coordinated()] == [("g", "t", ConsumerLag(lag=1, behind_ms=0, event_ms=1_000))]
        history = await read_history(tracker)
        assert [point.lag for point in history] == [1, 1]


async def test_the_lag_history_survives_a_restart_with_a_gap_for_the_downtime(tmp_path: Path) -> None:
    async with node_cluster(1, folder=tmp_path) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=1))
        await cluster.append("t", b"a", ts=1_000)
        await commit(cluster, "g", t=0)
        clock = ShiftedClock()
        before = make_tracker(cluster, 1, tmp_path, clock)
        await before.measure()
        await before.close()
        clock.ahead_ms = 600_000
        after = make_tracker(cluster, 1, tmp_path, clock)
        await after.start()
        try:
            await after.measure()
            history = await read_history(after)
            assert [point.lag for point in history][:3] == [1, None, 1]
        finally:
            await after.close()


@pytest.mark.virtual_time
async def test_every_node_reports_the_lag_wherever_the_group_and_the_topic_are_stored(tmp_path: Path) -> None:
    async with node_cluster(5) as cluster:
        node = cluster.node(1)
        await cluster.until(lambda: all(one.node.shard_access.may_use(7) for one in cluster.running))
        slot_replicas = node.catalog.shards[node.shard_access.get_slot_shard_id("group", "g")].replicas
        elsewhere = min({1, 2, 3, 4, 5} - {*slot_replicas})
        await node.topic_admin.create_topic(NewTopic(name="t", replicas=[[elsewhere]]))
        for ts in (1_000, 5_000, 9_000):
            await cluster.append("t", b"a", b"b", ts=ts)
        await commit(cluster, "g", t=3)
        await cluster.until_caught_up()
        clock = ShiftedClock()
        trackers = {
            one.node_id: ConsumerLagTracker(one.node, tmp_path / "lag", now_ms=clock, rpc=one.node.shard_access.rpc)
            for one in cluster.running
        }
        for tracker in trackers.values():
            assert await read_lags(tracker) == {"t": ConsumerLag(lag=3, behind_ms=4_000, event_ms=5_000)}
            assert [point.lag for point in await read_history(tracker)] == [3]
        await cluster.crash(elsewhere)
        clock.ahead_ms = 20_000
        assert await read_lags(trackers[slot_replicas[0]]) == {"t": ConsumerLag(None, None, None)}
