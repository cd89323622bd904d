"""Resetting consumer group offsets over HTTP on a real node: dry run, apply and undo, for inactive groups only."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from gateway.http.app import build_app
from sharding.access.interfaces import ResourceType
from sharding.api.groups import CommittedOffset
from sharding.api.topics import NewTopic
from sharding.services.consumer_lag import ConsumerLagTracker
from tests.gateway.http.test_app import API, ApiHarness, assert_problem, get, post
from tests.sharding.access.samples import acl
from tests.sharding.groups.group_driver import make_join_spec
from tests.support.asgi import AsgiResponse, Client
from tests.support.node_cluster import NodeCluster, node_cluster, wall_ms
from tests.support.polling import until_true
from tests.support.rpcs import make_rpc

TIMES = (1_000, 5_000, 9_000)


class GroupHarness:
    """A node whose topic `t` has two partitions with two records per timestamp. Group `g` has read the first four."""

    def __init__(self, cluster: NodeCluster, folder: Path) -> None:
        self.node = cluster.node(1)
        self.lags = ConsumerLagTracker(self.node, folder / "standings", now_ms=wall_ms, rpc=make_rpc(self.node.node_id))
        self.client = Client(
            build_app(
                self.node,
                is_ready=lambda: True,
                render_metrics=bytes,
                now_ms=wall_ms,
                lag_tracker=self.lags,
            )
        )

    async def move(self, group_id: str = "g", **target: object) -> AsgiResponse:
        return await self.client.post(f"{API}/groups/{group_id}/offsets", target)

    async def committed(self, group_id: str = "g") -> dict[tuple[str, int], int]:
        return {partition: one.offset for partition, one in (await self.node.groups.fetch(group_id, None)).items()}


@asynccontextmanager
async def run_harness(folder: Path) -> AsyncIterator[GroupHarness]:
    async with node_cluster(1, folder=folder) as cluster:
        await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", partitions=2))
        for ts in TIMES:
            for index in (0, 1):
                await cluster.append("t", b"a", b"b", index=index, ts=ts)
        harness = GroupHarness(cluster, folder)
        await harness.node.groups.commit(
            "g", -1, "", None, {("t", index): CommittedOffset(offset=4) for index in (0, 1)}
        )
        yield harness


async def test_a_reset_to_a_time_can_be_previewed_applied_and_undone(tmp_path: Path) -> None:
    async with run_harness(tmp_path) as harness:
        shown = (await harness.move(to="1970-01-01T00:00:02Z", preview=True)).json()
        row = {"topic": "t", "committed": 4, "new": 2, "shift": -2, "lag": 4, "timestamp": 5_000}
        assert shown == {"group": "g", "preview": True, "offsets": [{**row, "partition": at} for at in (0, 1)]}
        before = {("t", 0): 4, ("t", 1): 4}
        assert await harness.committed() == before
        done = (await harness.move(to="1970-01-01T00:00:02Z")).json()
        assert done["offsets"] == shown["offsets"]
        assert await harness.committed() == {("t", 0): 2, ("t", 1): 2}
        old = [
            {"topic": one["topic"], "partition": one["partition"], "offset": one["committed"]}
            for one in done["offsets"]
        ]
        assert (await harness.move(offsets=old)).status == 200
        assert await harness.committed() == before


async def test_offsets_are_reset_to_either_end_an_offset_or_by_a_shift(tmp_path: Path) -> None:
    async with run_harness(tmp_path) as harness:
        for target, offset in (
            ({"to": "earliest"}, 0),
            ({"to": "latest"}, 6),
            ({"to": "now"}, 6),
            ({"offset": 3}, 3),
            ({"offset": 10**15}, 6),
            ({"shift": -4}, 2),
            ({"shift": 1, "topics": {"t": None}}, 3),
            ({"shift": -100}, 0),
        ):
            assert (await harness.move(**target)).status == 200
            assert await harness.committed() == {("t", 0): offset, ("t", 1): offset}, target
        assert (await harness.move(to="latest", topics={"t": [1]})).json()["offsets"][0]["timestamp"] is None
        assert await harness.committed() == {("t", 0): 0, ("t", 1): 6}


async def test_undoing_a_reset_that_created_a_group_deletes_the_group(tmp_path: Path) -> None:
    async with run_harness(tmp_path) as harness:
        made = (await harness.move("new", to="earliest", topics={"t": [0]})).json()["offsets"]
        assert [(one["committed"], one["shift"]) for one in made] == [(None, None)]
        assert (await harness.move("new", offsets=[{"topic": "t", "partition": 0, "offset": None}])).status == 200
        assert await harness.committed("new") == {}


async def test_an_active_group_allows_a_dry_run_but_no_reset(tmp_path: Path) -> None:
    async with run_harness(tmp_path) as harness:
        joining = asyncio.create_task(harness.node.groups.join(make_join_spec()))
        try:
            await until_true(lambda: harness.node.groups.describe("g").state != "Empty")
            assert (await harness.move(to="earliest", preview=True)).status == 200
            assert_problem(await harness.move(to="earliest"), 409, "active members")
            assert await harness.committed() == {("t", 0): 4, ("t", 1): 4}
        finally:
            joining.cancel()


@pytest.mark.parametrize(
    ("body", "status", "fragment"),
    [
        ({}, 400, "exactly one of"),
        ({"to": "latest", "offset": 1}, 400, "exactly one of"),
        ({"to": "yesterday"}, 400, "to: "),
        ({"to": "latest", "topic": "t"}, 400, "topic"),
        ({"offsets": [{"topic": "t", "partition": 0, "offset": 1}], "topics": {"t": None}}, 400, "topics"),
        ({"to": "latest", "topics": {"t": [0, 0]}}, 400, "without duplicates"),
        ({"to": "latest", "topics": {"t": [9]}}, 404, "0 to 1"),
        ({"to": "latest", "topics": {"none": None}}, 404, "none"),
        ({"shift": 1, "topics": {"t": [1]}}, 200, ""),
    ],
)
async def test_an_invalid_reset_is_rejected_with_the_cause(
    body: dict[str, object], status: int, fragment: str, tmp_path: Path
) -> None:
    async with run_harness(tmp_path) as harness:
        response = await harness.move(**body)
        if status == 200:
            assert response.status == status
        else:
            assert_problem(response, status, fragment)
            assert_problem(await harness.move("nobody", to="latest"), 400, "List the topics")


async def test_groups_are_listed_with_their_lag_and_lag_history(tmp_path: Path) -> None:
    async with run_harness(tmp_path) as harness:
        (group,) = (await harness.client.get(f"{API}/groups")).json()["groups"]
        lag = {"lag": 4, "behind_ms": 0, "event_ms": 9_000}
        assert (group["coordinator"], group["topics"]) == (1, [{"topic": "t", **lag}])
        assert (await harness.client.get(f"{API}/topics/t/groups")).json() == {"groups": [{"group": "g", **lag}]}
        (found,) = (await harness.client.get(f"{API}/topics/t/groups", "group=g&from=now-1h")).json()["groups"]
        assert [(one["lag"], one["behind_ms"]) for one in found["history"]] == [(4, 0)]
        assert_problem(await harness.client.get(f"{API}/topics/t/groups", "group=other"), 404, "other")
        assert_problem(await harness.client.get(f"{API}/topics/t/groups", "from=now-1h"), 400, "require the group")


def test_a_node_without_a_group_coordinator_reports_that() -> None:
    api = ApiHarness()
    api.node.groups.offsets["g"] = {("t", 0): CommittedOffset(offset=3)}
    assert_problem(post(f"{API}/groups/g/offsets", {"to": "latest"}, api), 501, "not track consumer groups")
    assert get(f"{API}/topics/t/groups", api=api).json() == {"groups": []}


async def test_a_reset_of_all_topics_does_not_name_a_hidden_one(tmp_path: Path) -> None:
    async with run_harness(tmp_path) as harness:
        everyone = "User:*"
        await harness.node.access.add_acls([acl(everyone, name="g", kind=ResourceType.GROUP)])
        response = await harness.move(to="earliest")
        assert response.json()["title"] == "TOPIC_AUTHORIZATION_FAILED"
        assert "'t'" not in response.json()["detail"]
        await harness.node.access.add_acls([acl(everyone, name="t")])
        assert (await harness.move(to="earliest")).status == 200
