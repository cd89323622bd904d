"""The state machine that decides where to look for erased records next, and when an erasure is complete.

A *pass* covers a topic's open erasures in one shard. In each phase, the caller visits one location and gives its report
to `advance`. Records move while a pass runs, so the phases follow them: a record that leaves a location after the visit
arrives in one that is still to be visited. The state is only in memory, and a new leader starts again.

A complete erasure stays in the shard's state until the unreachable nodes have reported too, or are unregistered. Such a
node may return with its old packs and become a replica again before it has deleted them; the open erasure then hides
the records on that node and makes it remove them.
"""

from collections.abc import Collection, Mapping
from enum import IntEnum, auto
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from .status import PartitionErasure, ResidueLocation, RunName


class Phase(IntEnum):
    """The phases in their order, each with the reason for its place. Every replica runs those before `LEADER`."""

    LOG = auto()  # Records that leave the log later are in a temporary file or a pack.
    TEMPORARY_FILES = auto()  # A file that gets its final name later is a pack or a run.
    PACKS = auto()
    RUNS = auto()  # They have the records that were dropped from a pack because they are sealed.
    LEFTOVERS = auto()  # A job may have read a file before it was rewritten.
    SEGMENTS = auto()  # The files of a truncated log are deleted later.
    SEALS = auto()  # A running seal may write records that no other file has any more.
    END_SPLIT = auto()  # This may fail on another node, so the replica's report is complete before it.

    LEADER = auto()  # The leader uploads from its own log and packs, so these must be clean first.
    BUCKET = auto()  # A topic without objects skips the phases of the object store.
    UPLOADED_PACKS = auto()  # They may yet be sealed into runs.
    REPLICAS = auto()  # Nothing that another node copies from a clean replica has erased records.
    HANDOVER = auto()  # A run that a former home node hands over during the rounds would look lost.
    FIRST_ROUND = auto()  # Every node that may hold runs searches them.
    SECOND_ROUND = auto()  # A node that reported late may have copied a run to one that had reported already.
    UPLOADED_RUNS = auto()  # This follows each round, for the runs that no node has reported as clean.
    REWRITE_RUNS = auto()
    FORMER_REPLICAS = auto()  # The request also speeds up their deletions, so even a blocked pass sends it.
    SPILLED_ROWS = auto()  # A statement that began before the erasure may write its rows to any node's disk.
    DELETED_TOPICS = auto()  # Any of them may have had copies of the records, in any shard.
    PLACEMENT = auto()  # The reports do not cover a node that became a replica or a holder during the pass.
    FIRST_UPLOAD = auto()  # A topic without objects may have begun an upload during the pass.
    PURGE = auto()  # Later objects are clean, so a busy topic does not prolong the wait for the old ones.
    OLD_OBJECTS = auto()
    CACHES = auto()  # A cache can be filled again until the old objects are gone.
    END = auto()
    IDLE = auto()


_RESIDUES: Final = {
    Phase.LOG: ResidueLocation.LOG,
    Phase.PACKS: ResidueLocation.PACK,
    Phase.RUNS: ResidueLocation.RUN,
    Phase.LEFTOVERS: ResidueLocation.UNSEARCHABLE,
    Phase.SEGMENTS: ResidueLocation.LOG,
    Phase.SEALS: ResidueLocation.UNSEALED,
}


class Report(Struct, frozen=True):
    """The result of a visit. `left` has the erasures that may have records there, apart from `unreachable` nodes."""

    left: Collection[PartitionErasure] = ()
    unreachable: Collection[int] = ()
    # What the location waits for in the object store, as a text for the status.
    wait: str = ""
    purge_number: int = 0
    # Published runs that need a rewrite, that need none, and whose objects may have erased records.
    dirty_runs: Collection[RunName] = ()
    clean_runs: Collection[RunName] = ()
    uploaded_runs: frozenset[RunName] = frozenset()
    # Whether a published run is neither reported by a node nor uploaded.
    has_missing_runs: bool = False
    # The erasures with records in the remaining run of a lost split, which cannot be rewritten.
    stuck: Collection[PartitionErasure] = ()


class Purge(NamedTuple):
    """`unreached` is None until the caches were dropped, and then has the nodes that must be called again."""

    number: int
    unreached: frozenset[int] | None = None


class Progress(Struct, frozen=True):
    """The results that outlast a pass."""

    # Where this replica had records at the end of its last search, or None before the first.
    residue: frozenset[tuple[PartitionErasure, ResidueLocation]] | None = None
    awaits_runs: bool = False
    remote_wait: str = ""
    # Runs that have no records of `searched_for`, so that they are not searched again after their eviction.
    clean_runs: frozenset[RunName] = frozenset()
    searched_for: frozenset[PartitionErasure] = frozenset()
    purges: Mapping[PartitionErasure, Purge] = {}
    # The erasures that are complete except on the `awaited_nodes`.
    complete: frozenset[PartitionErasure] = frozenset()
    awaited_nodes: frozenset[int] = frozenset()


class Pass(Struct, frozen=True):
    """`candidates` are the open `erasures` that the pass still works on. It cannot complete the `blocked` ones."""

    erasures: tuple[PartitionErasure, ...] = ()
    candidates: tuple[PartitionErasure, ...] = ()
    progress: Progress = Progress()
    phase: Phase = Phase.LOG
    residue: frozenset[tuple[PartitionErasure, ResidueLocation]] = frozenset()
    blocked: frozenset[PartitionErasure] = frozenset()
    unreachable: frozenset[int] = frozenset()
    has_objects: bool = False
    has_stale_data: bool = False
    rounds: tuple[Report, ...] = ()
    # The arguments of UPLOADED_RUNS and REWRITE_RUNS, and of CACHES.
    runs: Collection[RunName] = ()
    due_purges: Mapping[PartitionErasure, Purge] = {}


def begin_pass(previous: Pass, erasures: tuple[PartitionErasure, ...], *, is_leader: bool) -> Pass:
    """Begin the next pass, also if the `previous` one has failed in any phase."""
    # A former leader's results would be outdated if it led again.
    progress = previous.progress if is_leader else Progress(previous.progress.residue)
    residue = progress.residue if erasures == previous.erasures else None
    purges = {one: progress.purges[one] for one in erasures if one in progress.purges}
    return Pass(erasures, erasures, replace(progress, residue=residue, purges=purges))


def advance(state: Pass, report: Report) -> Pass:
    """Return the state after the visit of the current phase."""
    state = replace(state, unreachable=state.unreachable.union(report.unreachable))
    if report.wait and not state.progress.remote_wait:
        state = _remember(state, remote_wait=report.wait)
    if state.phase < Phase.LEADER:
        return _advance_local(state, report)
    if Phase.FIRST_ROUND <= state.phase <= Phase.REWRITE_RUNS:
        return _advance_runs(state, report)
    return _advance_nodes(state, report) if state.phase <= Phase.PLACEMENT else _advance_purge(state, report)


def _advance_local(state: Pass, report: Report) -> Pass:
    residue = state.residue.union((one, _RESIDUES[state.phase]) for one in report.left)
    if state.phase is Phase.SEALS:
        state = _remember(state, residue=residue)
    return replace(state, phase=Phase(state.phase + 1), residue=residue)


def _advance_nodes(state: Pass, report: Report) -> Pass:
    following = Phase(state.phase + 1)
    match state.phase:
        case Phase.LEADER:
            # The leader's own report in REPLICAS must not repeat the last pass's wait for runs.
            state = _exclude(_remember(state, awaits_runs=False), report.left)
        case Phase.BUCKET if report.left or state.progress.purges:
            state = replace(state, has_objects=True)
        case Phase.BUCKET:
            state, following = _remember(state, remote_wait=""), Phase.REPLICAS
        case Phase.UPLOADED_PACKS:
            state = _exclude(_remember(state, remote_wait=report.wait), report.left)
        case Phase.REPLICAS:
            # These stay candidates for now, because a replica may wait for the rewrite that the rounds request.
            state = replace(state, blocked=frozenset(report.left))
        case Phase.HANDOVER | Phase.FORMER_REPLICAS:
            state = replace(state, has_stale_data=state.has_stale_data or bool(report.left))
        case Phase.SPILLED_ROWS | Phase.DELETED_TOPICS:
            state = replace(state, blocked=state.blocked.union(report.left))
        case Phase.PLACEMENT if report.left or state.has_stale_data or state.progress.awaits_runs:
            return _give_up(state)
        case _:
            if not (state := _exclude(state, state.blocked)).candidates:
                return _conclude(state)
            if state.has_objects:
                following = Phase.PURGE if {*state.candidates} - state.progress.purges.keys() else Phase.OLD_OBJECTS
    return replace(state, phase=following if state.candidates else Phase.IDLE)


def _advance_runs(state: Pass, report: Report) -> Pass:
    if state.phase is Phase.UPLOADED_RUNS:
        state = _remember(state, clean_runs=state.progress.clean_runs.union(report.clean_runs))
    if 0 < len((others := _exclude(state, report.stuck)).candidates) < len(state.candidates):
        # A round's result covers all its erasures together, so the others need rounds of their own.
        others = _remember(others, complete=state.progress.complete.difference(report.stuck))
        return replace(others, phase=Phase.FIRST_ROUND, rounds=())
    if report.dirty_runs:
        return replace(state, phase=Phase.REWRITE_RUNS, runs=report.dirty_runs)
    if state.phase in (Phase.FIRST_ROUND, Phase.SECOND_ROUND):
        progress, candidates = state.progress, frozenset(state.candidates)
        known = report.uploaded_runs.intersection(progress.clean_runs if candidates <= progress.searched_for else ())
        state = _remember(state, clean_runs=known.union(report.clean_runs), searched_for=candidates)
        state = replace(state, rounds=(*state.rounds, report))
        if unsearched := report.uploaded_runs - state.progress.clean_runs:
            return replace(state, phase=Phase.UPLOADED_RUNS, runs=unsearched)
    has_failed = state.phase is Phase.REWRITE_RUNS or (state.phase is Phase.UPLOADED_RUNS and bool(report.left))
    has_residue = any(one.left for one in state.rounds)
    # A missing run is lost, and has no records to erase, only if every node has searched all its files.
    has_failed = has_failed or (state.rounds[-1].has_missing_runs and (has_residue or bool(state.unreachable)))
    if not has_failed and len(state.rounds) == 1:
        # The published runs are clean, so the second round may delete any other run that has hits.
        return replace(state, phase=Phase.SECOND_ROUND)
    return replace(_remember(state, awaits_runs=has_failed or has_residue), phase=Phase.FORMER_REPLICAS)


def _advance_purge(state: Pass, report: Report) -> Pass:
    purges = {**state.progress.purges}
    match state.phase:
        case Phase.END:
            return replace(state, phase=Phase.IDLE)
        case Phase.FIRST_UPLOAD | Phase.PURGE if report.left:
            return _give_up(state)
        case Phase.FIRST_UPLOAD if not report.purge_number:
            return _conclude(state)
        case Phase.FIRST_UPLOAD | Phase.PURGE:
            # A former leader's purge may have deleted the topic's last objects, but not yet their cached copies.
            purges = dict.fromkeys(state.candidates, Purge(report.purge_number)) | purges
            return replace(_remember(state, purges=purges), phase=Phase.OLD_OBJECTS)
        case Phase.OLD_OBJECTS:
            if due := {one: at for one, at in purges.items() if one not in report.left and at.unreached != frozenset()}:
                return replace(state, phase=Phase.CACHES, due_purges=due)
        case _:
            unreached = frozenset(report.unreachable)
            purges |= {one: Purge(at.number, unreached) for one, at in state.due_purges.items() if not report.left}
    state = _exclude(_remember(state, purges=purges), [one for one, at in purges.items() if at.unreached is None])
    unreachable = state.unreachable.union(*(purges[one].unreached or () for one in state.candidates))
    return _conclude(replace(state, unreachable=unreachable))


def _conclude(state: Pass) -> Pass:
    """End the candidates, which no reachable location has, or keep them open for the unreachable nodes."""
    if not state.unreachable:
        return replace(_give_up(state), phase=Phase.END if state.candidates else Phase.IDLE)
    # A replica briefly reports its log again whenever it releases a segment; that reopens nothing.
    earlier = state.erasures if state.progress.awaited_nodes == state.unreachable else ()
    complete = state.progress.complete.intersection(earlier).union(state.candidates)
    return replace(_remember(state, complete=complete, awaited_nodes=state.unreachable), phase=Phase.IDLE)


def _give_up(state: Pass) -> Pass:
    return replace(_remember(state, complete=frozenset[PartitionErasure]()), phase=Phase.IDLE)


def _exclude(state: Pass, erasures: Collection[PartitionErasure]) -> Pass:
    excluded = {*erasures}
    return replace(state, candidates=tuple(one for one in state.candidates if one not in excluded))


def _remember(state: Pass, **changes: object) -> Pass:
    return replace(state, progress=replace(state.progress, **changes))
