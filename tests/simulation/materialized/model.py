"""The events and steps that a history has committed, decoded from the Raft log. Times in seconds are virtual."""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

import orjson

from sharding.api.materialized import ViewPosition
from sharding.shards.commands.append import Append
from sharding.shards.commands.erase import Erase, ReopenErasures
from sharding.shards.commands.materialized import SetViewPosition
from sharding.shards.commands.transactions import Mark
from store.model.events import TIMESTAMP_MS_MIN, Record
from store.model.ticks import Tick
from store.records.batches import CODEC_MASK, TRANSACTIONAL, decode_records
from store.records.erasures import Erasure

from ..invariant_monitor import InvariantMonitor, _commands
from ..lifecycle.model import NEVER, Model
from .views import Row


class Event(NamedTuple):
    time_ms: int
    partition: int
    offset: int
    row: Row
    written_s: float = 0.0

    def is_deleted_by(self, deletion: Erasure, partition: int) -> bool:
        is_below_end = self.partition == partition and self.offset < deletion.end_offset
        return is_below_end and deletion.scope.first_ms <= self.time_ms < deletion.scope.end_ms

    def is_covered(self, position: ViewPosition) -> bool:
        if position.partial_offsets and self.time_ms == position.complete_before_ms:
            return self.offset < position.partial_offsets[self.partition]
        end = position.offsets[self.partition] if position.offsets else 0
        return self.time_ms < position.complete_before_ms and self.offset < end


class Step(NamedTuple):
    """A log entry with a position. `ticks` has each topic's last tick, and `expired_ms` the retention of the stream."""

    position: ViewPosition
    rows: list[Row]
    committed_s: float
    ticks: dict[bytes, Tick]
    expired_ms: int


@dataclass(slots=True)
class TopicLog:
    """A topic's committed events. A restored one begins with `restored_count` of them, at the position `origin`."""

    topic_id: bytes
    events: list[Event] = field(default_factory=list)
    steps: list[Step] = field(default_factory=list)
    origin: ViewPosition = field(default_factory=ViewPosition)
    restored_count: int = 0

    @property
    def position(self) -> ViewPosition:
        return self.steps[-1].position if self.steps else self.origin


@dataclass(slots=True)
class Period:
    start_s: float = NEVER
    end_s: float = NEVER


@dataclass(slots=True)
class ViewModel(Model):
    """`topics` and `replacements` are by name, and `ticks` by topic id."""

    topics: dict[str, TopicLog] = field(default_factory=dict)
    ticks: dict[bytes, list[Tick]] = field(default_factory=dict)
    replacements: dict[str, Period] = field(default_factory=dict)
    revocations: list[Period] = field(default_factory=list)
    expired_ms: int = TIMESTAMP_MS_MIN
    delay_ms: int = 0
    # The events of a batch have one timestamp.
    has_bursts: bool = False


class LogRecorder:
    """Sees each log entry when the first node applies it. A topic is recorded from its first `get_log`."""

    def __init__(self, monitor: InvariantMonitor, model: ViewModel) -> None:
        self._world = monitor.world
        self._model = model
        self._logs: dict[bytes, TopicLog] = {}
        self._transactions: dict[tuple, list[Event]] = defaultdict(list)
        monitor.on_commit, model.ticks = self._record, monitor.ticks

    def get_log(self, topic_id: bytes) -> TopicLog:
        return self._logs.setdefault(topic_id, TopicLog(topic_id))

    def _record(self, body: bytes) -> None:
        rows: dict[bytes, list[Row]] = defaultdict(list)
        for kind, version, part in _commands(body):
            if kind == Append.TYPE and (append := Append.decode(version, part)).topic_id in self._logs:
                events = self._list_committed(append)
                self.get_log(append.topic_id).events += events
                if self.get_log(append.topic_id).steps and append.header.attributes & CODEC_MASK:
                    self._world.counts["compressed batches of steps"] += 1
                rows[append.topic_id] += [one.row for one in events]
            elif kind == Mark.TYPE and (mark := Mark.decode(version, part)).topic_id in self._logs:
                events = self._transactions.pop((mark.topic_id, mark.partition, mark.producer_id), [])
                self.get_log(mark.topic_id).events += events if mark.is_commit else []
            elif kind == Erase.TYPE and not (erase := Erase.decode(version, part)).is_over:
                self._delete(erase.topic_id, erase.partition, [erase.erasure])
            elif kind == ReopenErasures.TYPE:
                reopen = ReopenErasures.decode(version, part)
                self._delete(reopen.topic_id, reopen.partition, reopen.erasures)
            elif kind == SetViewPosition.TYPE:
                if (command := SetViewPosition.decode(version, part)).topic_id not in self._logs:
                    continue
                ticks = {topic_id: ticks[-1] for topic_id, ticks in self._model.ticks.items()}
                own = rows.pop(command.topic_id, [])
                step = Step(command.position, own, self._world.now, ticks, self._model.expired_ms)
                self.get_log(command.topic_id).steps.append(step)
                self._world.trace("step", command.topic_id.hex(), command.position, len(own))

    def _delete(self, topic_id: bytes, partition: int, erasures: Iterable[Erasure]) -> None:
        """Remove the events of deleted time ranges from the model. Those of erased keys stay."""
        for deletion in erasures:
            if deletion.scope is None or topic_id not in self._logs:
                continue
            open_events = [events for key, events in self._transactions.items() if key[0] == topic_id]
            for events in (self._logs[topic_id].events, *open_events):
                kept = [event for event in events if not event.is_deleted_by(deletion, partition)]
                self._world.counts["deleted events and rows"] += len(events) - len(kept)
                events[:] = kept

    def _list_committed(self, append: Append) -> list[Event]:
        records, header = [*decode_records(bytes(append.batch))], append.header
        producer = append.topic_id, append.partition, header.producer_id
        events = [to_event(append.partition, one, self._world.now) for one in records]
        if header.attributes & TRANSACTIONAL:
            self._transactions[producer] += events
            return []
        return events


def to_event(partition: int, record: Record, written_s: float = 0.0) -> Event:
    value = orjson.loads(record.value)
    row = Row(record.timestamp_ms, record.key, value["w"], value["n"], value.get("rate") or 0, value.get("added") or 0)
    return Event(record.timestamp_ms, partition, record.offset, row, written_s)
