"""Consumer lag and lag history on real nodes, across coordinator failover and restarts."""

import asyncio
from pathlib import Path

import pytest

from sharding.api.groups import CommittedOffset, ConsumerHeartbeat, JoinSpec
from sharding.api.topics import NewTopic
from sharding.groups.subscriptions import encode_assignment
from sharding.services.consumer_lag import ConsumerLagTracker
from sharding.services.partition_lag import ConsumerLag
from sharding.services.remote_lag import LagSelection
from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN, Record
from store.records.batches import encode_batch
from tests.support.node_cluster import NodeCluster, node_cluster, wall_ms
from tests.support.rpcs import make_rpc

pytestmark = pytest.mark.virtual_time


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


async def join(cluster: NodeCluster, group_id: str, protocol: str, assignment=None, assignor="range") -> None:
    """Add a member that owns both partitions of topic `t`."""
    groups = cluster.node(1).groups
    if protocol == "consumer":
        heartbeat = ConsumerHeartbeat("m", 0, rebalance_timeout_ms=60_000, names=("t",), owned=frozenset())
        await groups.consumer_heartbeat(group_id, heartbeat)
        return
    spec = JoinSpec(
        group_id=group_id, member_id="", instance_id=None, client_id="c", client_host="h", session_timeout_ms=600_000,
        rebalance_timeout_ms=600_000, protocol_type="consumer", protocols=[(assignor, b"")],
        needs_known_member_id=False,
    )  # fmt: skip
    joined = await groups.join(spec)
    assignment = assignment or encode_assignment([("t", 0), ("t", 1), ("t", -1), ("t", 2), ("missing", 0)], 0)
    await groups.sync(group_id, joined.generation, joined.member_id, None, {joined.member_id: assignment})


async def test_abandoned_groups_never_displace_active_ones(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("sharding.services.consumer_lag.ACTIVE_MS", 5_000)
    monkeypatch.setattr("sharding.services.consumer_lag.INACTIVE_SERIES_MAX", 2)
    monkeypatch.setattr("sharding.services.consumer_lag.HISTORIES_MAX", 2)
    async with node_cluster(1) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=2))
        tracker = make_tracker(cluster, 1, tmp_path, ShiftedClock())
        for group_id in ("stuck", "old-1", "old-2", "old-3", "old-4"):
            await commit(cluster, group_id, t=0)
            await tracker.measure(has_changed=True)
            await asyncio.sleep(1)
        await join(cluster, "stuck", "classic")
        await asyncio.sleep(5)
        for group_id in ("new-1", "new-2", "g"):
            await asyncio.sleep(0.1)
            await commit(cluster, group_id, t=0)
        for _ in range(2):
            await tracker.measure(has_changed=True)
        assert [one[0] for one in tracker.iter_coordinated()] == ["g", "new-1", "new-2", "old-3", "old-4", "stuck"]
        assert tracker.omitted_group_count == 2
        histories = [await tracker.list_series(LagSelection(group_id=one)) for one in ("stuck", "g", "new-1", "old-4")]
        assert [len(one.history) for [one] in histories] == [2, 2, 1, 1]


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
async def test_assigned_partitions_without_a_commit_count_from_their_log_start(tmp_path: Path, protocol: str) -> None:
    async with node_cluster(1) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=2))
        await cluster.append("t", b"a", b"b", ts=9_000)
        await cluster.append("t", b"c", b"d", b"e", index=1, ts=1_000)
        await commit(cluster, "partly", t=2)
        for group_id in ("partly", "never"):
            await join(cluster, group_id, protocol)
        await join(cluster, "malformed", "classic", b"\0")
        tracker = make_tracker(cluster, 1, tmp_path, ShiftedClock())
        await tracker.measure()
        assert [*tracker.iter_coordinated()] == [
            ("never", "t", ConsumerLag(5, 8_000, 1_000)),
            ("partly", "t", ConsumerLag(3, 8_000, 1_000)),
        ]


@pytest.mark.parametrize("assignor", ["faust", "range"])
async def test_only_the_own_changelogs_of_a_faust_app_have_no_lag(tmp_path: Path, assignor: str) -> None:
    sources, own = ["g-orders", "other-counts-changelog"], ["g-counts-changelog", "g-__assignor-__leader"]
    async with node_cluster(1) as cluster:
        for name in sources + own:
            await cluster.node(1).topic_admin.create_topic(NewTopic(name=name, partitions=1))
            await cluster.append(name, b"a", ts=1_000)
        await join(cluster, "g", "classic", encode_assignment([(name, 0) for name in sources + own], 0), assignor)
        lags = await read_lags(make_tracker(cluster, 1, tmp_path, ShiftedClock()))
        expected = sources if assignor == "faust" else sources + own
        assert {name: one.lag for name, one in lags.items()} == dict.fromkeys(expected, 1)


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


async def test_every_node_reports_the_lag_wherever_the_group_and_the_topic_are_stored(tmp_path: Path) -> None:
    async with node_cluster(5) as cluster:
        node = cluster.node(1)
        slot_replicas = node.catalog.shards[node.shard_access.get_slot_shard_id("group", "g")].replicas
        elsewhere = min({1, 2, 3, 4, 5} - {*slot_replicas})
        await node.topic_admin.create_topic(NewTopic(name="t", replicas=[[elsewhere]]))
        for ts in (1_000, 5_000, 9_000):
            await cluster.append("t", b"a", b"b", ts=ts)
        await commit(cluster, "g", t=3)
        await cluster.until_settled()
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
