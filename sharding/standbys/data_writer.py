"""Writes the data of a round on the standby, sources before their views.

Each gets its records and erasures, then its ledger, and then its ticks, so that every state in between is safe.
"""

from collections.abc import Sequence
from itertools import takewhile
from typing import Final
from uuid import UUID

from msgspec.structs import replace

from store.records.erasure_ledger import LedgerEntry

from ..api.backups import TickRecord
from ..api.mirrors import MirrorLoad
from ..backups.cut_readings import PartitionReading
from ..cluster.catalog import TopicRecord
from ..cluster.standby_commands import check_writer
from ..errors import InvalidRequestError, ShardingError
from ..topics.configs import makes_runs
from .copy_rules import hold_log_start
from .deletion_pacing import count_admitted
from .ledger_pages import LedgerCursor, LedgerPage, advance_cursor, exceeds_known, is_later_than_known
from .loads import list_loads
from .messages import TopicRound
from .returned_erasures import is_unbound
from .tick_copies import TickLoad
from .topic_outcomes import TopicsStage
from .topic_plans import is_covered

PACED: Final = "It waits for its open deletions to end here, because further time ranges would exceed the limits."


class DataWrite(TopicsStage):
    async def run(self, levels: Sequence[Sequence[TopicRound]]) -> None:
        """Each level has the views of the earlier ones."""
        for level in levels:
            await self._for_each([source for source in level if self._is_stopped_unbound(source)], self._erase_unbound)
            await self._write_level([source for source in level if self._may_write(source)])

    def _get_copy(self, source: TopicRound) -> TopicRecord:
        if (copy := self._catalog.find_topic(source.record.name)) is None:
            raise ShardingError("Its copy has been deleted.")
        return copy

    def _is_stopped_unbound(self, source: TopicRound) -> bool:
        copy = self._catalog.find_topic(source.record.name)
        return (
            copy is not None
            and is_unbound(copy)
            and copy.name in self._outcomes.problems
            and copy.topic_id in self._local.partitions
        )

    async def _erase_unbound(self, source: TopicRound) -> None:
        """Erase the primary's keys in a topic of a former primary, including the records that only this one has."""
        copy, outcomes = self._get_copy(source), self._outcomes
        memo = outcomes.get_memo(copy.topic_id)
        if memo.erasing_id not in {b"", source.record.topic_id}:
            outcomes.memos[copy.topic_id] = replace(memo, erasures=LedgerCursor(), erasing_id=b"")
            outcomes.is_behind = True
            return
        ends, ledger = self._local.list_ends(copy.topic_id), self._catalog.get_ledger(copy.topic_id)
        later = [entry for entry in source.erasures.new if is_later_than_known(ledger, entry)]
        entries = [LedgerEntry.of(entry.to_erasure(0), entry.time_ms, ends) for entry in later]
        check_writer(self._catalog, self._writer)
        await self._node.erasures.adopt_erasures(copy.topic_id, entries, reaches_views=True)
        cursor = LedgerCursor(source.erasures.last_number)
        outcomes.memos[copy.topic_id] = replace(memo, erasures=cursor, erasing_id=source.record.topic_id)
        outcomes.is_behind = outcomes.is_behind or source.erasures.has_more

    def _may_write(self, source: TopicRound) -> bool:
        """Return whether a topic gets its data. One that has stopped gets only its erasures."""
        name, copy = source.record.name, self._catalog.find_topic(source.record.name)
        if copy is None or copy.mirror is None or copy.mirror.topic_id != str(UUID(bytes=source.record.topic_id)):
            return False
        if copy.topic_id not in self._local.partitions:
            self._outcomes.delays.setdefault(name, f"A partition is not available here. {self._local.obstacle}")
            return False
        # An erasure before the change would remove events that the source's views count.
        # The primary sends no `start` while the copy lacks erasures that had ended by then.
        has_more = source.erasures.has_more or source.deletions.has_more
        erases_first = source.start is None and (has_more or not source.delay)
        return makes_runs(copy.configs) or not makes_runs(source.record.configs) or erases_first

    def _restrict(self, source: TopicRound) -> TopicRound:
        """Leave out the data of a topic that has stopped, or of a view whose sources are behind."""
        name, definition, outcomes = source.record.name, source.record.materialized, self._outcomes
        present = self._local.partitions[self._get_copy(source).topic_id]
        if source.delay:
            outcomes.delays.setdefault(name, source.delay)
        elif len(present) != source.partition_count or not _continues(source, present):
            outcomes.delays.setdefault(name, "Its copy has changed during the round.")
        for table in () if definition is None else definition.topics:
            if table not in outcomes.whole and self._catalog.find_topic(table) is not None:
                outcomes.delays.setdefault(name, f"It waits for the copy of {table!r}.")
        if not outcomes.is_stopped(name):
            return source
        # The rows that a refresh has deleted must stay until their replacements are copied.
        deletions = source.deletions if definition is None else LedgerPage()
        return replace(
            source, delay=source.delay or "Stopped.", records=[], ticks=[], deletions=deletions, is_whole=False
        )

    async def _pace(self, source: TopicRound) -> TopicRound:
        """Hold back the deletions that exceed a stream's limits, and the records, which may be their corrections."""
        copy, deletions = self._get_copy(source), source.deletions
        ends, ledger = self._local.list_ends(copy.topic_id), self._catalog.get_ledger(copy.topic_id)
        has_limits = copy.materialized is None and (
            makes_runs(copy.configs) or bool(self._catalog.get_manifests(copy.topic_id))
        )
        if not has_limits or not any(exceeds_known(ledger, entry.clamp(ends)) for entry in deletions.new):
            return source
        has_open_erasures = any(reading.open_erasure_count for reading in self._local.partitions[copy.topic_id])
        try:
            reports = await self._node.erasures.list_erasures(copy.name) if has_open_erasures else []
        except ShardingError as error:
            self._fail(copy.name, error)
            return replace(source, deletions=deletions.take_first(0))
        count = count_admitted(deletions.new, ledger, ends, reports)
        if count < len(deletions.new):
            self._outcomes.delays[copy.name] = PACED
        return replace(source, deletions=deletions.take_first(count))

    async def _write_level(self, sources: Sequence[TopicRound]) -> None:
        sources, outcomes = [self._restrict(await self._pace(source)) for source in sources], self._outcomes
        loads: list[tuple[str, MirrorLoad]] = []
        for source in sources:
            copy = self._get_copy(source)
            present = self._local.partitions[copy.topic_id]
            held = hold_log_start(source, self._get_sealed_tick(copy))
            loads += [(copy.name, load) for load in list_loads(self._catalog, self._writer, copy, present, held)]
            if self._get_sealed_tick(copy) < source.sealed_tick:
                outcomes.unfinished.add(copy.name)
        # A log start waits for the seal, so a load may have to be repeated.
        outcomes.unfinished.update(name for name, _ in loads)
        failed: set[str] = set()
        for (name, load), result in zip(loads, await self._load([load for _, load in loads]), strict=True):
            if result.error or result.end_offset < load.end_offset:
                failed.add(name)
                kind = ShardingError if result.is_retriable or not result.error else InvalidRequestError
                self._fail(name, kind(result.error or "Its records were not all loaded."))
            else:
                outcomes.offset_count += load.end_offset - load.offset
        loaded = [source for source in sources if source.record.name not in failed]
        await self._for_each(loaded, self._finish_topic)
        await self._for_each([source for source in sources if source.record.name in failed], self._load_covered_ticks)

    async def _finish_topic(self, source: TopicRound) -> None:
        """Import the ledger's entries, whose records are now hidden, and commit the ticks."""
        copy, outcomes = self._get_copy(source), self._outcomes
        loaded = {records.index: records.end_offset for records in source.records}
        ends = [loaded.get(index, end) for index, end in enumerate(self._local.list_ends(copy.topic_id))]
        erasures, deletions = source.erasures, source.deletions
        if entries := [*erasures.repeated, *deletions.repeated, *erasures.new, *deletions.new]:
            await self._import_entries(copy, entries, ends)
        memo = outcomes.get_memo(copy.topic_id)
        memo = replace(
            memo,
            erasures=advance_cursor(memo.erasures, erasures, ends),
            deletions=advance_cursor(memo.deletions, deletions, ends),
        )
        outcomes.is_behind = outcomes.is_behind or erasures.has_more
        if not source.delay:
            memo = replace(memo, log_tokens=[reading.log_token for reading in source.cut[: len(ends)]])
        outcomes.memos[copy.topic_id] = memo
        if not source.delay:
            is_compared = await self._load_ticks(copy, source, source.ticks)
            if is_compared and source.totals is not None:
                outcomes.memos[copy.topic_id] = replace(memo, compared_tick=source.totals.tick)
        if source.is_whole:
            outcomes.whole.add(copy.name)

    async def _import_entries(self, copy: TopicRecord, entries: Sequence[LedgerEntry], ends: Sequence[int]) -> None:
        # New records would reuse the later offsets after a promotion.
        clamped = [entry.clamp(ends) for entry in entries]
        ledger = self._catalog.get_ledger(copy.topic_id)
        news = [entry for entry in clamped if ledger.would_change(entry)]
        if news:
            check_writer(self._catalog, self._writer)
            await self._node.erasures.import_ledger(copy.name, news)
            # The positions of the views above need the numbers that the entries have got.
            await self._node.shard_access.catalog_barrier()

    async def _load_covered_ticks(self, source: TopicRound) -> None:
        """Commit the ticks that need no new records. A node that is short of memory needs them to free it."""
        copy = self._get_copy(source)
        ends = self._local.list_ends(copy.topic_id)
        if not source.delay:
            await self._load_ticks(copy, source, [*takewhile(lambda tick: is_covered(tick, ends), source.ticks)])

    async def _load_ticks(self, copy: TopicRecord, source: TopicRound, ticks: list[TickRecord]) -> bool:
        """Return whether the totals of the views were compared."""
        is_seal_due = self._get_sealed_tick(copy) < source.sealed_tick <= self._local.get_tick(copy.topic_id)
        if not (ticks or source.totals or is_seal_due):
            return False
        load = TickLoad(self._writer, source.last_tick, ticks, source.sealed_tick, source.totals)
        return await self._copiers.ticks.load(copy.topic_id, load)

    def _get_sealed_tick(self, copy: TopicRecord) -> int:
        topics = self._node.time.topics
        return topics.get_history(topics.get(copy.topic_id)).boundary.number


def _continues(source: TopicRound, present: Sequence[PartitionReading]) -> bool:
    return all(present[records.index].offsets.end_offset == records.offset for records in source.records)
