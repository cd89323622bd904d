"""The partition manager's planner, on a model of a cluster: each rule, and seeded properties of all together."""

from dataclasses import replace
from random import Random

import msgspec
import pytest

from sharding.api.balancing import MoveCause, MoveKind
from sharding.cluster.balancing.commands import PinShards, StartMove
from sharding.cluster.balancing.layout import Layout
from sharding.cluster.balancing.planner import Plan, plan
from sharding.cluster.balancing.reports import ShardReport
from sharding.cluster.balancing.state import MoveRecord
from sharding.cluster.balancing.status import describe_status
from sharding.cluster.catalog import Catalog, ShardRecord, TopicRecord
from sharding.cluster.replicas.placement import choose_additional_shards
from sharding.errors import InvalidReplicasError
from sharding.shards.shard_state import ShardState
from tests.sharding.cluster.balancing.model import GB, Model
from tests.support.tiers import sampled


def make_grown(*, is_stream: bool = False) -> Model:
    """Return three nodes with a topic of 12 partitions, which two more nodes have just joined."""
    model = Model("abc")
    model.add_topic([*model.catalog.shards] * 2, is_stream=is_stream)
    model.join("d")
    model.join("e")
    return model


def step_until_moving(model: Model) -> list:
    while not model.started:
        model.step()
    return model.started


def test_an_even_cluster_is_left_alone() -> None:
    model = Model("abc")
    model.add_topic([*model.catalog.shards] * 2, is_stream=True)
    model.add_topic([1])
    assert model.settle() == []


@pytest.mark.parametrize("pause_rounds", [0, 14])
def test_new_nodes_take_their_share_of_an_idle_cluster_at_once(pause_rounds: int) -> None:
    model = Model("abc")
    model.add_topic([*model.catalog.shards] * 2)
    model.join("d")
    for _ in range(pause_rounds):
        model.step()
    model.join("e")
    assert "has been live for 30 s" in model.plan().obstacles[0]
    for _ in range(24):
        model.step()
    assert sorted(model.count_partitions()) == [6, 6, 8, 8, 8]
    assert sorted(model.count_partitions(is_led=True)) == [2, 2, 2, 2, 4]
    assert model.settle() == []


def test_a_node_receives_one_replica_at_a_time_at_the_configured_rate() -> None:
    model = make_grown()
    model.sizes.update(dict.fromkeys(model.catalog.shards, 5 * GB))
    started_ms = {4: [], 5: []}
    for _ in range(80):
        for move in model.step():
            if move.record and move.kind is MoveKind.REPLICA:
                started_ms[move.destination].append(model.now_ms)
    assert [[one - times[0] for one in times] for times in started_ms.values()] == [[0, 100_000, 200_000]] * 2


def test_the_shards_of_a_stream_are_spread_over_new_nodes() -> None:
    model = make_grown(is_stream=True)
    model.settle()
    assert sorted(model.count_partitions()) == [6, 6, 8, 8, 8]


def test_a_hot_leader_passes_on_its_other_shard_although_the_counts_are_even() -> None:
    model = Model("abc")
    model.add_topic([*model.catalog.shards], is_stream=True)
    hot = [one for one, record in model.catalog.shards.items() if record.replicas[0] == 1]
    model.loads = dict.fromkeys(hot, 0.2)
    assert {(one.kind, one.source) for one in model.settle()} == {(MoveKind.LEADER, 1)}
    assert len({model.catalog.shards[one].replicas[0] for one in hot}) == 2


def test_a_node_with_less_cpu_gets_less() -> None:
    model = Model("abcd", factor=1, per_node=4)
    model.add_topic([*model.catalog.shards])
    model.cores[4] = 0.2
    model.settle()
    assert model.count_partitions() == [5, 5, 5, 1]


def test_the_replacement_of_a_lost_node_takes_over_its_leaderships() -> None:
    model = Model("abc")
    model.add_topic([*model.catalog.shards] * 2, is_stream=True)
    model.kill(2)
    model.now_ms += model.policy.replace_after_ms - 1
    assert [one for one in model.plan().obstacles if "node 2 is unreachable" in one]
    model.now_ms += 1
    assert [one for one in model.plan().obstacles if "Cannot replace node 2 in shards 1, 2, 3, 4, 5, 6" in one]
    model.join("d")
    assert [one.cause for one in model.settle()] == [MoveCause.REPAIR] * 6
    assert model.count_partitions(is_led=True) == [4, 0, 4, 4]


@pytest.mark.parametrize(("disks_gb", "destinations"), [((100, 100), [4]), ((100, 200), [5]), ((97, 97), [])])
def test_a_repair_leaves_a_disk_short_of_space_only_if_no_other_has_room(disks_gb, destinations) -> None:
    model = Model("abc", per_node=1)
    model.add_topic([1])
    model.sizes[1] = 92 * GB
    model.disks = {model.join(host): size * GB for host, size in zip("de", disks_gb, strict=True)}
    model.kill(3)
    model.now_ms += model.policy.replace_after_ms
    repairs = [one for one in model.plan().moves if one.cause is MoveCause.REPAIR]
    assert [one.destination for one in repairs if one.shard_id == 1] == destinations


def test_the_shards_with_the_fewest_live_replicas_are_repaired_first() -> None:
    model = Model("abcdefg", factor=5, per_node=1)
    model.kill(1)
    model.kill(2)
    model.now_ms += model.policy.replace_after_ms
    lost = [len({1, 2} & {*model.catalog.shards[one.shard_id].replicas}) for one in model.plan().moves]
    assert lost == [2, 2, 2, 2, 1, 1]


@pytest.mark.parametrize("restriction", ["setting", "node setting", "pinned"])
def test_the_optional_rules_can_be_disabled_but_repair_cannot(restriction: str) -> None:
    model = make_grown()
    if restriction == "setting":
        model.catalog.update_balancing(is_enabled=False)
    elif restriction == "pinned":
        model.catalog.update_balancing(pinned=tuple(model.catalog.shards))
    else:
        model.policy = replace(model.policy, may_balance=False)
    assert model.settle() == []
    model.kill(1)
    assert {one.cause for one in model.settle()} == {MoveCause.REPAIR}
    assert model.count_partitions() == [0, 12, 12, 6, 6]


def test_only_a_cluster_that_is_upgraded_with_topics_starts_with_balancing_off() -> None:
    assert Model("abc").catalog.balancing.is_enabled
    catalog = Catalog()
    catalog.add_topic(TopicRecord(b"t", "t", 1, {}, 0, (1,)))
    assert catalog.upgrade_format(7)
    assert not catalog.balancing.is_enabled


def test_a_drain_moves_pinned_shards_and_removes_empty_ones() -> None:
    model = make_grown()
    model.settle()
    empty = model.add_shards(5)
    model.catalog.update_balancing(is_enabled=False, pinned=tuple(model.catalog.shards))
    model.drain(4, 5)
    model.settle()
    assert model.count_partitions() == [12, 12, 12, 0, 0]
    assert [one for one, record in model.catalog.shards.items() if record.is_removed] == empty
    late = TopicRecord(b"late", "late", 5, {}, 0, (empty[0],))
    assert isinstance(model.catalog.add_topic(late), InvalidReplicasError)
    assert model.catalog.add_partitions(b"t0", 12, (empty[0],)) is None
    restored = Catalog()
    restored.restore(model.catalog.snapshot())
    assert restored.balancing == model.catalog.balancing


def test_a_drain_is_blocked_by_too_few_nodes_or_too_little_space() -> None:
    model = Model("abc")
    model.add_topic([*model.catalog.shards])
    model.sizes.update(dict.fromkeys(model.catalog.shards, 10 * GB))
    assert "only 2 would remain" in model.plan(drain=[3]).blocked_drains[3]
    model.disks[model.join("d")] = 60 * GB
    assert "disk space" in model.plan(drain=[3]).blocked_drains[3]
    model.disks[4] = 70 * GB
    preview = model.plan(drain=[3])
    assert not preview.blocked_drains
    assert sum(one.size_bytes for one in preview.moves) == 60 * GB


def test_the_source_stays_until_the_destination_has_the_history() -> None:
    model = make_grown(is_stream=True)
    model.without_history = {4, 5}
    model.drain(3)
    for _ in range(20):
        model.step()
    assert len(model.catalog.shards[1].replicas) == 4
    assert {*model.catalog.list_serving_replicas(1)} == {1, 2, 3}
    (obstacle, *_) = [one for one in model.plan().obstacles if "sealed splits" in one]
    assert "Node 3 keeps shard 1 until node 4" in obstacle
    model.without_history = set()
    model.settle()
    assert model.plan().obstacles == []
    assert (model.count_partitions()[2], sum(model.count_partitions())) == (0, 36)


def test_a_move_to_a_node_that_fails_is_cancelled() -> None:
    model = make_grown(is_stream=True)
    model.drain(3)
    model.kill(step_until_moving(model)[0].destination)
    assert {MoveCause.CANCEL, MoveCause.DRAIN} <= {one.cause for one in model.settle()}
    assert model.count_partitions() == [12, 12, 0, 0, 12]


def test_a_full_disk_is_relieved_only_as_far_as_necessary() -> None:
    model = Model("abcd")
    model.add_topic([*model.catalog.shards])
    model.sizes.update(dict.fromkeys(model.catalog.shards, 10 * GB))
    model.disks[2] = 70 * GB
    moves = [one for one in model.settle() if one.kind is MoveKind.REPLICA]
    assert [(one.cause, one.source, one.size_bytes) for one in moves] == [(MoveCause.DISK, 2, 10 * GB)]
    assert "86%" in moves[0].reason


def test_a_replica_that_has_been_copied_is_not_counted_twice_on_its_new_disk() -> None:
    model = Model("abc", per_node=1)
    model.add_topic([1, 2, 3], is_stream=True)
    model.sizes[1] = 60 * GB
    model.disks[model.join("d")] = 100 * GB
    model.drain(3)
    model.without_history = {4}
    assert step_until_moving(model)[0].destination == 4
    model.step()
    assert [(one.shard_id, one.destination) for one in model.plan().moves] == [(2, 4), (3, 4)]
    assert model.plan().obstacles == []


def test_workers_on_one_disk_do_not_count_on_the_same_free_space() -> None:
    model = Model("aaaaa", factor=1)
    model.add_topic([*model.catalog.shards])
    model.sizes.update(dict.fromkeys(model.catalog.shards, 70 * GB))
    for _ in range(5):
        model.join("a")
    model.now_ms += model.policy.delay_ms
    reports = model.make_reports()

    def count_moves(device: int | None) -> int:
        nodes = {
            one: msgspec.structs.replace(at, free_bytes=300 * GB, device=device) for one, at in reports.nodes.items()
        }
        moves = plan(model.catalog, replace(reports, nodes=nodes), model.now_ms, model.policy).moves
        return sum(one.record is not None for one in moves)

    assert (count_moves(device=None), count_moves(device=7)) == (5, 1)


def test_without_a_usable_shard_a_new_partition_avoids_those_that_share_its_nodes_only_during_a_move() -> None:
    model = Model("ab", factor=1, per_node=1)
    model.add_topic([1])
    model.add_shards(2)
    for shard_id, source, destination in ((1, 1, 2), (2, 2, 1)):
        model.catalog.set_replicas(
            ShardRecord(shard_id, 1, (source, destination), version=1, target=(destination,), origin=(source,))
        )
    assert choose_additional_shards(model.catalog, model.catalog.topics[b"t0"], 2, live={1, 2}) == (1, 1)


@pytest.mark.parametrize(("is_reassignment", "has_leader"), [(False, False), (False, True), (True, True)])
def test_a_node_is_not_drained_until_its_removal_is_committed(is_reassignment: bool, has_leader: bool) -> None:
    model = Model("a", factor=1, per_node=1)
    model.join("b")
    model.drain(1)
    steps = {"target": (2,), "origin": (1,)} if is_reassignment else {}
    model.catalog.set_replicas(ShardRecord(1, 1, (2,), version=1, **steps))
    appended = ShardReport(leader_id=2, members=frozenset({2}), voters=frozenset({2}), is_committed=False)

    def is_drained(shards: dict[int, ShardReport]) -> bool:
        layout = Layout(model.catalog, replace(model.make_reports(), shards=shards), model.now_ms, model.policy, [1])
        nodes = {one: msgspec.structs.replace(at, run_topic_count=0) for one, at in layout.reports.nodes.items()}
        layout.reports = replace(layout.reports, nodes=nodes)
        return describe_status(layout, Plan(), catalog_voters=[2]).nodes[0].is_drained

    assert not is_drained({1: appended} if has_leader else {})
    model.catalog.set_replicas(ShardRecord(1, 1, (2,), version=2))
    assert is_drained({1: replace(appended, is_committed=True)})


def test_replicas_on_one_host_are_separated_when_other_hosts_join() -> None:
    model = Model("aaa")
    model.add_topic([*model.catalog.shards], is_stream=True)
    model.join("b")
    model.join("c")
    model.settle()
    assert model.count_partitions()[3:] == [6, 6]


def test_a_move_that_was_planned_before_a_pin_or_another_move_changes_nothing() -> None:
    model = make_grown()
    model.now_ms += model.policy.delay_ms
    first, second = [one for one in model.plan().moves if one.record and one.kind is MoveKind.REPLICA]
    state, details = ShardState([model.catalog]), MoveRecord(first.cause, first.source, first.destination, 0, "", 0)
    assert StartMove((second.record,), details).execute(state, None)
    before = model.catalog.snapshot()
    assert not StartMove((first.record, second.record), details).execute(state, None)
    assert model.catalog.snapshot() == before
    PinShards((first.shard_id,), is_pinned=True).execute(state, None)
    assert not StartMove((first.record,), details).execute(state, None)


def check_random_history(seed: int) -> None:
    """`Model` checks at every step that no shard loses a copy, and that the spread is kept."""
    random = Random(seed)
    hosts = random.choice(["abcdefghijkl", "aabbccddeeff", "abcabcabcabc"])
    model = Model(hosts[: random.randint(3, 5)], factor=random.choice([1, 2, 3, 3]), per_node=random.randint(1, 3))
    shards = model.catalog.shards
    for shard_id, record in shards.items():
        model.add_topic([shard_id] * random.randint(1, 3))
        model.loads[shard_id] = random.choice([0, 0.001, 0.1]) * random.random()
        model.sizes[shard_id] = random.randrange(GB)
        if random.random() < 0.2:
            model.add_topic([one for one in shards if {*shards[one].replicas} == {*record.replicas}], is_stream=True)
    for _ in range(random.randint(1, 5)):
        node_id, event = random.choice([*model.live_since]), random.random()
        if event < 0.5:
            joined = model.join(hosts[len(model.members)])
            model.disks[joined] = random.choice([3, 1000]) * GB
            model.cores[joined] = random.choice([0.5, 1, 1])
        elif event < 0.75 and not model.down_since and record.replication_factor == 3:
            model.kill(node_id)
        elif not model.plan(drain=[node_id]).blocked_drains:
            model.drain(*{*model.catalog.draining, node_id})
        for _ in range(random.choice([0, 1, 8])):
            model.step()
    model.now_ms += model.policy.replace_after_ms
    model.settle()
    for node_id in {*model.catalog.draining, *model.down_since}:
        is_explained = any(f"node {node_id}" in one for one in model.plan().obstacles)
        assert is_explained or not model.catalog.list_node_shards(node_id)
    # Noise in the measurements may complete a move that was nearly worth making, but never reverses one.
    loads, moves = model.loads, []
    for _ in range(4):
        model.loads = {one: load * random.uniform(0.99, 1.01) for one, load in loads.items()}
        moves += [(one.kind, one.shard_id, one.source, one.destination) for one in model.settle()]
    # Leaders follow a moved replica, which may undo their earlier moves.
    moves = [one for one in moves if one[0] is MoveKind.REPLICA] or moves
    assert not [one for one in moves if (*one[:2], one[3], one[2]) in moves]


@pytest.mark.parametrize("seed", range(6))
def test_moves_end_and_never_reduce_the_copies(seed: int) -> None:
    check_random_history(seed)


@pytest.mark.evidence
def test_moves_end_and_never_reduce_the_copies_in_many_histories() -> None:
    for seed in range(6, 400):
        check_random_history(seed)


@pytest.mark.parametrize("seed", sampled(range(3), quick_count=1))
def test_measured_load_ends_within_15_percent_of_the_mean(seed: int) -> None:
    random = Random(seed)
    model = Model("abc", per_node=6)
    model.add_topic([*model.catalog.shards])
    model.loads = {one: random.uniform(0.005, 0.06) for one in model.catalog.shards}
    model.join("d")
    model.join("e")
    model.settle()
    assert model.compute_load_shares() == pytest.approx([1] * 5, rel=0.15)


def make_lightly_loaded(first_leader_share: float, seed: int = 0) -> Model:
    """Return the cluster of `test_scale_out_processes` as it grows. Producers batch more for the busy node 1."""
    model, random = make_grown(is_stream=True), Random(seed)
    model.leader_factor = 1.8
    model.cores = dict.fromkeys(model.members, 0.3)
    for shard_id, record in model.catalog.shards.items():
        share = first_leader_share if record.replicas[0] == 1 else 1
        model.loads[shard_id] = 0.00075 * share * random.uniform(0.99, 1.01)
    model.now_ms += model.policy.delay_ms
    return model


@pytest.mark.parametrize(("share", "deviation"), [(0.4, 0.15), (0.55, 0.15), (0.8, 0.15), (1, 1 / 6 + 0.01)])
@pytest.mark.parametrize("seed", sampled(range(3), quick_count=1))
def test_a_light_load_is_evened_out_as_far_as_six_shards_allow(share: float, deviation: float, seed: int) -> None:
    model = make_lightly_loaded(share, seed)
    moves = model.settle()
    assert model.compute_load_shares() == pytest.approx([1] * 5, rel=deviation)
    assert (min(model.count_partitions()), min(model.count_partitions(is_led=True))) == (6, 2)
    assert len(moves) <= 9


def test_a_light_load_does_not_justify_copying_a_large_replica_once_the_counts_are_even() -> None:
    def count_copies(size_bytes: int) -> int:
        model = make_lightly_loaded(0.8)
        model.sizes.update(dict.fromkeys(model.catalog.shards, size_bytes))
        return sum(one.kind is MoveKind.REPLICA for one in model.settle())

    assert (count_copies(0), count_copies(GB)) == (7, 6)


def test_new_nodes_lead_their_share_although_one_shard_has_all_the_load() -> None:
    model = Model("abc", per_node=4)
    model.add_topic([*model.catalog.shards])
    model.loads[1] = 0.01
    model.join("d")
    model.join("e")
    model.settle()
    assert min(model.count_partitions(is_led=True)) >= 0.6 * 12 / 5
