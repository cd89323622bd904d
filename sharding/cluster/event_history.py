"""In-memory history of cluster events: leader elections, replica moves, upgrades, node outages and sealed splits.

Each node records the events that it sees, and merges a peer's history when the connection to it comes up. Nothing is
stored on disk, so the history is lost when all nodes are down at once. An event that two nodes recorded is deduplicated
by its shard's term or its index in the catalog's log, and keeps the earlier time.

| kind | fields |
|---|---|
| `joined`, `removed` | `node_id` |
| `started` | `node_id`, `release`; `release_before` if the release changed |
| `away` | `node_id`; `until_ms` once the node is back |
| `moved` | `shard_id`, `replicas`: the newly assigned nodes |
| `format` | `format`: the data format that the cluster upgraded to |
| `sealed` | `topic`, `split` |
| `merged` | `topic`, `first_split`, `split` |
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import msgspec

from raft.configuration import Peer
from raft.tasks import start_task

from ..api.cluster import ClusterEvent, ClusterHistory, LeaderTerm
from ..runtime.rpc import Call, Rpc
from ..runtime.rpc_codecs import EMPTY
from ..shards.commands.command import CommandPosition
from ..shards.shard import Shard
from .balancing.commands import StartMove
from .catalog import Catalog, ShardRecord
from .catalog_commands import CreateShard, PublishRun, RegisterNode, RemoveNode, ReplaceRuns, SetReplicas, UpgradeFormat

EVENTS_MAX: Final = 500
"""The number of events kept of each kind. The oldest are dropped."""
TERMS_MAX: Final = 50
"""The number of leader terms kept for each shard."""
AWAY_MIN_MS: Final = 1_000
REJOINED_MS: Final = 10_000
# A node that really restarted registers within this time after its connection comes up.
REGISTERED_MS: Final = 60_000

AWAY: Final = "away"
FieldValue = int | str | tuple[int, ...]


class _Outage(msgspec.Struct, array_like=True, frozen=True):
    node_id: int
    from_ms: int
    until_ms: int


class _HistoryMessage(msgspec.Struct, array_like=True, frozen=True):
    """A node's event history as sent to a peer. Each of `notes` is paired with its index in the catalog's log."""

    since_ms: int
    terms: tuple[LeaderTerm, ...]
    notes: tuple[tuple[int, ClusterEvent], ...]
    absences: tuple[_Outage, ...]


FETCH_EVENT_HISTORY: Final = Call(80, EMPTY, _HistoryMessage, timeout_ms=3_000, is_idempotent=True)


class ClusterEventHistory:
    """Records cluster events and exchanges them with other nodes."""

    def __init__(self, catalog: Catalog, rpc: Rpc, *, now_ms: Callable[[], int]) -> None:
        self._catalog = catalog
        self._rpc = rpc
        self._now_ms = now_ms
        self._since_ms = now_ms()
        self._terms: dict[int, dict[int, LeaderTerm]] = {}
        # Keyed by kind, then by log index and event fields, because one entry may hold several commands.
        self._notes: dict[str, dict[tuple[int, object], ClusterEvent]] = {}
        self._outages: list[_Outage] = []
        # Incarnation and release of each node.
        self._incarnations: dict[int, tuple[int, str]] = {}
        # The set of assigned nodes of each shard.
        self._assignments: dict[int, frozenset[int]] = {}
        self._down_since_ms: dict[int, int] = {}
        # Nodes that disconnected together with a majority, so this node may be the one that was partitioned.
        self._unconfirmed_down: set[int] = set()
        self._reconnected_ms = 0
        self._unconfirmed_outages: dict[int, tuple[int, int]] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        rpc.serve(FETCH_EVENT_HISTORY, self._on_history_request)
        self._unsubscribe = rpc.observe(self._on_up, self._on_down)

    def describe(self) -> ClusterHistory:
        notes = [
            *(note for _, note in self._all_notes()),
            *(
                ClusterEvent(one.from_ms, AWAY, (("node_id", one.node_id), ("until_ms", one.until_ms)))
                for one in self._outages
            ),
            *(
                ClusterEvent(from_ms, AWAY, (("node_id", node_id),))
                for node_id, from_ms in self._down_since_ms.items()
                if not self._is_unconfirmed(node_id)
            ),
        ]
        return ClusterHistory(self._since_ms, list(self._all_terms()), sorted(notes, key=lambda one: one.at_ms))

    def get_terms(self, shard_id: int) -> Sequence[LeaderTerm]:
        return [one for _, one in sorted(self._terms.get(shard_id, {}).items())]

    async def close(self) -> None:
        self._unsubscribe()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    # Events observed on this node

    def on_leader(self, shard_id: int, term: int, node_id: int) -> None:
        self._merge_term(LeaderTerm(shard_id, term, node_id, self._now_ms()))

    def follow(self, catalog_shard: Shard) -> None:
        """Record the events of future catalog commands.

        The times of earlier commands are unknown here, so their events are fetched from the other nodes.
        """
        self._incarnations = {
            one: (record.incarnation, record.release.name) for one, record in self._catalog.nodes.items()
        }
        self._assignments = {one: frozenset(record.replicas) for one, record in self._catalog.shards.items()}
        if (leader := catalog_shard.group.leader_id) is not None:
            self.on_leader(catalog_shard.shard_id, catalog_shard.term, int(leader))
        catalog_shard.observe_commands(RegisterNode, self._on_registered)
        catalog_shard.observe_commands(RemoveNode, self._on_removed)
        catalog_shard.observe_commands(CreateShard, self._on_created)
        catalog_shard.observe_commands(SetReplicas, self._on_moved)
        catalog_shard.observe_commands(StartMove, self._on_move_started)
        catalog_shard.observe_commands(UpgradeFormat, self._on_format)
        catalog_shard.observe_commands(PublishRun, self._on_sealed)
        catalog_shard.observe_commands(ReplaceRuns, self._on_merged)
        # The fetches at the time of connection lack the commands that were applied since then.
        for node_id in self._rpc.list_peers():
            self._start_fetch(node_id)

    def _on_registered(self, command: RegisterNode, result: object, at: CommandPosition) -> None:
        node, before = command.node, self._incarnations.get(command.node.node_id)
        if result is not True or (before is not None and node.incarnation <= before[0]):
            return
        self._incarnations[node.node_id] = node.incarnation, node.release.name
        if node.incarnation == 0:
            self._record_event(at, "joined", node_id=node.node_id)
            return
        if (outage := self._unconfirmed_outages.pop(node.node_id, None)) is not None and self._now_ms() - outage[
            1
        ] < REGISTERED_MS:
            self._merge_outage(_Outage(node.node_id, *outage))
        fields: dict[str, FieldValue] = {"node_id": node.node_id, "release": node.release.name}
        if before is not None and before[1] not in {"", node.release.name}:
            fields["release_before"] = before[1]
        self._record_event(at, "started", **fields)

    def _on_removed(self, command: RemoveNode, result: object, at: CommandPosition) -> None:
        if result is True:
            self._incarnations.pop(command.node_id, None)
            self._down_since_ms.pop(command.node_id, None)
            self._record_event(at, "removed", node_id=command.node_id)

    def _on_created(self, command: CreateShard, result: object, _at: CommandPosition) -> None:
        if result is True:
            self._assignments[command.shard.shard_id] = frozenset(command.shard.replicas)

    def _on_moved(self, command: SetReplicas, result: object, at: CommandPosition) -> None:
        before, after = self._assignments.get(command.shard.shard_id), frozenset(command.shard.replicas)
        if isinstance(result, ShardRecord) and before != after:
            self._assignments[result.shard_id] = after
            self._record_event(at, "moved", shard_id=result.shard_id, replicas=result.replicas)

    def _on_move_started(self, command: StartMove, result: object, at: CommandPosition) -> None:
        for shard in command.shards if result is True else ():
            self._on_moved(SetReplicas(shard), shard, at)

    def _on_format(self, command: UpgradeFormat, result: object, at: CommandPosition) -> None:
        # A newly bootstrapped cluster has no earlier format, so this is not an upgrade.
        if result is True and self._catalog.topics:
            self._record_event(at, "format", format=command.format)

    def _on_sealed(self, command: PublishRun, result: object, at: CommandPosition) -> None:
        topic = self._catalog.topics.get(command.topic_id)
        if result is True and topic is not None and command.version == 1:
            self._record_event(at, "sealed", topic=topic.name, split=command.number)

    def _on_merged(self, command: ReplaceRuns, result: object, at: CommandPosition) -> None:
        topic = self._catalog.topics.get(command.topic_id)
        if result is True and topic is not None and command.first < command.last:
            self._record_event(at, "merged", topic=topic.name, first_split=command.first, split=command.last)

    def _record_event(self, at: CommandPosition, kind: str, **fields: FieldValue) -> None:
        self._merge_event(at.entry_index, ClusterEvent(self._now_ms(), kind, tuple(fields.items())))

    def _on_down(self, peer: Peer) -> None:
        if int(peer.node_id) in self._catalog.nodes:
            self._down_since_ms.setdefault(int(peer.node_id), self._now_ms())
        if self._is_partitioned:
            self._unconfirmed_down |= self._down_since_ms.keys()

    @property
    def _is_partitioned(self) -> bool:
        return 2 * len(self._down_since_ms) > len(self._catalog.nodes)

    def _is_unconfirmed(self, node_id: int) -> bool:
        """Return whether a node's disconnection may only mean that this node was partitioned from the majority.

        That is assumed until `REJOINED_MS` after this node has reconnected to the majority.
        """
        is_recent = self._is_partitioned or self._now_ms() - self._reconnected_ms < REJOINED_MS
        return node_id in self._unconfirmed_down and is_recent

    def _on_up(self, peer: Peer) -> None:
        node_id, now_ms = int(peer.node_id), self._now_ms()
        was_partitioned, is_unconfirmed = self._is_partitioned, self._is_unconfirmed(node_id)
        if (from_ms := self._down_since_ms.pop(node_id, None)) is not None:
            if was_partitioned and not self._is_partitioned:
                self._reconnected_ms = now_ms
            if is_unconfirmed:
                self._unconfirmed_outages[node_id] = from_ms, now_ms
            else:
                self._merge_outage(_Outage(node_id, from_ms, now_ms))
        self._unconfirmed_down.discard(node_id)
        self._start_fetch(node_id)

    # Merging the history of other nodes

    def _start_fetch(self, node_id: int) -> None:
        task = start_task("fetch the cluster event history", self._fetch_history(node_id))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _fetch_history(self, node_id: int) -> None:
        if (history := await self._rpc.try_node(node_id, FETCH_EVENT_HISTORY, None)) is None:
            return
        self._since_ms = min(self._since_ms, history.since_ms)
        for term in history.terms:
            self._merge_term(term)
        for entry_index, note in history.notes:
            self._merge_event(entry_index, note)
        for outage in history.absences:
            self._merge_outage(outage)

    async def _on_history_request(self, _request: None) -> _HistoryMessage:
        terms, notes = tuple(self._all_terms()), tuple(self._all_notes())
        return _HistoryMessage(self._since_ms, terms, notes, tuple(self._outages))

    def _merge_term(self, term: LeaderTerm) -> None:
        terms = self._terms.setdefault(term.shard_id, {})
        if (known := terms.get(term.term)) is None or term.since_ms < known.since_ms:
            terms[term.term] = term
        if len(terms) > TERMS_MAX:
            del terms[min(terms)]

    def _merge_event(self, entry_index: int, note: ClusterEvent) -> None:
        notes, key = self._notes.setdefault(note.kind, {}), (entry_index, note.about)
        if (known := notes.get(key)) is None or note.at_ms < known.at_ms:
            notes[key] = note
        if len(notes) > EVENTS_MAX:
            del notes[min(notes, key=lambda one: notes[one].at_ms)]

    def _merge_outage(self, outage: _Outage) -> None:
        """Record a node outage unless it is shorter than `AWAY_MIN_MS` or overlaps one that is already recorded.

        Every other node observes the same outage, with slightly different times.
        """
        seen = [one for one in self._outages if one.node_id == outage.node_id]
        is_known = any(one.from_ms <= outage.until_ms and outage.from_ms <= one.until_ms for one in seen)
        if not is_known and outage.until_ms - outage.from_ms >= AWAY_MIN_MS:
            self._outages = sorted([*self._outages, outage], key=lambda one: one.from_ms)[-EVENTS_MAX:]

    def _all_terms(self) -> Iterator[LeaderTerm]:
        return (one for shard_id in sorted(self._terms) for one in self.get_terms(shard_id))

    def _all_notes(self) -> Iterator[tuple[int, ClusterEvent]]:
        return ((key[0], note) for notes in self._notes.values() for key, note in notes.items())
