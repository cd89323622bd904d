"""The group coordinator on real shards with an in-memory log: durability, restarts and loss of leadership."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from itertools import count
from unittest.mock import AsyncMock

import pytest

from raft.errors import LogFullError
from sharding.access.interfaces import ANONYMOUS
from sharding.api.groups import CommittedOffset, GroupsApi, JoinResult, SyncResult
from sharding.api.transactions import OffsetCommitSpec
from sharding.cluster.data_shards import DATA_COMMANDS
from sharding.errors import (
    ClosingError,
    CoordinatorLoadingError,
    CoordinatorNotAvailableError,
    GroupMaxSizeReachedError,
    GroupNotFoundError,
    GroupSubscribedToTopicError,
    IllegalGenerationError,
    InvalidGroupIdError,
    MemberIdRequiredError,
    NonEmptyGroupError,
    NotCoordinatorError,
    OffsetMetadataTooLargeError,
    RebalanceInProgressError,
    TimedOutError,
    UnknownMemberError,
)
from sharding.groups.coordinator_state import SLOT_COUNT, GroupSlots, compute_slot
from sharding.groups.service import GroupService
from sharding.groups.subscribed_topics import NO_TOPICS, KnownTopics, SubscribedTopics
from sharding.groups.values import GroupLimits, TransactionRef
from sharding.shards.commands.table import decode_body
from sharding.shards.shard import Shard, ShardResources
from tests.sharding.groups.group_driver import SESSION_MS, make_join_spec
from tests.sharding.groups.test_offsets_and_slots import subscription
from tests.support.fake_clock import FakeClock
from tests.support.memory_access import memory_access
from tests.support.memory_group import MemoryDisk, MemoryGroup

LOG = logging.getLogger("test")
LIMITS = GroupLimits(initial_rebalance_delay_ms=0)
WALL_MS = 1_700_000_000_000
ORDERS = ("orders", 0)
_ids = count(1)


async def run_ready_callbacks(count_: int = 6) -> None:
    """Yield to the event loop, so that all ready callbacks run."""
    for _ in range(count_):
        await asyncio.sleep(0)


class CoordinatorNode:
    """One incarnation of a node with one shard that holds all coordinator slots. Its disk outlives it."""

    def __init__(self, disk: MemoryDisk | None = None, limits: GroupLimits = LIMITS, *, leads: bool = True) -> None:
        self.disk = disk or MemoryDisk()
        self.clock = FakeClock()
        self.mirror_ids: dict[str, bytes] = {}
        self.shard = Shard(
            1,
            resources=ShardResources.make_unshared(),
            call_soon=self._call_soon,
            logger=LOG,
            sections=[GroupSlots()],
            table=DATA_COMMANDS,
        )
        self.raft = MemoryGroup(self.shard, self.disk)
        self.shard.attach(self.raft)
        self.groups = GroupService(
            SubscribedTopics(lambda: NO_TOPICS, AsyncMock(), lambda: False, memory_access([ANONYMOUS])),
            limits=limits,
            clock=self.clock,
            wall_ms=lambda: WALL_MS,
            new_id=lambda: str(next(_ids)),
            find_mirror_id=self.mirror_ids.get,
            logger=LOG,
        )
        self.raft.replay()
        self.groups.serve(self.shard, range(SLOT_COUNT))
        if leads:
            self.raft.lead()
            self.clock.advance(0)

    @staticmethod
    def _call_soon(callback: Callable[[], object]) -> object:
        return asyncio.get_running_loop().call_soon(callback)

    def crash(self) -> "CoordinatorNode":
        """Return a new incarnation of the node that uses the same disk."""
        return CoordinatorNode(self.disk)

    def logged(self) -> list[str]:
        """Return the names of the commands on disk."""
        return [
            type(command).__name__
            for _, body in self.disk.entries
            for command, _ in decode_body(DATA_COMMANDS, memoryview(body))
        ]

    async def settle(self, ms: int = 0) -> None:
        await run_ready_callbacks()
        self.clock.advance(ms)
        await run_ready_callbacks()

    def begin(self, call: Awaitable[object]) -> "asyncio.Future[object]":
        return asyncio.ensure_future(call)

    async def stable(self, group_id: str = "g", **fields: object) -> str:
        """Form a stable group with one member whose assignment is b'all', and return the member id."""
        joining = self.begin(self.groups.join(make_join_spec(group_id=group_id, **fields)))  # type: ignore[arg-type]
        await self.settle()
        joined = joining.result()
        assert isinstance(joined, JoinResult)
        instance = fields.get("instance_id")
        assert instance is None or isinstance(instance, str)
        synced = await self.groups.sync(
            group_id, joined.generation, joined.member_id, instance, {joined.member_id: b"all"}
        )
        assert synced.assignment == b"all"
        return joined.member_id

    async def commit(self, offset: int, group_id: str = "g", member_id: str = "", generation: int = -1) -> None:
        await self.groups.commit(group_id, generation, member_id, None, {ORDERS: CommittedOffset(offset=offset)})

    async def offset(self, group_id: str = "g") -> int | None:
        found = await self.groups.fetch(group_id, [ORDERS])
        return found[ORDERS].offset if ORDERS in found else None


def test_the_group_service_implements_the_groups_api() -> None:
    names = [name for name in dir(GroupsApi) if not name.startswith("_")]
    assert all(callable(getattr(GroupService, name)) for name in names)


async def test_join_sync_heartbeat_leave() -> None:
    node = CoordinatorNode()
    member_id = await node.stable(client_id="app")
    assert member_id.startswith("app-")
    node.groups.heartbeat("g", 1, member_id, None)
    result = node.groups.describe("g")
    assert (result.state, result.generation, result.members[0].assignment) == ("Stable", 1, b"all")
    assert await node.groups.leave("g", [(member_id, None)]) == [None]
    await node.settle()
    assert node.groups.describe("g").state == "Empty"
    assert node.logged() == ["SaveGroup", "SaveGroup"]


async def test_member_id_is_required_and_then_known() -> None:
    node = CoordinatorNode()
    with pytest.raises(MemberIdRequiredError) as result:
        await node.groups.join(make_join_spec(needs_known_member_id=True))
    member_id = result.value.member_id
    joining = node.begin(node.groups.join(make_join_spec(member_id, needs_known_member_id=True)))
    await node.settle()
    joined = joining.result()
    assert isinstance(joined, JoinResult)
    assert joined.member_id == member_id


async def test_sync_responds_only_after_the_save_is_committed() -> None:
    node = CoordinatorNode()
    joinings = [node.begin(node.groups.join(make_join_spec())) for _ in range(2)]
    await node.settle()
    leader, follower = (each.result() for each in joinings)
    assert isinstance(leader, JoinResult)
    assert isinstance(follower, JoinResult)
    node.raft.is_paused = True
    syncs = [
        node.begin(node.groups.sync("g", 1, follower.member_id, None, {})),
        node.begin(node.groups.sync("g", 1, leader.member_id, None, {follower.member_id: b"F"})),
    ]
    await node.settle()
    assert node.raft.pending_count == 1
    assert not any(each.done() for each in syncs)
    node.raft.release()
    await node.settle()
    assert [each.result().assignment for each in syncs] == [b"F", b""]  # type: ignore[attr-defined]


async def test_an_offset_commit_is_acknowledged_and_visible_only_after_the_log_commits_it() -> None:
    node = CoordinatorNode()
    member_id = await node.stable()
    await node.commit(1, member_id=member_id, generation=1)
    node.raft.is_paused = True
    committing = node.begin(node.commit(2, member_id=member_id, generation=1))
    await node.settle()
    assert not committing.done()
    fetching = node.begin(node.offset())
    await node.settle()
    assert not fetching.done(), "a fetch must see what was committed before it"
    node.raft.release()
    await node.settle()
    assert committing.done()
    assert fetching.result() == 2


async def test_restart_keeps_members_assignments_and_offsets() -> None:
    node = CoordinatorNode()
    member_id = await node.stable()
    static_id = await node.stable("s", instance_id="i")
    await node.commit(41, member_id=member_id, generation=1)
    await node.commit(7, "simple")
    again = node.crash()
    assert again.groups.describe("g") == node.groups.describe("g")
    again.groups.heartbeat("g", 1, member_id, None)
    synced = await again.groups.sync("s", 1, static_id, "i", {})
    assert synced.assignment == b"all"
    assert (await again.offset(), await again.offset("simple")) == (41, 7)
    found = await again.groups.fetch("g", None)
    assert found == {ORDERS: CommittedOffset(offset=41, leader_epoch=-1, metadata="", commit_ms=WALL_MS)}


async def test_session_timers_start_again_after_a_restart_even_without_requests() -> None:
    node = CoordinatorNode()
    await node.stable()
    again = node.crash()
    await again.settle(SESSION_MS - 1)
    assert again.groups.describe("g").state == "Stable"
    await again.settle(1)
    assert again.groups.describe("g").state == "Empty"
    assert again.crash().groups.describe("g").state == "Empty"


async def test_restart_from_a_checkpoint_and_the_tail_after_it() -> None:
    node = CoordinatorNode()
    member_id = await node.stable()
    await node.commit(1, member_id=member_id, generation=1)
    node.shard.save_checkpoint()
    await node.commit(2, member_id=member_id, generation=1)
    await node.commit(3, "other")
    again = node.crash()
    assert (await again.offset(), await again.offset("other")) == (2, 3)
    again.groups.heartbeat("g", 1, member_id, None)


async def test_unfinished_rebalance_starts_again_after_a_restart() -> None:
    node = CoordinatorNode()
    member_id = await node.stable()
    newcomer = node.begin(node.groups.join(make_join_spec()))
    rejoining = node.begin(node.groups.join(make_join_spec(member_id)))
    await node.settle()
    joined = newcomer.result()
    assert isinstance(joined, JoinResult)
    assert rejoining.done()
    again = node.crash()
    with pytest.raises(IllegalGenerationError):
        again.groups.heartbeat("g", 2, member_id, None)
    with pytest.raises(UnknownMemberError):
        again.groups.heartbeat("g", 2, joined.member_id, None)
    again.groups.heartbeat("g", 1, member_id, None)


async def test_until_the_shard_leads_the_coordinator_is_loading() -> None:
    node = CoordinatorNode(leads=False)
    with pytest.raises(CoordinatorLoadingError):
        await node.groups.join(make_join_spec())
    with pytest.raises(CoordinatorLoadingError):
        await node.commit(1)
    with pytest.raises(CoordinatorLoadingError):
        await node.offset()
    with pytest.raises(CoordinatorLoadingError):
        node.groups.describe("g")
    with pytest.raises(CoordinatorLoadingError):
        node.groups.list()
    # Clients treat COORDINATOR_LOAD_IN_PROGRESS as fatal for these two requests.
    node.groups.heartbeat("g", 1, "m", None)
    with pytest.raises(RebalanceInProgressError):
        await node.groups.sync("g", 1, "m", None, {})
    node.raft.lead()
    assert node.groups.list() == []


async def test_waiting_requests_fail_with_not_coordinator_when_leadership_ends() -> None:
    node = CoordinatorNode()
    member_id = await node.stable()
    joining = node.begin(node.groups.join(make_join_spec()))
    await node.settle()
    node.raft.is_paused = True
    committing = node.begin(node.commit(5, "simple"))
    committing_too = node.begin(node.commit(6, member_id=member_id, generation=1))
    deleting = node.begin(node.groups.delete("simple"))
    await node.settle()
    node.raft.step_down()
    await node.settle()
    for waiting in (joining, committing, committing_too, deleting):
        assert isinstance(waiting.exception(), NotCoordinatorError), waiting
    with pytest.raises(NotCoordinatorError):
        node.groups.heartbeat("g", 1, member_id, None)
    with pytest.raises(NotCoordinatorError):
        await node.offset()
    assert node.groups.list() == []
    assert len(node.groups._deadlines) == 0


async def test_deposed_leader_without_a_successor_does_not_report_loading() -> None:
    node = CoordinatorNode()
    node.raft.step_down(None)
    with pytest.raises(NotCoordinatorError):
        node.groups.describe("g")


async def test_lost_save_leaves_the_last_generation_to_the_next_leader() -> None:
    node = CoordinatorNode()
    member_id = await node.stable()
    rejoining = node.begin(node.groups.join(make_join_spec(member_id)))
    await node.settle()
    assert rejoining.result().generation == 2  # type: ignore[attr-defined]
    node.raft.is_paused = True
    syncing = node.begin(node.groups.sync("g", 2, member_id, None, {member_id: b"new"}))
    await node.settle()
    node.raft.step_down()
    node.raft.is_paused = False
    await node.settle()
    assert isinstance(syncing.exception(), NotCoordinatorError)
    node.raft.lead()
    result = node.groups.describe("g")
    assert (result.generation, result.members[0].assignment) == (1, b"all")


async def test_full_disk_is_reported_as_a_temporarily_unavailable_coordinator() -> None:
    node = CoordinatorNode()
    member_id = await node.stable()
    node.raft.rejection = LogFullError("full")
    with pytest.raises(CoordinatorNotAvailableError):
        await node.commit(1, member_id=member_id, generation=1)
    rejoining = node.begin(node.groups.join(make_join_spec(member_id)))
    await node.settle()
    assert rejoining.done()
    with pytest.raises(CoordinatorNotAvailableError):
        await node.groups.sync("g", 2, member_id, None, {})
    node.raft.rejection = None
    assert node.groups.describe("g").state == "PreparingRebalance"


async def test_emptied_group_whose_save_failed_does_not_come_back_by_itself() -> None:
    node = CoordinatorNode()
    await node.stable()
    node.raft.rejection = LogFullError("full")
    await node.settle(SESSION_MS)
    node.raft.rejection = None
    assert node.groups.describe("g").state == "Empty"
    assert node.groups.describe("g").generation == 2


async def test_cancelled_request_does_not_disturb_the_group() -> None:
    node = CoordinatorNode()
    first = node.begin(node.groups.join(make_join_spec()))
    second = node.begin(node.groups.join(make_join_spec()))
    await run_ready_callbacks()
    first.cancel()
    await node.settle()
    joined = second.result()
    assert isinstance(joined, JoinResult)
    assert joined.generation == 1
    node.raft.is_paused = True
    committing = node.begin(node.commit(1, "simple"))
    await run_ready_callbacks()
    committing.cancel()
    await run_ready_callbacks()
    node.raft.release()
    node.raft.is_paused = False
    await run_ready_callbacks()
    assert await node.offset("simple") == 1


async def test_commit_rules() -> None:
    node = CoordinatorNode()
    member_id = await node.stable()
    with pytest.raises(UnknownMemberError):
        await node.commit(1)
    with pytest.raises(UnknownMemberError):
        await node.commit(1, member_id="stranger", generation=1)
    with pytest.raises(IllegalGenerationError):
        await node.commit(1, member_id=member_id, generation=2)
    with pytest.raises(IllegalGenerationError):
        await node.commit(1, "unknown", member_id, 1)
    with pytest.raises(OffsetMetadataTooLargeError):
        await node.groups.commit("simple", -1, "", None, {ORDERS: CommittedOffset(offset=1, metadata="x" * 5_000)})
    await node.groups.commit("simple", -1, "", None, {})
    assert node.groups.describe("simple").state == "Dead"
    assert await node.offset() is None


async def test_offsets_may_be_stored_under_the_empty_group_id_but_members_need_a_name() -> None:
    node = CoordinatorNode()
    await node.commit(3, "")
    assert await node.offset("") == 3
    assert [each.group_id for each in node.crash().groups.list()] == [""]
    with pytest.raises(InvalidGroupIdError):
        await node.groups.join(make_join_spec(group_id=""))
    with pytest.raises(InvalidGroupIdError):
        await node.commit(3, "\ud800")


async def test_list_and_describe_distinguish_live_idle_and_unknown_groups() -> None:
    node = CoordinatorNode()
    await node.stable("live")
    await node.commit(1, "simple")
    left = await node.stable("left")
    await node.groups.leave("left", [(left, None)])
    await node.settle()
    for result in (node.groups, node.crash().groups):
        assert {each.group_id: (each.state, each.protocol_type, each.generation) for each in result.list()} == {
            "live": ("Stable", "consumer", 1),
            "simple": ("Empty", "", 0),
            "left": ("Empty", "consumer", 2),
        }
        assert result.describe("left").state == "Empty"
        assert result.describe("never").state == "Dead"


async def test_deleted_group_is_gone_with_its_offsets_also_after_a_restart() -> None:
    node = CoordinatorNode()
    member_id = await node.stable()
    await node.commit(1, member_id=member_id, generation=1)
    with pytest.raises(NonEmptyGroupError):
        await node.groups.delete("g")
    with pytest.raises(GroupNotFoundError):
        await node.groups.delete("never")
    await node.groups.leave("g", [(member_id, None)])
    await node.groups.delete("g")
    again = node.crash()
    for each in (node, again):
        assert each.groups.list() == []
        assert await each.offset() is None
    with pytest.raises(UnknownMemberError):
        await node.groups.join(make_join_spec(member_id))
    assert await node.stable()


async def test_group_that_is_being_deleted_rejects_further_requests() -> None:
    node = CoordinatorNode()
    await node.commit(1)
    node.raft.is_paused = True
    deleting = node.begin(node.groups.delete("g"))
    await run_ready_callbacks()
    with pytest.raises(CoordinatorNotAvailableError):
        await node.commit(2)
    with pytest.raises(CoordinatorNotAvailableError):
        await node.groups.join(make_join_spec())
    with pytest.raises(GroupNotFoundError):
        await node.groups.delete("g")
    assert node.groups.list() == []
    deleting.cancel()
    await run_ready_callbacks()
    with pytest.raises(CoordinatorNotAvailableError):
        await node.commit(2)
    node.raft.release()
    await run_ready_callbacks()
    assert node.groups.describe("g").state == "Dead"
    node.raft.is_paused = False
    await node.commit(3)
    assert await node.offset() == 3


async def test_deletion_that_could_not_be_written_is_undone() -> None:
    node = CoordinatorNode()
    await node.commit(1)
    node.raft.rejection = LogFullError("full")
    with pytest.raises(CoordinatorNotAvailableError):
        await node.groups.delete("g")
    node.raft.rejection = None
    await node.commit(2)
    assert await node.offset() == 2
    node.shard.stop_admitting()
    with pytest.raises(ClosingError):
        await node.groups.delete("g")
    assert node.groups.describe("g").state == "Empty"


async def test_offsets_of_consumed_topics_are_not_deleted() -> None:
    node = CoordinatorNode()
    member_id = await node.stable(protocols=[("range", subscription("orders"))])
    offsets = {ORDERS: CommittedOffset(offset=1), ("old", 0): CommittedOffset(offset=2)}
    await node.groups.commit("g", 1, member_id, None, offsets)
    kept, gone, absent = await node.groups.delete_offsets("g", [ORDERS, ("old", 0), ("old", 9)])
    assert isinstance(kept, GroupSubscribedToTopicError)
    assert gone is absent is None
    assert set(await node.groups.fetch("g", None)) == {ORDERS}
    await node.groups.leave("g", [(member_id, None)])
    assert await node.groups.delete_offsets("g", [ORDERS]) == [None]
    assert await node.crash().offset() is None


async def test_offsets_of_unknown_groups_and_foreign_protocols_are_not_deleted() -> None:
    node = CoordinatorNode()
    with pytest.raises(GroupNotFoundError):
        await node.groups.delete_offsets("never", [ORDERS])
    await node.stable(protocol_type="connect")
    with pytest.raises(NonEmptyGroupError):
        await node.groups.delete_offsets("g", [ORDERS])


async def test_offsets_are_deleted_with_their_topic() -> None:
    node = CoordinatorNode()
    await node.groups.commit(
        "a", -1, "", None, {ORDERS: CommittedOffset(offset=1), ("t", 0): CommittedOffset(offset=2)}
    )
    await node.commit(1, "b")
    await node.groups.forget_topic("orders")
    again = node.crash()
    assert set(await again.groups.fetch("a", None)) == {("t", 0)}
    assert again.groups.describe("b").state == "Dead"


async def test_a_transaction_commits_no_offsets_of_a_topic_that_is_deleted() -> None:
    node = CoordinatorNode()
    offsets = {ORDERS: CommittedOffset(offset=1), ("t", 0): CommittedOffset(offset=2)}
    for group_id, brought in (("a", offsets), ("b", {ORDERS: CommittedOffset(offset=3)})):
        spec = OffsetCommitSpec(group_id, -1, "", None, brought)
        assert await node.groups.add_txn_offsets(spec, TransactionRef(1, 0, 3), is_first=True)
    await node.groups.forget_topic("orders")
    for group_id in ("a", "b"):
        await node.groups.end_transaction(group_id, 1, 3, is_commit=True)
    assert set(await node.groups.fetch("a", None)) == {("t", 0)}
    assert node.groups.describe("b").state == "Dead"


async def test_groups_of_a_slot_are_bounded() -> None:
    node = CoordinatorNode(limits=GroupLimits(groups_per_slot_max=1))
    names = [name for name in map(str, range(1_000)) if compute_slot(name) == compute_slot("g")]
    await node.commit(1)
    with pytest.raises(GroupMaxSizeReachedError):
        await node.commit(1, names[0])
    with pytest.raises(GroupMaxSizeReachedError):
        await node.groups.join(make_join_spec(group_id=names[0]))
    await node.commit(2)
    await node.groups.delete("g")
    await node.commit(1, names[0])


async def test_idle_groups_use_no_memory_and_no_timer() -> None:
    node = CoordinatorNode()
    for n in range(200):
        await node.commit(1, f"simple-{n}")
        with pytest.raises(MemberIdRequiredError):
            await node.groups.join(make_join_spec(group_id=f"never-{n}", needs_known_member_id=True))
        with pytest.raises(UnknownMemberError):
            await node.groups.join(make_join_spec("stranger", group_id=f"stranger-{n}"))
    await node.settle(SESSION_MS)
    partitions = node.groups._slots.values()
    assert sum(len(partition.coordinator._live) for partition in partitions if partition.coordinator) == 0
    assert len(node.groups._deadlines) == 0
    assert node.clock.timer_count == 0


async def test_closing_the_coordinator_fails_waiting_requests() -> None:
    node = CoordinatorNode(limits=GroupLimits(initial_rebalance_delay_ms=3_000))
    joining = node.begin(node.groups.join(make_join_spec()))
    await node.settle()
    node.groups.close()
    await node.settle()
    assert isinstance(joining.exception(), ClosingError)
    with pytest.raises(ClosingError):
        node.groups.heartbeat("g", 1, "m", None)
    assert node.clock.timer_count == 0
    node.raft.step_down()
    node.raft.lead()


async def test_group_whose_slot_is_on_another_node_is_not_coordinated_here() -> None:
    node = CoordinatorNode()
    other = GroupService(
        SubscribedTopics(lambda: NO_TOPICS, AsyncMock(), lambda: False, memory_access([ANONYMOUS])),
        limits=LIMITS,
        clock=node.clock,
        wall_ms=lambda: 0,
        new_id=lambda: "x",
        find_mirror_id=lambda _name: None,
        logger=LOG,
    )
    other.serve(node.shard, [compute_slot("g")])
    assert other.describe("g").state == "Dead"
    elsewhere = next(name for name in map(str, range(100)) if compute_slot(name) != compute_slot("g"))
    with pytest.raises(NotCoordinatorError):
        other.describe(elsewhere)


async def test_two_hundred_groups_rebalance_and_commit_side_by_side() -> None:
    node = CoordinatorNode()
    members = await asyncio.gather(*(node_member(node, f"g{n}") for n in range(200)))
    await asyncio.gather(*(node.commit(n, f"g{n}", member, 1) for n, member in enumerate(members)))
    again = node.crash()
    assert [await again.offset(f"g{n}") for n in range(200)] == list(range(200))
    assert {each.state for each in again.groups.list()} == {"Stable"}


async def node_member(node: CoordinatorNode, group_id: str) -> str:
    joining = node.begin(node.groups.join(make_join_spec(group_id=group_id)))
    await node.settle()
    joined = await joining
    assert isinstance(joined, JoinResult)
    synced = await node.groups.sync(group_id, 1, joined.member_id, None, {joined.member_id: group_id.encode()})
    assert isinstance(synced, SyncResult)
    assert synced.assignment == group_id.encode()
    return joined.member_id


async def test_a_recreated_topic_has_no_offsets() -> None:
    node = CoordinatorNode()
    for topic_id, found in ((b"first", None), (b"second", None), (b"second", 5)):
        node.groups.topics.known = lambda topic_id=topic_id: KnownTopics({"orders": (topic_id, 1)}, ["orders"])
        assert await node.offset() == found
        await node.commit(5)
        assert await node.offset() == 5


async def test_a_coordinator_with_a_stale_catalog_keeps_the_offsets_of_a_new_topic() -> None:
    node = CoordinatorNode()
    topic_ids = [b"second"]
    node.groups.topics.known = lambda: KnownTopics({"orders": (topic_ids[0], 1)}, ["orders"])
    await node.commit(5)
    topic_ids[0] = b"first"

    async def catch_up() -> None:
        topic_ids[0] = b"second"

    node.groups.topics.barrier = catch_up
    assert await node.offset() == 5
    topic_ids[0] = b"first"
    await node.commit(6)
    assert (topic_ids, await node.offset()) == ([b"second"], 6)
    # The coordinator cannot learn the topic's id, so later commits are stored under the topic's name only.
    topic_ids[0] = b"first"
    node.groups.topics.is_cut_off = lambda: True
    await node.commit(7)
    topic_ids[0] = b"second"
    assert await node.offset() == 7


async def test_offsets_of_a_recreated_topic_wait_for_the_catalog() -> None:
    node = CoordinatorNode()
    node.groups.topics.known = lambda: KnownTopics({"orders": (b"first", 1)}, ["orders"])
    await node.commit(5)
    node.groups.topics.known = lambda: KnownTopics({"orders": (b"second", 1)}, ["orders"])

    async def catch_up() -> None:
        raise TimedOutError("no leader")

    node.groups.topics.barrier = catch_up
    with pytest.raises(CoordinatorLoadingError, match="no leader"):
        await node.offset()


async def test_pending_offsets_of_an_open_transaction_are_reported() -> None:
    node = CoordinatorNode()
    await node.commit(5)
    spec = OffsetCommitSpec("g", -1, "", None, {ORDERS: CommittedOffset(offset=9)})
    assert await node.groups.add_txn_offsets(spec, TransactionRef(1, 0, 3), is_first=True)
    assert (await node.offset(), node.groups.get_unstable_offsets("g")) == (5, {ORDERS: 9})
    await node.groups.end_transaction("g", 1, 3, is_commit=True)
    assert (await node.offset(), node.groups.get_unstable_offsets("g")) == (9, {})
