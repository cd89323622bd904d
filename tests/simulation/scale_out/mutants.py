"""Planted bugs, each of which removes one rule of the product. The checker that a bug names must find it."""

from collections.abc import Callable
from contextlib import ExitStack
from unittest.mock import AsyncMock, patch

import msgspec

from sharding.cluster.balancing.layout import Layout
from sharding.erasure.locations.held_runs import HeldRuns
from sharding.maintenance.service import Maintenance
from sharding.parts.placement import Placement
from sharding.parts.read_opener import _PartsOpener
from sharding.streams.query_snapshots import QuerySnapshots
from sharding.streams.runs.seal_job import SealPlan
from sharding.streams.runs.sealer import Sealer
from sharding.streams.spread.mirror import StreamMirror
from sharding.streams.spread.seal_input import SealInputFetcher

from ..mutants import BugPatch, Mutant, make_directed
from .schedules import MINIMAL_PLAN, ErasureOfDistantRun, RetiredOnlyReplica, SurvivorWithoutLastTick
from .story import simulate_scale_out


def combine(*patches: BugPatch) -> BugPatch:
    stack = ExitStack()
    for one in patches:
        stack.enter_context(one)
    return stack


def drain_leaves_runs_behind() -> BugPatch:
    return patch.object(Maintenance, "_count_topics_with_runs", AsyncMock(return_value=0))


def sealed_history_waits_for_the_leader() -> BugPatch:
    return patch.object(QuerySnapshots, "take_local", QuerySnapshots.take_fresh)


def parts_of_sealed_history_wait_for_the_leader() -> BugPatch:
    return combine(
        patch.object(Placement, "is_local", lambda *_: False), patch.object(_PartsOpener, "_is_best_effort", False)
    )


def parts_ignore_the_end_offsets() -> BugPatch:
    return patch("sharding.parts.part_snapshots.BeforeOffsetsSource", lambda source, _ends: source)


def erasure_skips_runs_on_other_nodes() -> BugPatch:
    return patch.object(HeldRuns, "_choose_nodes", AsyncMock(return_value=[]))


def seal_ignores_remote_aborts() -> BugPatch:
    add_remote = SealInputFetcher.add_remote

    async def add_without_aborts(self, topic, job, *arguments):
        return msgspec.structs.replace(await add_remote(self, topic, job, *arguments), aborted=job.aborted)

    # The comparison with the live index would otherwise only stop the seal.
    return combine(
        patch.object(SealInputFetcher, "add_remote", add_without_aborts),
        patch.object(Sealer, "_compare_with_live", AsyncMock()),
    )


def parallel_seal_omits_carried_over_events() -> BugPatch:
    return combine(
        patch("sharding.streams.runs.parallel_sealer._find_carried_firsts", lambda _snapshots, tick: tick.cut),
        patch.object(SealPlan, "begins_at", lambda *_: True),
        patch.object(Sealer, "_compare_with_live", AsyncMock()),
    )


def views_show_ticks_before_remote_events_are_counted() -> BugPatch:
    return patch.object(StreamMirror, "_copy_events", _skip_to_the_cut)


async def _skip_to_the_cut(mirror, local, live) -> bool:
    for number in live.remote:
        live.partitions[number].indexed_offset = mirror._topics.last_tick(local.topic).cut_offset(number)
        live.mark_due(number)
    return False


def moves_need_not_improve_anything() -> BugPatch:
    return combine(
        patch("sharding.cluster.balancing.load_rules.MARGIN", -2.0),
        patch.object(Layout, "is_resting", lambda *_: False),
        # Otherwise each round would spend its time on planning the greatest number of moves.
        patch("sharding.cluster.balancing.planner.OPTIONAL_MOVES_MAX", 1),
    )


def _mutant(plant: Callable[[], BugPatch], rule: str, **fixed: object) -> Mutant:
    return Mutant(plant.__name__.replace("_", " "), plant, MINIMAL_PLAN | fixed, simulate_scale_out, rule)


SCALE_OUT_MUTANTS = (
    make_directed(drain_leaves_runs_behind, "lacks the runs", RetiredOnlyReplica),
    make_directed(sealed_history_waits_for_the_leader, "sealed history is not served", SurvivorWithoutLastTick),
    make_directed(
        parts_of_sealed_history_wait_for_the_leader,
        "sealed history is not served",
        SurvivorWithoutLastTick,
        divides_queries=True,
    ),
    _mutant(parts_ignore_the_end_offsets, "wrong result", divides_queries=True),
    make_directed(erasure_skips_runs_on_other_nodes, "erased key", ErasureOfDistantRun),
    _mutant(seal_ignores_remote_aborts, "wrong result", partitions=3, has_transactions=True),
    _mutant(parallel_seal_omits_carried_over_events, "wrong result", seal_delay_s=3.5, seconds=5.0),
    _mutant(views_show_ticks_before_remote_events_are_counted, "view", partitions=3),
    _mutant(moves_need_not_improve_anything, "moves do not stop", nodes=4, partitions=1, awaits_balance=True),
)
