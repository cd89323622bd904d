"""Checks a standby whenever it commits something, because a disaster may leave it in any of those states.

1. A copy is a prefix of its source, with the same offsets and ticks.
2. A tick never precedes its records. A view's position never precedes its source, and accounts for exactly its rows.
3. A group's offset never precedes its input or its results.
4. No ledger entry exceeds the copy's ends.

Each problem begins with its rule.
"""

import orjson

from sharding.api.materialized import ViewPosition
from sharding.api.standby_roles import ClusterRole
from sharding.cluster.catalog import Catalog
from sharding.groups.origin_commands import FollowOffsets
from sharding.standbys.placeholders import PLACEHOLDER_KEY
from store.model.events import Record
from store.model.ticks import Tick

from ..process import WALL_MS
from ..world import World
from .logs import ClusterLog, TopicLog
from .model import GROUP_PREFIX, Model, list_missing_results
from .plan import INPUT, STREAM, TABLE


def to_virtual_s(wall_ms: int) -> float:
    return (wall_ms - WALL_MS) / 1000


class StandbyInvariants:
    """Observes the log of the site `name`, and gives each of its copies the entries of the source."""

    def __init__(self, world: World, model: Model, name: str, own: ClusterLog, other: ClusterLog) -> None:
        self._world = world
        self._model = model
        self._name = name
        self._own = own
        self._other = other
        self._report = world.report_problem

    def on_copy(self, topic: TopicLog) -> None:
        """Check a former primary's topic that continues as a copy, or start a new copy at its first offsets."""
        source = self._other.topics[topic.source_id]
        if not any(partition.end for partition in topic.partitions.values()):
            for index in range(topic.record.partition_count):
                self.on_load(topic, index, topic.record.first_offset(index), [])
                topic.partitions[index].end = topic.record.first_offset(index)
            return
        self._world.counts["topics that continued as copies"] += 1
        for index, partition in topic.partitions.items():
            original = source.partitions[index]
            expected = {offset: entry for offset, entry in original.entries.items() if offset < partition.end}
            if partition.entries != expected or partition.end > original.end:
                self._report(f"not a prefix: {topic.name}-{index} continues at {partition.end} with other records")
        if differing := [tick for number, tick in topic.ticks.items() if source.ticks.get(number, tick) != tick]:
            self._report(f"not a prefix: {topic.name} continues with {differing[0]}")

    def on_load(self, topic: TopicLog, index: int, end: int, records: list[Record]) -> None:
        partition, original = topic.partitions[index], self._other.topics[topic.source_id].partitions[index]
        place = f"{topic.name}-{index} from {partition.end} to {end}"
        loaded = {record.offset: record for record in records if record.key != PLACEHOLDER_KEY}
        self._world.counts["records copied"] += len(loaded)
        self._world.counts["placeholders"] += len(records) - len(loaded)
        if not self._own.role.is_standby:
            self._report(f"load after a promotion: {place}")
        if end > original.end:
            self._report(f"not a prefix: {place} passes the source's end {original.end}")
        for entry in (entry for entries in original.pending.values() for entry in entries):
            if entry.record.offset < end and not self._model.may_be_hidden(topic.name, index, entry):
                self._report(f"not a prefix: {place} passes an open transaction")
        for offset in range(partition.end, end):
            entry, record = original.entries.get(offset), loaded.get(offset)
            if record is not None and (entry is None or entry.record != record):
                self._report(f"not a prefix: {place} has {record} instead of {entry}")
            elif record is None and entry is not None and not self._model.may_be_hidden(topic.name, index, entry):
                self._report(f"not a prefix: {place} lacks {entry}")
            if entry is not None:
                partition.entries[offset] = entry

    def on_append(self, topic: TopicLog, records: list[Record]) -> None:
        """The name of each client, which its values have, begins with its site."""
        if topic.record is None or topic.name not in {INPUT, STREAM, TABLE}:
            return
        for record in records:
            if record.key == PLACEHOLDER_KEY or not orjson.loads(record.value)["by"].startswith(self._name):
                self._report(f"load after a promotion: {topic.name} gets {record}")

    def on_tick(self, topic: TopicLog, tick: Tick) -> None:
        if not topic.is_copy:
            return
        self._world.counts["ticks copied"] += 1
        if (original := self._other.topics[topic.source_id].ticks.get(tick.number)) != tick:
            self._report(f"not a prefix: {topic.name} has {tick} instead of {original}")
        if any(cut > topic.partitions[index].end for index, cut in enumerate(tick.cut)):
            self._report(f"tick before its records: {topic.name} has {tick}")

    def on_position(self, topic: TopicLog, position: ViewPosition) -> None:
        if not topic.is_copy or not position.has_started:
            return
        self._world.counts["view positions copied"] += 1
        place = f"{topic.name} is at {position.complete_before_ms} {position.offsets}"
        stream = self._own.find_topic(topic.record.materialized.source)
        if stream is None or any(at > stream.partitions[index].end for index, at in enumerate(position.offsets)):
            self._report(f"view before its source: {place}, beyond the records")
        elif stream.ticks and position.complete_before_ms > stream.ticks[max(stream.ticks)].watermark_ms + 1:
            self._report(f"view before its source: {place}, beyond {stream.ticks[max(stream.ticks)]}")
        # The primary's topic may be a copy itself, which then has only the last of these steps.
        steps = [
            (one, end)
            for one, end in self._other.topics[topic.source_id].steps
            if (one.complete_before_ms, one.offsets) == (position.complete_before_ms, position.offsets)
        ]
        has_gap = all(position.gaps.count > one.gaps.count for one, _ in steps)
        if not steps or not (has_gap or topic.partitions[0].end in {end for _, end in steps}):
            self._report(f"position without its rows: {place}, and ends at {topic.partitions[0].end}")

    def on_offsets(self, command: FollowOffsets) -> None:
        group = command.group_id
        if not self._own.role.is_standby:
            self._report(f"load after a promotion: group {group} gets {command.topics}")
        for name, rows in command.topics:
            topic = self._own.find_topic(name)
            for row in rows if topic is not None else ():
                self._world.counts["offsets copied"] += 1
                if row.offset > topic.partitions[row.partition].end:
                    self._report(f"offset before its input: {group} is at {row.offset} of {name}-{row.partition}")
                if group.startswith(GROUP_PREFIX) and (missing := list_missing_results(self._own, group, row.offset)):
                    self._report(f"offset before its results: {group} is at {row.offset}, and lacks those of {missing}")

    def on_catalog(self, catalog: Catalog, previous: ClusterRole) -> None:
        for topic in self._own.list_topics():
            if topic.is_copy:
                self._check_copy(catalog, topic)
        complete_ms = catalog.role.progress.complete_ms
        if complete_ms is not None and complete_ms != previous.progress.complete_ms:
            self.check_complete(to_virtual_s(complete_ms))

    def _check_copy(self, catalog: Catalog, topic: TopicLog) -> None:
        for entry in catalog.get_ledger(topic.record.topic_id).entries.values():
            if any(end > topic.partitions[index].end for index, end in enumerate(entry.end_offsets)):
                self._report(f"ledger beyond the ends: {topic.name} has an entry up to {entry.end_offsets}")
        problem = catalog.mirror_problems.get(topic.record.topic_id)
        if problem is not None:
            self._report(f"copy has stopped: {topic.name}: {problem.text}")

    def check_complete(self, time_s: float) -> None:
        """Check that the copies have every record that was settled on the primary before this time."""
        self._world.counts["claims of completeness"] += 1
        for source in self._other.list_topics():
            copy = self._own.find_topic(source.name)
            for index, partition in source.partitions.items():
                copied = {} if copy is None else copy.partitions[index].entries
                missing = [
                    offset
                    for offset, entry in partition.entries.items()
                    if entry.settled_s < time_s and copied.get(offset) != entry
                ]
                if missing:
                    self._report(f"not complete: {source.name}-{index} lacks {missing[:5]} from before {time_s:.3f} s")
