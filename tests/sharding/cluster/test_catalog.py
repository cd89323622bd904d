"""The catalog state machine: determinism, topic names, cuts, manifests, producer ids and node removal."""

from collections import Counter

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from sharding.cluster.catalog import Catalog, NodeRecord, ShardRecord, TopicRecord, check_new_name
from sharding.cluster.catalog_commands import (
    CATALOG_COMMANDS,
    AddPartitions,
    AllocateProducerIds,
    AssignSlots,
    CreateShard,
    CreateTopic,
    Cut,
    DeleteTopic,
    DropRuns,
    PublishRun,
    RegisterNode,
    ReplaceRuns,
    SetConfig,
)
from sharding.cluster.replicas.placement import choose_shards, distribute_slots
from sharding.errors import InvalidTopicError, TopicExistsError
from sharding.shards.commands.command import CommandPosition, StructCommand
from sharding.shards.commands.table import decode_body, encode
from sharding.shards.shard_state import ShardState

IDS = st.sampled_from([bytes([number]) * 16 for number in range(3)])
NUMBERS = st.integers(0, 3)
VIEWS = st.sampled_from([(("view.enabled", "true"),), (("view.enabled", None), ("schema", None))])
COMMANDS = st.one_of(
    st.builds(
        lambda number, disk: RegisterNode(NodeRecord(number, disk, "h", "k", 1, 2, None, 1)),
        NUMBERS,
        st.binary(max_size=2),
    ),
    st.builds(lambda number: CreateShard(ShardRecord(number, 1, (1,))), NUMBERS),
    st.builds(DeleteTopic, IDS),
    st.builds(
        SetConfig,
        IDS,
        st.tuples(st.tuples(st.sampled_from(["a", "b", "c"]), st.sampled_from([None, "1", "2"]))),
    ),
    st.builds(Cut, IDS, NUMBERS, st.just((1, 2))),
    st.builds(AddPartitions, IDS, NUMBERS, st.just((2, 1))),
    st.builds(PublishRun, IDS, NUMBERS, NUMBERS, st.binary(max_size=2)),
    st.builds(ReplaceRuns, IDS, NUMBERS, NUMBERS, st.lists(NUMBERS, max_size=4).map(tuple), st.binary(max_size=2)),
    st.builds(DropRuns, IDS, NUMBERS),
    st.builds(AllocateProducerIds, NUMBERS),
    st.builds(AssignSlots, st.just("group"), st.lists(NUMBERS, max_size=2)),
    st.builds(lambda name: ("create", name), st.sampled_from(["a.b", "a_b", "c", "d"])),
)


def make_topic(name: str, number: int = 0, shards: tuple[int, ...] = (1, 2), **configs: str) -> TopicRecord:
    return TopicRecord(bytes([number]) * 16, name, 1, configs, 5, shards)


def apply_commands(commands: list[StructCommand], *, through_bytes: bool = False, restart_after: int = -1) -> Catalog:
    catalog = Catalog()
    state = ShardState([catalog])
    for index, command in enumerate(commands):
        if through_bytes:
            body = memoryview(b"".join(encode(command)))
            for found, _ in decode_body(CATALOG_COMMANDS, body):
                found.execute(state, CommandPosition(1, index + 1, 0, 0))
        else:
            command.execute(state, CommandPosition(1, index + 1, 0, 0))
        if index == restart_after:
            saved = state.snapshot()
            catalog = Catalog()
            state = ShardState([catalog])
            state.restore(saved)
    return catalog


@given(wanted=st.lists(COMMANDS, max_size=30), restart_after=st.integers(0, 30))
def test_the_same_commands_give_the_same_snapshot_on_every_replica(wanted: list[object], restart_after: int) -> None:
    commands: list[StructCommand] = []
    used = 0
    for one in wanted:
        if isinstance(one, tuple):
            # A topic id is never reused, even after a failed creation.
            commands.append(CreateTopic(make_topic(one[1], used % 3 if used < 3 else 100 + used)))
            used += 1
        else:
            assert isinstance(one, StructCommand)
            commands.append(one)
    leader = apply_commands(commands)
    follower = apply_commands(commands, through_bytes=True)
    restarted = apply_commands(commands, through_bytes=True, restart_after=restart_after)
    assert leader.snapshot() == follower.snapshot() == restarted.snapshot()
    assert [one.name for one in restarted.topics_by_name()] == [one.name for one in leader.topics_by_name()]
    assert restarted.change_count == leader.change_count


@given(wanted=st.lists(COMMANDS | st.builds(SetConfig, IDS, VIEWS), max_size=30), restart_after=st.integers(0, 30))
def test_incrementally_maintained_counts_equal_those_computed_from_all_topics(
    wanted: list[object], restart_after: int
) -> None:
    commands: list[StructCommand] = [CreateTopic(make_topic(f"t{n}", n, (n, 2), schema="{}")) for n in range(2)]
    commands += [CreateTopic(make_topic("plain", 2)), *(one for one in wanted if isinstance(one, StructCommand))]
    catalog = apply_commands(commands, restart_after=restart_after)
    topics = catalog.topics.values()
    assert dict(catalog.partition_counts) == Counter(shard for one in topics for shard in one.shards)
    for before in map(apply_commands, (commands[:-1], commands[:-3])):
        changed = catalog.list_changed_topics(before.change_count)
        for other in () if changed is None else {*before.topics, *catalog.topics}.difference(changed):
            assert catalog.topics[other] == before.topics[other]
            assert catalog.get_manifests(other) == before.get_manifests(other)


@pytest.mark.parametrize("name", ["a", "A.b_c-9", "x" * 249, "__consumer", "a.__timer"])
def test_valid_kafka_topic_names_are_accepted(name: str) -> None:
    check_new_name(name)


@pytest.mark.parametrize(
    "name",
    [
        "",
        ".",
        "..",
        "x" * 250,
        "a b",
        "a/b",
        "ä",
        "a\n",
        "a.__time",
        "a.__time.keyed",
        "a.__ticks",
        "a.__late",
        "__consumer_offsets",
    ],
)
def test_invalid_and_reserved_topic_names_are_rejected(name: str) -> None:
    with pytest.raises(InvalidTopicError):
        check_new_name(name)


def test_a_name_is_taken_until_its_topic_is_deleted() -> None:
    catalog = Catalog()
    catalog.add_topic(make_topic("a.b"))
    assert isinstance(catalog.add_topic(make_topic("a.b", 1)), TopicExistsError)
    assert isinstance(catalog.add_topic(make_topic("a_b", 1)), InvalidTopicError), "'.' and '_' collide, as in Kafka"
    catalog.remove_topic(make_topic("a.b").topic_id)
    assert isinstance(catalog.add_topic(make_topic("a_b", 1)), TopicRecord)


def test_only_the_first_of_two_cuts_to_the_same_split_succeeds() -> None:
    catalog = Catalog()
    catalog.add_topic(make_topic("a"))
    topic_id = make_topic("a").topic_id
    assert catalog.cut(topic_id, 2, (1, 2)) is None
    assert catalog.cut(topic_id, 1, (2, 2)) is not None
    assert catalog.cut(topic_id, 1, (1, 1)) is None
    assert catalog.topics[topic_id].shards == (2, 2)
    assert catalog.cut(b"x" * 16, 1, (1, 2)) is None


def test_partitions_are_added_only_if_the_expected_partition_count_matches() -> None:
    catalog = apply_commands([CreateTopic(make_topic("t"))])
    assert catalog.add_partitions(bytes(16), 1, (2,)) is None
    added = catalog.add_partitions(bytes(16), 2, (2, 1, 1))
    assert added is not None
    assert added.shards == (1, 2, 2, 1, 1)
    assert [added.was_added_later(partition) for partition in range(5)] == [False, False, True, True, True]
    assert catalog.add_partitions(bytes(16), 2, (2,)) is None
    assert catalog.cut(bytes(16), 1, (1, 2)) is None, "the cut lists too few partitions"


def test_a_topic_record_of_an_older_format_has_no_added_partitions() -> None:
    stored = msgspec.msgpack.encode([bytes(16), "t", 1, {}, 5, [1, 2], 3])
    found = msgspec.msgpack.decode(stored, type=TopicRecord)
    assert (found.split_number, found.was_added_later(0), found.was_added_later(1)) == (3, False, False)


def test_a_manifest_version_is_published_once_and_in_order() -> None:
    catalog = Catalog()
    catalog.add_topic(make_topic("a"))
    topic_id = make_topic("a").topic_id
    state = ShardState([catalog])
    published = [
        PublishRun(topic_id, number, version, b"%d" % version).execute(state, CommandPosition(1, 1, 0, 0))
        for number, version in [(0, 2), (0, 1), (0, 1), (0, 2), (1, 1)]
    ]
    assert published == [False, True, False, True, False], "split 1 was never cut"
    assert {number: one.version for number, one in catalog.get_manifests(topic_id).items()} == {0: 2}
    catalog.remove_topic(topic_id)
    assert catalog.get_manifests(topic_id) == {}


@pytest.mark.parametrize(
    ("data_format", "home_version", "is_accepted"), [(8, 1, True), (8, 0, False), (8, None, True), (7, 0, True)]
)
def test_runs_are_published_only_on_the_nodes_that_they_were_copied_for(data_format, home_version, is_accepted):
    first = [CreateShard(ShardRecord(1, 1, (1,), version=1)), CreateTopic(make_topic("a"))]
    for command in (PublishRun(bytes(16), 0, 2, b"new"), ReplaceRuns(bytes(16), 0, 0, (1,), b"new")):
        catalog = apply_commands([*first, PublishRun(bytes(16), 0, 1, b"old")])
        catalog.format = data_format
        guarded = msgspec.structs.replace(command, home_version=home_version)
        assert guarded.execute(ShardState([catalog]), CommandPosition(1, 1, 0, 0)) is is_accepted
        assert catalog.get_manifests(bytes(16))[0].manifest == (b"new" if is_accepted else b"old")


@given(counts=st.lists(st.integers(1, 1000), max_size=20))
def test_no_producer_id_is_allocated_twice(counts: list[int]) -> None:
    catalog = Catalog()
    given_ids = [
        set(range(first, first + count)) for count in counts for first in [catalog.allocate_producer_ids(count)]
    ]
    assert len(set().union(*given_ids)) == sum(counts)


@given(partition_counts=st.lists(st.integers(1, 9), max_size=8), shard_count=st.integers(1, 4))
def test_partitions_are_spread_so_that_no_shard_has_two_more_than_another(
    partition_counts: list[int], shard_count: int
) -> None:
    catalog = Catalog()
    for number in range(shard_count):
        catalog.add_shard(ShardRecord(number + 1, 1, (1,)))
    catalog.add_shard(ShardRecord(99, 3, (1, 2, 3)))
    for number, count in enumerate(partition_counts):
        catalog.add_topic(make_topic(f"t{number}", number, choose_shards(catalog, 1, count)))
    loads = [sum(one.shards.count(number + 1) for one in catalog.topics.values()) for number in range(shard_count)]
    assert sum(loads) == sum(partition_counts), "no partition is on a shard of another class"
    assert max(loads) - min(loads) <= 1


def test_coordinator_slots_are_spread_evenly_over_the_shards() -> None:
    slots = distribute_slots([4, 7, 9])
    assert len(slots) == 64
    assert {slots.count(shard_id) for shard_id in (4, 7, 9)} == {21, 22}


def test_dropping_runs_keeps_the_newest_manifest() -> None:
    catalog = apply_commands(
        [CreateTopic(make_topic("t")), Cut(bytes(16), 1, (1, 2)), Cut(bytes(16), 2, (1, 2))]
        + [PublishRun(bytes(16), number, 1, b"%d" % number) for number in range(3)]
    )
    assert [catalog.drop_runs(bytes(16), end) for end in (1, 1, 9, 9)] == [1, 0, 1, 0]
    assert [*catalog.get_manifests(bytes(16))] == [2]
    assert catalog.drop_runs(bytes([1]) * 16, 9) == 0
    assert not catalog.publish(bytes(16), 2, catalog.get_manifests(bytes(16))[2])


def test_a_merged_manifest_replaces_its_inputs_only_if_their_versions_are_unchanged() -> None:
    catalog = apply_commands(
        [CreateTopic(make_topic("t")), *(Cut(bytes(16), number, (1, 2)) for number in range(1, 6))]
        + [PublishRun(bytes(16), number, 1, b"%d" % number) for number in range(5)]
    )

    def replace(first: int, last: int, *versions: int) -> bool:
        command = ReplaceRuns(bytes(16), first, last, versions, b"%d-%d" % (first, last))
        return command.execute(ShardState([catalog]), CommandPosition(1, 9, 0, 0))

    def manifests() -> dict[int, tuple[int, bytes]]:
        found = catalog.get_manifests(bytes(16))
        return {number: (record.version, record.manifest) for number, record in found.items()}

    assert [replace(1, 3, *versions) for versions in [(), (1, 1), (1, 1, 2), (1, 1, 1), (1, 1, 1)]] == [
        False,
        False,
        False,
        True,
        False,
    ]
    assert manifests() == {0: (1, b"0"), 3: (2, b"1-3"), 4: (1, b"4")}
    # A delayed sealer cannot republish a split that has been merged.
    assert not PublishRun(bytes(16), 2, 1, b"2").execute(ShardState([catalog]), CommandPosition(1, 9, 0, 0))
    # Replace a single manifest, then merge an already merged manifest with its neighbour.
    assert replace(1, 3, 2)
    assert replace(0, 3, 1, 3)
    assert manifests() == {3: (4, b"0-3"), 4: (1, b"4")}
    # The splits were dropped, or the topic was deleted, during the merge.
    assert catalog.drop_runs(bytes(16), 4) == 1
    assert not replace(0, 4, 4, 1)
    assert not replace(0, 3, 4)
    DeleteTopic(bytes(16)).execute(ShardState([catalog]), CommandPosition(1, 9, 0, 0))
    assert not replace(4, 4, 1)


def test_a_node_without_replicas_can_be_removed_and_can_register_again() -> None:
    catalog = Catalog()
    node = NodeRecord(4, b"disk", "h", "k", 1, 2, None, 1)
    catalog.register_node(node)
    catalog.add_shard(ShardRecord(1, 1, (1,), target=(4,), origin=(1,)))
    assert not catalog.remove_node(4, b"disk"), "the node is the target of a reassignment"
    catalog.set_replicas(ShardRecord(1, 1, (1,), version=1))
    assert not catalog.remove_node(4, b"another")
    assert catalog.remove_node(4, b"disk")
    assert (catalog.nodes, catalog.removed_nodes) == ({}, [(4, b"disk")])
    again = Catalog()
    again.restore(catalog.snapshot())
    assert again.snapshot() == catalog.snapshot()
    assert again.removed_nodes == catalog.removed_nodes
    catalog.register_node(node)
    assert (catalog.nodes, catalog.removed_nodes) == ({4: node}, [])
