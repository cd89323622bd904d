"""The coordinator of KIP-848 consumer groups: full disks, restarts, and concurrent requests of both protocols."""

import asyncio
from dataclasses import replace
from itertools import count

import pytest

from raft.errors import EntryTooLargeError, LogFullError
from sharding.access.interfaces import AclFilter, Principal, Requester
from sharding.api.groups import CommittedOffset, ConsumerHeartbeat
from sharding.api.transactions import OffsetCommitSpec
from sharding.errors import (
    GroupMaxSizeReachedError,
    GroupNotFoundError,
    MemberIdRequiredError,
    RebalanceInProgressError,
    StaleMemberEpochError,
)
from sharding.groups.consumer_group import GroupUpdate
from sharding.groups.consumer_group_coordinator import RETRY_MS, SESSION_MS
from sharding.groups.coordinator_state import compute_slot
from sharding.groups.subscribed_topics import KnownTopics
from sharding.groups.subscriptions import read_assignment
from sharding.groups.values import GroupLimits, TransactionRef
from tests.sharding.access.samples import acl
from tests.sharding.groups.group_driver import make_join_spec
from tests.sharding.groups.members import subscription_bytes
from tests.sharding.groups.test_group_coordinator import CoordinatorNode, run_ready_callbacks
from tests.support.polling import until_true

TOPICS = {"t": (b"t" * 16, 4), "u": (b"u" * 16, 2)}


def with_topics(node: CoordinatorNode) -> CoordinatorNode:
    node.groups.topics.known = lambda: KnownTopics(TOPICS, list(TOPICS))
    return node


async def join_group(node: CoordinatorNode, member_id: str, **fields: object) -> int:
    """Join group `g` with the consumer protocol, and return the member epoch."""
    response = await node.groups.consumer_heartbeat(
        "g", ConsumerHeartbeat(member_id, 0, owned=frozenset(), **({"names": ("t",)} | fields))
    )
    return response.epoch


async def test_a_transactional_commit_with_a_stale_epoch_or_an_unknown_group_is_rejected() -> None:
    node = with_topics(CoordinatorNode())
    first = await join_group(node, "a")
    await join_group(node, "b")
    owned = frozenset((TOPICS["t"][0], index) for index in range(4))
    await node.groups.consumer_heartbeat("g", ConsumerHeartbeat("a", first, owned=owned))
    await node.groups.consumer_heartbeat("g", ConsumerHeartbeat("a", first, owned=frozenset()))
    offsets = {("t", 0): CommittedOffset(offset=1)}
    for epoch in (first, 9):
        with pytest.raises(StaleMemberEpochError):
            await node.groups.commit("g", epoch, "a", None, offsets)
        with pytest.raises(StaleMemberEpochError):
            await node.groups.add_txn_offsets(
                OffsetCommitSpec("g", epoch, "a", None, offsets), TransactionRef(1, 0, 1), is_first=True
            )
    with pytest.raises(GroupNotFoundError):
        await node.groups.add_txn_offsets(
            OffsetCommitSpec("nobody", 1, "a", None, offsets), TransactionRef(1, 0, 1), is_first=True
        )


@pytest.mark.parametrize("is_full", [True, False])
async def test_an_expired_member_is_removed_as_soon_as_the_log_accepts_the_change(*, is_full: bool) -> None:
    node = with_topics(CoordinatorNode())
    await join_group(node, "a")
    node.raft.rejection = LogFullError("full") if is_full else EntryTooLargeError(2, 1)
    await node.settle(SESSION_MS)
    assert len(node.groups.describe("g").members) == 1
    node.raft.rejection = None
    await node.settle(RETRY_MS)
    assert node.groups.describe("g").members == ()


async def test_a_classic_member_that_joins_during_group_creation_becomes_a_member() -> None:
    node = with_topics(CoordinatorNode())
    node.raft.is_paused = True
    new = node.begin(join_group(node, "new"))
    await run_ready_callbacks()
    old = node.begin(node.groups.join(make_join_spec(protocols=[("range", subscription_bytes(["t"], frozenset()))])))
    await run_ready_callbacks()
    assert not old.done()
    node.raft.is_paused = False
    node.raft.release()
    await asyncio.wait([new, old])
    assert [one.is_classic for one in node.groups.describe("g").assigned] == [False, True]


async def test_an_abandoned_classic_rebalance_does_not_disturb_a_new_consumer_group() -> None:
    """A user starts a consumer, stops it, and starts it again with the other protocol."""
    node = with_topics(CoordinatorNode(limits=GroupLimits(initial_rebalance_delay_ms=3_000)))
    with pytest.raises(MemberIdRequiredError) as raised:
        await node.groups.join(make_join_spec(needs_known_member_id=True))
    first = node.begin(node.groups.join(make_join_spec(raised.value.member_id)))
    await run_ready_callbacks()
    assert await node.groups.leave("g", [(raised.value.member_id, None)]) == [None]
    await asyncio.wait([first])
    epoch = await join_group(node, "new")
    await node.settle(3_000)
    assert await node.groups.consumer_heartbeat("g", ConsumerHeartbeat("new", epoch)) == ("new", epoch, None)


async def test_pattern_subscriptions_survive_a_restart() -> None:
    node = with_topics(CoordinatorNode())
    await join_group(node, "a", names=None, pattern="u.*")
    epoch = await join_group(node, "b")
    again = with_topics(node.crash())
    assert await again.groups.consumer_heartbeat("g", ConsumerHeartbeat("b", epoch)) == ("b", epoch, None)
    assert [len(one.target) for one in again.groups.describe("g").assigned] == [2, 4]


async def test_an_expiry_after_a_restart_does_not_revoke_the_partitions_of_a_pattern_subscriber() -> None:
    node = with_topics(CoordinatorNode())
    await join_group(node, "a", names=None, pattern="u.*")
    subscription = subscription_bytes(["t"], frozenset())
    await node.groups.join(make_join_spec(protocols=[("range", subscription)], session_ms=6_000))
    again = with_topics(node.crash())
    again.clock.advance(6_000)
    await until_true(lambda: len(again.groups.describe("g").members) == 1, clock=again.clock)
    assert [len(one.target) for one in again.groups.describe("g").assigned] == [2]


async def test_new_groups_of_a_slot_are_bounded() -> None:
    node = with_topics(CoordinatorNode(limits=GroupLimits(groups_per_slot_max=1)))
    await join_group(node, "a")
    await join_group(node, "b")
    other = next(name for name in map(str, range(1_000)) if compute_slot(name) == compute_slot("g"))
    with pytest.raises(GroupMaxSizeReachedError):
        await node.groups.consumer_heartbeat(other, ConsumerHeartbeat("a", 0, names=("t",)))


async def test_idle_heartbeats_do_not_reconcile_the_group(monkeypatch: pytest.MonkeyPatch) -> None:
    """Members still receive the partitions that are added to a topic."""
    node, topics = CoordinatorNode(), dict(TOPICS)
    known = [KnownTopics(topics, list(topics))]
    node.groups.topics.known = lambda: known[0]
    epoch = await join_group(node, "a")
    calls = count()
    monkeypatch.setattr(
        GroupUpdate, "update_targets", lambda draft, look=GroupUpdate.update_targets: (next(calls), look(draft))[1]
    )
    for _ in range(20):
        assert await node.groups.consumer_heartbeat("g", ConsumerHeartbeat("a", epoch)) == ("a", epoch, None)
        await node.settle(SESSION_MS // 2)
    assert next(calls) == 0
    known[0] = KnownTopics(topics | {"t": (TOPICS["t"][0], 6)}, list(topics))
    response = await node.groups.consumer_heartbeat("g", ConsumerHeartbeat("a", epoch))
    assert (response.epoch, len(response.assigned or ())) == (epoch + 1, 6)


async def test_a_classic_save_may_complete_after_the_group_has_switched_protocols(
    caplog: pytest.LogCaptureFixture,
) -> None:
    node = with_topics(CoordinatorNode())
    member_id = await node.stable()
    node.raft.is_paused = True
    assert await node.groups.leave("g", [(member_id, None)]) == [None]
    committing = node.begin(node.commit(1))
    await run_ready_callbacks()
    new = node.begin(join_group(node, "new"))
    await run_ready_callbacks()
    node.raft.is_paused = False
    node.raft.release()
    await asyncio.wait([new, committing])
    assert (await node.offset(), caplog.records) == (1, [])


@pytest.mark.parametrize("subscription", [{"names": ("t",)}, {"names": None, "pattern": "t.*"}])
async def test_a_coordinator_with_a_stale_catalog_does_not_revoke_the_partitions_of_a_topic(
    subscription: dict[str, object],
) -> None:
    node = with_topics(CoordinatorNode())
    epoch = await join_group(node, "a", **subscription)
    again = node.crash()

    async def catch_up() -> None:
        with_topics(again)

    again.groups.topics.barrier = catch_up
    assert await again.groups.consumer_heartbeat("g", ConsumerHeartbeat("a", epoch)) == ("a", epoch, None)
    assert [len(one.target) for one in again.groups.describe("g").assigned] == [4]


async def test_a_classic_member_gets_its_full_assignment_from_a_newly_started_coordinator() -> None:
    node = with_topics(CoordinatorNode())
    await join_group(node, "new", names=("u",))
    spec = make_join_spec(protocols=[("range", subscription_bytes(["t"], frozenset()))])
    old = await node.groups.join(spec)
    again = node.crash()

    async def catch_up() -> None:
        with_topics(again)

    again.groups.topics.barrier = catch_up
    with pytest.raises(RebalanceInProgressError):
        await again.groups.sync("g", old.generation, old.member_id, None, {})
    old = await again.groups.join(replace(spec, member_id=old.member_id))
    synced = await again.groups.sync("g", old.generation, old.member_id, None, {})
    assert len(read_assignment(synced.assignment)) == 4


async def test_a_pattern_follows_the_acls_of_each_member_and_a_new_coordinator_keeps_the_assignment() -> None:
    node, known = CoordinatorNode(), KnownTopics(TOPICS, list(TOPICS))
    access, node.groups.topics.known = node.groups.topics.access, lambda: known
    users = {name: Requester(Principal(name), "127.0.0.1") for name in "ab"}
    await access.add_acls([acl(f"User:{name}", name="t") for name in users])
    epochs = {name: await join_group(node, name, names=(), pattern=".*", requester=users[name]) for name in users}
    owned = dict.fromkeys(users)

    async def list_readers_of_u() -> list[str]:
        for name in [*users] * 4:
            beat = ConsumerHeartbeat(name, epochs[name], owned=owned[name], requester=users[name])
            _, epochs[name], assigned = await node.groups.consumer_heartbeat("g", beat)
            owned[name] = None if assigned == owned[name] else assigned
        members = node.groups.describe("g").assigned
        return [one.member_id for one in members for topic_id, _ in one.partitions if topic_id == TOPICS["u"][0]]

    assert await list_readers_of_u() == []
    node, before = node.crash(), dict(epochs)
    node.groups.topics.access, node.groups.topics.known = access, lambda: known
    assert (await list_readers_of_u(), epochs) == ([], before)
    for name in "ba":
        await access.remove_acls([AclFilter(name="u")])
        await access.add_acls([acl(f"User:{name}", name="u")])
        assert await list_readers_of_u() == [name] * 2
