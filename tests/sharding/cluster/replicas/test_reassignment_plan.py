"""Reassignment planning: the partitions of a shard move together, a minority of the replicas at a time."""

from collections.abc import Sequence

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft.formats import CURRENT_RELEASE
from sharding.cluster.catalog import Catalog, ShardRecord, TopicRecord
from sharding.cluster.replicas.reassignment_plan import (
    PartitionMove,
    check_replica_lists,
    choose_matching_shards,
    find_lists_without_shard,
    plan_next_steps,
    plan_reassignment,
)
from sharding.errors import InvalidReplicasError, InvalidReplicationFactorError, NoReassignmentError

NODES = range(1, 8)


def make_catalog(*replicas: tuple[int, ...], stream: Sequence[int] = ()) -> Catalog:
    """Create a catalog with one shard per replica list, numbered from 1. `stream` lists a stream's shards."""
    catalog = Catalog()
    for shard_id, nodes in enumerate(replicas, 1):
        catalog.add_shard(ShardRecord(shard_id, len(nodes), nodes))
    if stream:
        configs = {"view.enabled": "true"}
        catalog.add_topic(TopicRecord(bytes(16), "s", len(replicas[0]), configs, 0, tuple(stream)))
    return catalog


def apply_moves(catalog: Catalog, *moves: PartitionMove, may_resize: bool = True) -> list[type[Exception] | None]:
    """Plan the moves and apply the plan to the catalog. Return each move's error type, or None."""
    planned = plan_reassignment(catalog, moves, NODES, may_resize=may_resize)
    for shard in planned.shards.values():
        assert catalog.set_replicas(shard) is not None
    return [None if one is None else type(one) for one in planned.errors]


def finish_move(catalog: Catalog, shard_id: int) -> list[tuple[int, ...]]:
    """Apply all steps of the shard's reassignment, and return the replicas after each step."""
    steps: list[tuple[int, ...]] = []
    while catalog.shards[shard_id].target:
        (step,) = plan_next_steps(catalog, {shard_id})
        assert catalog.set_replicas(step) is not None
        steps.append(step.replicas)
        assert len(steps) < 20
    return steps


nodes = st.lists(st.sampled_from(NODES), min_size=1, max_size=5, unique=True).map(tuple)


@given(present=nodes, target=nodes)
def test_every_reassignment_completes_and_each_step_keeps_a_majority(
    present: tuple[int, ...], target: tuple[int, ...]
) -> None:
    catalog = make_catalog(present)
    assert apply_moves(catalog, PartitionMove("t-0", 1, target)) == [None]
    before = {*present}
    for step in finish_move(catalog, 1):
        assert len({*step}) == len(step)
        assert len(before - {*step}) <= max(1, (len(before) - 1) // 2)
        before = {*step}
    after = catalog.shards[1]
    assert (after.replicas, after.target, after.origin) == (target, (), ())
    assert after.replication_factor == len(target)


def test_reordering_the_same_replicas_takes_effect_immediately() -> None:
    catalog = make_catalog((1, 2, 3))
    assert apply_moves(catalog, PartitionMove("t-0", 1, (2, 3, 1))) == [None]
    assert (catalog.shards[1].replicas, catalog.shards[1].target) == ((2, 3, 1), ())
    assert plan_reassignment(catalog, [PartitionMove("t-0", 1, (2, 3, 1))], NODES, may_resize=True).shards == {}


def test_a_cancelled_reassignment_restores_the_original_replicas() -> None:
    catalog = make_catalog((1, 2, 3))
    cancellation = PartitionMove("t-0", 1, None)
    assert apply_moves(catalog, cancellation) == [NoReassignmentError]
    apply_moves(catalog, PartitionMove("t-0", 1, (4, 5, 6)))
    catalog.set_replicas(*plan_next_steps(catalog, {1}))
    assert apply_moves(catalog, cancellation) == [None]
    assert apply_moves(catalog, cancellation) == [None], "the cancellation is still in progress"
    (rejection,) = plan_reassignment(catalog, [cancellation], {2, 3, 4, 5, 6}, may_resize=True).errors
    assert "broker 1, but no such broker is registered" in str(rejection)
    assert finish_move(catalog, 1)[-1] == (1, 2, 3)
    assert apply_moves(catalog, cancellation) == [NoReassignmentError]


def test_partitions_of_one_shard_cannot_go_to_different_nodes() -> None:
    catalog = make_catalog((1, 2), (2, 1))
    moves = [
        PartitionMove("t-0", 1, (3, 2)),
        PartitionMove("t-2", 1, (4, 2)),
        PartitionMove("t-4", 1, (3, 2)),
        PartitionMove("t-1", 2, (4, 1)),
    ]
    assert apply_moves(catalog, *moves) == [None, InvalidReplicasError, None, None]
    assert [catalog.shards[one].target for one in (1, 2)] == [(3, 2), (4, 1)]


def test_each_shard_of_a_stream_moves_alone() -> None:
    catalog = make_catalog((1, 2, 3), (2, 3, 1), (3, 1, 2), stream=(1, 2, 3))
    assert apply_moves(catalog, PartitionMove("s-0", 1, (4, 2, 3)), PartitionMove("s-1", 2, (5, 3, 2))) == [None, None]
    assert [catalog.shards[one].target for one in (1, 2, 3)] == [(4, 2, 3), (5, 3, 2), ()]


def test_a_reassignment_that_was_interrupted_at_format_6_is_completed_after_the_upgrade() -> None:
    """That format moved the shards of a stream in lockstep. Only the first one had taken its first step."""
    catalog = make_catalog((1, 2, 3), (2, 3, 1), stream=(1, 2))
    assert catalog.upgrade_format(6)
    assert catalog.set_replicas(ShardRecord(1, 3, (1, 2, 4), version=1, target=(4, 5, 6), origin=(1, 2, 3)))
    assert catalog.set_replicas(ShardRecord(2, 3, (2, 3, 1), version=1, target=(5, 6, 4), origin=(2, 3, 1)))
    assert catalog.force_format(CURRENT_RELEASE.highest, if_below=CURRENT_RELEASE.lowest)
    assert finish_move(catalog, 1)[-1] == (4, 5, 6)
    assert finish_move(catalog, 2)[-1] == (5, 6, 4)


@pytest.mark.parametrize(
    ("replicas", "error"),
    [
        ((), InvalidReplicasError),
        ((1, 1), InvalidReplicasError),
        ((1, 9), InvalidReplicasError),
        ((1, 2, 3), InvalidReplicationFactorError),
    ],
)
def test_invalid_replica_lists_are_rejected(replicas: tuple[int, ...], error: type[Exception]) -> None:
    catalog = make_catalog((1, 2))
    assert apply_moves(catalog, PartitionMove("t-0", 1, replicas), may_resize=False) == [error]
    assert catalog.shards[1].version == 0
    with pytest.raises(InvalidReplicasError):
        check_replica_lists([(1, 2), replicas], 2, NODES)


def test_a_manual_assignment_uses_the_least_loaded_shard_with_exactly_those_replicas() -> None:
    catalog = make_catalog((1, 2), (2, 1), (1, 2))
    catalog.add_shard(ShardRecord(4, 2, (3, 1), is_placed=True))
    assert find_lists_without_shard(catalog, [(1, 2), (3, 2), (3, 1), (3, 2)]) == [(3, 2)]
    assert choose_matching_shards(catalog, [(1, 2), (1, 2), (2, 1), (3, 1), (1, 2)]) == (1, 3, 2, 4, 1)
    assert [one.shard_id for one in catalog.list_usable_shards(2)] == [1, 2, 3], "manually placed shards are excluded"
    moving = msgspec.structs.replace(catalog.shards[2], target=(1, 3), origin=(2, 1), version=1)
    catalog.set_replicas(moving)
    assert find_lists_without_shard(catalog, [(2, 1)]) == [(2, 1)]
