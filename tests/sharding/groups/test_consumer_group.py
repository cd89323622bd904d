"""The consumer group protocol (KIP-848) with random members that lose responses or leave, and both assignors."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sharding.errors import (
    FencedMemberEpochError,
    UnknownMemberError,
    UnreleasedInstanceIdError,
    UnsupportedAssignorError,
)
from sharding.groups.assignors import Partition, Subscriber, assign_range, assign_uniform
from sharding.groups.consumer_group import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    STATIC_LEAVE_EPOCH,
    ConsumerGroupState,
    ConsumerHeartbeat,
    GroupUpdate,
    HeartbeatResult,
    TopicMetadata,
    is_settled,
    iter_owned_partitions,
    try_idle_response,
)

IDS = {f"t{number}": bytes([number]) * 16 for number in range(4)}


def make_topics(counts: list[int]) -> TopicMetadata:
    ids = {name: IDS[name] for name, count in zip(IDS, counts, strict=False) if count}
    return TopicMetadata(
        ids, {ids[name]: counts[int(name[1])] for name in ids}, {"t[01]": [n for n in ids if n in "t0 t1"]}
    )


def handle_heartbeat(update: GroupUpdate, heartbeat: ConsumerHeartbeat) -> HeartbeatResult:
    """Apply a single heartbeat to the group, and return its response."""
    applied = update.apply_request(heartbeat)
    update.update_targets()
    return update.respond(applied)


class ModelMember:
    """A member's own state: its last assignment and the partitions that it currently owns."""

    def __init__(self, member_id: str, names: tuple[str, ...]) -> None:
        self.member_id = member_id
        self.names = names
        self.epoch = JOIN_EPOCH
        self.owned = frozenset[Partition]()
        self.assignment = frozenset[Partition]()

    def heartbeat(self) -> ConsumerHeartbeat:
        if self.epoch == JOIN_EPOCH:
            self.owned = self.assignment = frozenset()
            return ConsumerHeartbeat(self.member_id, JOIN_EPOCH, names=self.names, owned=frozenset())
        return ConsumerHeartbeat(self.member_id, self.epoch, owned=self.owned)

    def on_response(self, response: HeartbeatResult) -> None:
        self.epoch = response.epoch
        self.assignment = self.assignment if response.assigned is None else response.assigned
        # The client revokes and acquires partitions immediately.
        self.owned = self.assignment


class GroupModel:
    def __init__(self, chance: Random) -> None:
        self.rng = chance
        self.state = ConsumerGroupState("g")
        self.topics = make_topics([3, 5, 0, 2])
        self.clients: dict[str, ModelMember] = {}
        self.count = 0

    def write(self, update: GroupUpdate) -> None:
        if (change := update.to_change()) is not None:
            self.state.apply(change)
        assigned = list(iter_owned_partitions(self.state))
        assert len(assigned) == len(set(assigned)), "a partition is assigned to two members"

    def heartbeat(self, client: ModelMember, *, is_response_lost: bool = False) -> None:
        update = GroupUpdate(self.state, self.topics, members_max=100)
        try:
            response = handle_heartbeat(update, client.heartbeat())
        except FencedMemberEpochError, UnknownMemberError:
            client.epoch = JOIN_EPOCH
            return
        self.write(update)
        if not is_response_lost:
            client.on_response(response)

    def step(self) -> None:
        match self.rng.randrange(12):
            case 0 if len(self.clients) < 6:
                self.count += 1
                names = tuple(self.rng.sample(list(IDS), self.rng.randint(1, 4)))
                self.clients[f"m{self.count}"] = ModelMember(f"m{self.count}", names)
            case 1 if self.clients:
                client = self.clients.pop(self.rng.choice(list(self.clients)))
                update = GroupUpdate(self.state, self.topics, members_max=100)
                if client.member_id in self.state.members:
                    # The member leaves explicitly, or its session expires.
                    if self.rng.random() < 0.5:
                        handle_heartbeat(update, ConsumerHeartbeat(client.member_id, LEAVE_EPOCH))
                    else:
                        update.remove(client.member_id)
                        update.update_targets()
                    self.write(update)
            case 2:
                self.topics = make_topics([self.rng.choice([0, 1, 3, 7]) for _ in range(4)])
            case _ if self.clients:
                self.heartbeat(self.rng.choice(list(self.clients.values())), is_response_lost=self.rng.random() < 0.2)
            case _:
                pass


@given(st.randoms(use_true_random=False), st.integers(1, 150))
def test_no_partition_has_two_owners_and_each_eventually_has_one(chance: Random, count: int) -> None:
    model = GroupModel(chance)
    for _ in range(count):
        model.step()
    for _ in range(12):
        for client in model.clients.values():
            model.heartbeat(client)
    assert is_settled(model.state)
    subscribed = {name for client in model.clients.values() for name in client.names if name in model.topics.ids}
    counts = model.topics.partition_counts
    expected = {(IDS[name], index) for name in subscribed for index in range(counts[IDS[name]])}
    assert set(iter_owned_partitions(model.state)) == expected
    assert {client.member_id: client.owned for client in model.clients.values()} == {
        name: member.assigned for name, member in model.state.members.items()
    }


def make_update(model: GroupModel) -> GroupUpdate:
    return GroupUpdate(model.state, model.topics, members_max=2)


def test_invalid_heartbeats_get_specific_errors_and_idle_ones_change_nothing() -> None:
    model = GroupModel(Random(1))
    update = make_update(model)
    response = handle_heartbeat(update, ConsumerHeartbeat("a", JOIN_EPOCH, "i", names=("t0",), owned=frozenset()))
    assert response == ("a", 1, frozenset((IDS["t0"], index) for index in range(3)))
    model.write(update)
    for heartbeat, error in [
        (ConsumerHeartbeat("b", 3), UnknownMemberError),
        (ConsumerHeartbeat("a", 1, "j"), UnknownMemberError),
        (ConsumerHeartbeat("a", 3, "i"), FencedMemberEpochError),
        (ConsumerHeartbeat("b", JOIN_EPOCH, "i"), UnreleasedInstanceIdError),
        (ConsumerHeartbeat("b", JOIN_EPOCH, assignor="best"), UnsupportedAssignorError),
    ]:
        with pytest.raises(error):
            handle_heartbeat(make_update(model), heartbeat)
    # An idle heartbeat changes nothing, so nothing is written.
    for heartbeat in (ConsumerHeartbeat("a", 1, "i"), ConsumerHeartbeat("a", 1)):
        update = make_update(model)
        assert handle_heartbeat(update, heartbeat) == try_idle_response(model.state, heartbeat) == ("a", 1, None)
        assert update.to_change() is None


def test_a_member_that_lost_a_response_receives_its_assignment_again() -> None:
    model = GroupModel(Random(1))
    for name in ("a", "b"):
        model.write(
            (
                update := make_update(model),
                handle_heartbeat(update, ConsumerHeartbeat(name, JOIN_EPOCH, names=("t0",), owned=frozenset())),
            )[0]
        )
    given = model.state.members["a"].target
    for _ in range(2):
        response = handle_heartbeat(update := make_update(model), ConsumerHeartbeat("a", 1, owned=given))
        model.write(update)
    assert response == ("a", 2, given)
    assert handle_heartbeat(make_update(model), ConsumerHeartbeat("a", 1)) == response


def test_a_returning_static_member_gets_its_previous_assignment() -> None:
    model = GroupModel(Random(1))
    for heartbeat in [
        ConsumerHeartbeat("a", JOIN_EPOCH, "i", names=("t1",)),
        ConsumerHeartbeat("b", JOIN_EPOCH, names=("t1",)),
    ]:
        model.write((update := make_update(model), handle_heartbeat(update, heartbeat))[0])
    before = model.state.members["a"].target
    model.write(
        (update := make_update(model), handle_heartbeat(update, ConsumerHeartbeat("a", STATIC_LEAVE_EPOCH, "i")))[0]
    )
    model.write(
        (
            update := make_update(model),
            handle_heartbeat(update, ConsumerHeartbeat("c", JOIN_EPOCH, "i", names=("t1",))),
        )[0]
    )
    assert model.state.members["c"].target == before
    assert "a" not in model.state.members


def subscribers(chance: Random, count: int, *, is_even: bool) -> list[Subscriber]:
    ids = list(IDS.values())
    return [
        Subscriber(f"m{at}", frozenset(ids if is_even else chance.sample(ids, chance.randint(0, 4))), frozenset())
        for at in range(count)
    ]


@given(st.randoms(use_true_random=False), st.integers(1, 9), st.booleans())
def test_assignors_assign_each_partition_once_and_the_uniform_assignor_balances(
    chance: Random, count: int, is_even: bool
) -> None:
    members = subscribers(chance, count, is_even=is_even)
    counts = {topic_id: chance.randint(1, 9) for topic_id in IDS.values()}
    subscribed = {(t, i) for t in frozenset().union(*(one.topics for one in members)) for i in range(counts[t])}
    for assign in (assign_uniform, assign_range):
        targets = assign(members, counts)
        assigned = [partition for share in targets.values() for partition in share]
        assert len(assigned) == len(subscribed)
        assert set(assigned) == subscribed
        assert all(partition[0] in one.topics for one in members for partition in targets[one.member_id])
    loads = [len(share) for share in assign_uniform(members, counts).values()]
    if is_even:
        assert max(loads) - min(loads) <= 1


@given(st.randoms(use_true_random=False), st.integers(1, 9))
def test_a_new_member_causes_only_its_own_partitions_to_move(chance: Random, count: int) -> None:
    members = subscribers(chance, count, is_even=True)
    counts = {topic_id: chance.randint(1, 9) for topic_id in IDS.values()}
    before = assign_uniform(members, counts)
    again = [one._replace(previous=before[one.member_id]) for one in members]
    assert assign_uniform(again, counts) == before
    new = Subscriber("new", frozenset(IDS.values()), frozenset())
    after = assign_uniform([*again, new], counts)
    moved = sum(len(before[name] - after[name]) for name in before)
    assert moved == len(after["new"])


def test_the_uniform_assignor_scales_to_thousands_of_topics() -> None:
    """It runs on the event loop. At this size, a quadratic search would exceed the test's timeout."""
    counts = {number.to_bytes(16, "big"): 1 for number in range(40_000)}
    old = Subscriber("old", frozenset(counts), frozenset((topic_id, 0) for topic_id in counts))
    targets = assign_uniform([old, Subscriber("new", frozenset(counts), frozenset())], counts)
    assert [len(share) for share in targets.values()] == [20_000, 20_000]
