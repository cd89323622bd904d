"""Makes the standby's catalog follow the topics of a round, and stops the copies that cannot continue."""

from collections.abc import Collection, Sequence
from typing import Final
from uuid import UUID

from msgspec.structs import replace

from ..api.mirrors import MirrorLoad, StandbyChanges
from ..api.standby_roles import UNBOUND
from ..api.standbys import TopicProblem
from ..backups.cuts import is_registry
from ..cluster.catalog import TopicRecord
from ..errors import ShardingError
from ..topics.configs import becomes_stream, is_compacted, is_restoring
from ..topics.standby_rules import select_local_settings
from .context import GONE_BACK
from .copy_rules import (
    find_binding_problem,
    find_divergence,
    find_lasting_problem,
    find_loss,
    find_loss_before_stream,
    make_divergence,
)
from .ledger_pages import LedgerCursor
from .messages import TopicRound
from .record_reads import RecordQuery
from .returned_erasures import find_predecessor_id, is_unbound
from .topic_outcomes import TopicsStage

RETURNING: Final = "Its erasures are being sent to the primary."


class CatalogWrite(TopicsStage):
    async def run(self, levels: Sequence[Sequence[TopicRound]], deleted_ids: Sequence[bytes]) -> None:
        """Each level has the views of the earlier ones."""
        sources = [source for level in levels for source in level]
        returning = self._note_receipts(sources)
        await self._check_copies(sources, returning, {str(UUID(bytes=one)) for one in deleted_ids})
        for level in levels:
            await self._for_each(level, self._follow_record)

    def _note_receipts(self, sources: Sequence[TopicRound]) -> set[str]:
        """Return the topics of which the primary may lack erasures. No other topic sends its ledger again."""
        memos = self._outcomes.memos
        memos |= {topic_id: replace(memo, is_awaited=False) for topic_id, memo in memos.items() if memo.is_awaited}
        returning = {source.record.name for source in sources if self._awaits_return(source)}
        for copy in filter(is_unbound, self._local.records):
            memo = self._outcomes.get_memo(copy.topic_id)
            if not memo.is_awaited:
                memos[copy.topic_id] = replace(memo, returned_number=self._catalog.get_ledger(copy.topic_id).number)
        return returning

    def _awaits_return(self, source: TopicRound) -> bool:
        """Note a topic's receipt, and delay the topic if the primary may still lack erasures of its predecessor."""
        name, outcomes, receipt = source.record.name, self._outcomes, source.receipt
        own_id = find_predecessor_id(self._catalog, source.record, self._node.cluster_id)
        copy = self._catalog.find_topic(name)
        if own_id is None or (copy is not None and not is_unbound(copy)):
            return False
        memo, number = outcomes.get_memo(own_id), self._catalog.get_ledger(own_id).number
        if receipt is not None:
            has_deletion = memo.has_own_deletion or receipt.lacks_deletion
            memo = replace(
                memo, returned_number=max(memo.returned_number, receipt.last_number), has_own_deletion=has_deletion
            )
        is_awaited = memo.returned_number < number
        outcomes.memos[own_id] = replace(memo, is_awaited=is_awaited)
        if not is_awaited:
            return False
        error = "" if receipt is None else receipt.error
        outcomes.delays[name] = f"{RETURNING} {error}".rstrip()
        outcomes.is_behind = outcomes.is_behind or not error
        return True

    async def _check_copies(
        self, sources: Sequence[TopicRound], returning: Collection[str], deleted_ids: Collection[str]
    ) -> None:
        """Delete the copies of deleted topics, and stop or discard those that cannot continue."""
        by_name = {source.record.name: source for source in sources}
        differing = await self._compare_last_records(sources)
        for copy in self._local.records:
            if copy.name in self._outcomes.omitted:
                continue
            source, source_id = by_name.get(copy.name), UNBOUND if copy.mirror is None else copy.mirror.topic_id
            if source_id in deleted_ids:
                await self._copiers.topics.delete(self._writer, copy)
            elif source_id != UNBOUND and (source is None or str(UUID(bytes=source.record.topic_id)) != source_id):
                cause = f"{GONE_BACK}, because it lacks this topic, and has no record of its deletion."
                await self._resolve(copy, None, make_divergence(copy.name, cause))
            elif copy.topic_id not in self._local.partitions:
                self._outcomes.delays[copy.name] = f"A partition is not available here. {self._local.obstacle}"
            elif (problem := self._find_problem(copy, source, differing)) is not None:
                if copy.name in returning:
                    self._outcomes.problems[copy.name] = problem
                else:
                    await self._resolve(copy, source, problem)
            elif (memo := self._outcomes.get_memo(copy.topic_id)).erasing_id:
                # The entries that it got while it was stopped were changed to fit its own offsets.
                self._outcomes.memos[copy.topic_id] = replace(memo, erasures=LedgerCursor(), erasing_id=b"")
                self._outcomes.delays.setdefault(copy.name, "It continues in the next round.")

    def _find_problem(
        self, copy: TopicRecord, source: TopicRound | None, differing: Collection[str]
    ) -> TopicProblem | None:
        ends, tick = self._local.list_ends(copy.topic_id), self._local.get_tick(copy.topic_id)
        assert copy.mirror is not None, "Every topic of a standby has a source."
        if copy.mirror.topic_id == UNBOUND:
            problem = find_binding_problem(copy, ends, tick, source and source.record, self._node.cluster_id)
            if problem is not None:
                return problem
            is_deleting = any(reading.has_unrecorded_deletion for reading in self._local.partitions[copy.topic_id])
            if is_deleting or self._outcomes.get_memo(copy.topic_id).has_own_deletion:
                cause = (
                    "It lacks records that the primary has, because a time range was deleted or refreshed only here."
                )
                return make_divergence(copy.name, cause)
        assert source is not None
        stored = self._catalog.mirror_problems.get(copy.topic_id)
        if problem := find_lasting_problem(stored, is_discarded=copy.name in self._request.discarded):
            return problem
        if problem := find_divergence(copy, ends, tick, source):
            return problem
        if copy.name in differing:
            return make_divergence(copy.name, f"{GONE_BACK}, because its last copied record differs there.")
        # A former primary was last complete when its successor was promoted.
        promoted_ms = source.record.mirror and source.record.mirror.promoted_ms
        since_ms = copy.mirror.since_ms if _is_created(copy) else promoted_ms or 0
        complete_ms = self._catalog.caught_up_ms.get(copy.topic_id, since_ms)
        loss = find_loss(copy, tick, source, self._node.shard_access.now_ms() - complete_ms)
        loss = loss or find_loss_before_stream(copy, ends, source)
        if loss is None and stored is not None and not stored.is_copy_in_doubt:
            return TopicProblem(stored.text, is_loss=True)  # A round reads too little of a stopped topic to show it.
        return loss

    async def _compare_last_records(self, sources: Sequence[TopicRound]) -> set[str]:
        """Return the topics whose source has another record at an offset that is copied."""
        expected = {
            (copy.topic_id, records.index): (copy.name, records.last_record)
            for source in sources
            if (copy := self._catalog.find_topic(source.record.name)) and copy.topic_id in self._local.partitions
            for records in source.records
            if records.last_record is not None and records.index < copy.partition_count
        }
        queries = [RecordQuery(key, last.offset + 1, last.offset + 1) for key, (_, last) in expected.items()]
        differing: set[str] = set()
        for key, result in (await self._copiers.records.read(queries, 1)).items():
            name, last = expected[key]
            if result.records is None:
                self._outcomes.delays[name] = result.error
            elif (own := result.records.last_record) is not None and own.offset == last.offset and own != last:
                differing.add(name)
        return differing

    async def _resolve(self, copy: TopicRecord, source: TopicRound | None, problem: TopicProblem) -> None:
        """Stop a copy, unless nothing that it has or has promised is lost by continuing, or the operator agrees."""
        ends, outcomes = self._local.list_ends(copy.topic_id), self._outcomes
        is_first_copy = copy.topic_id not in self._catalog.caught_up_ms and _is_created(copy)
        # A first copy has promised no records, but a missed tombstone would leave a key that the primary lacks.
        is_harmless = is_first_copy and not is_compacted(copy.configs)
        if problem.is_loss and (is_harmless or problem.is_expiry or copy.name in self._request.accepted_losses):
            assert source is not None
            if problem.is_expiry:
                outcomes.skips[copy.name] = problem.text
            cause = f" {problem.text}" if problem.is_expiry else ""
            outcomes.notices.append(
                f"Topic {copy.name!r} continues without the records that the primary has removed.{cause}"
            )
            has_stale_keys = is_compacted(copy.configs) and not is_first_copy
            if not has_stale_keys and self._local.get_tick(copy.topic_id) >= source.expired_tick:
                return
            outcomes.local_settings[copy.name] = select_local_settings(copy.configs)
        elif copy.name in self._request.discarded:
            outcomes.notices.append(f"Topic {copy.name!r} was deleted here, and is copied again if the primary has it.")
        elif any(ends) or problem.is_loss or (source is None and not is_registry(copy)):
            outcomes.problems[copy.name] = problem
            return
        await self._copiers.topics.delete(self._writer, copy)
        outcomes.delays[copy.name], outcomes.is_behind = "It is copied again.", True

    async def _follow_record(self, source: TopicRound) -> None:
        name, copy = source.record.name, self._catalog.find_topic(source.record.name)
        if self._outcomes.is_stopped(name):
            return
        if copy is None and source.start is not None and not is_restoring(source.record.configs):
            settings = self._outcomes.local_settings.get(name)
            await self._copiers.topics.create(self._writer, source, settings, self._outcomes.notices)
            self._outcomes.local_settings.pop(name, None)
        elif copy is None:
            self._outcomes.delays[name] = source.delay or "It is copied in the next round."
        else:
            if becomes_stream(copy.configs, source.record.configs):
                await self._prepare_stream(copy, source)
            await self._copiers.topics.update(self._writer, copy, source)

    async def _prepare_stream(self, copy: TopicRecord, source: TopicRound) -> None:
        """Make a plain copy count the same events as its source did when that became a stream."""
        if source.start is None:
            raise ShardingError(source.delay or "It becomes a stream in the next round.")
        present = self._local.partitions[copy.topic_id]
        if any(reading.open_erasure_count for reading in present):
            raise ShardingError("It becomes a stream when its erasures have ended here.")
        topic_id, loads = UUID(bytes=copy.topic_id), list[MirrorLoad]()
        for index, (own, first) in enumerate(zip(present, source.start.first_offsets, strict=False)):
            end = own.offsets.end_offset
            loads.append(MirrorLoad(topic_id, index, end, end, log_start=first, standby=StandbyChanges(self._writer)))
        if error := next((result.error for result in await self._load(loads) if result.error), None):
            raise ShardingError(error)


def _is_created(copy: TopicRecord) -> bool:
    """Return whether the topic was created as a copy, unlike one of a former primary."""
    return copy.mirror is not None and copy.mirror.since_ms == copy.created_ms
