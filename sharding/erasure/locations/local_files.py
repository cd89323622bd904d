"""A replica's packs, runs and temporary files.

A stream's unsealed records count for its results, so they stay in the packs until they are sealed.

Temporary files and unreadable packs cannot be searched. Those that existed while this node still had erased records
keep the erasure open until they are gone, and the ones that no job uses are deleted.
"""

from pathlib import Path

import anyio
import anyio.to_thread

from store.jobs.erasure_search_job import SearchJob

from ..context import ErasureContext
from ..job import ErasureJob, list_packs
from ..phases import Report


class LocalFiles:
    def __init__(self, context: ErasureContext) -> None:
        self._context = context
        self._packer = context.packer
        self._time = context.time

    async def list_temporary(self, job: ErasureJob) -> Report:
        job.temporary = await self._list_unsearchable(job)
        return Report()

    async def _list_unsearchable(self, job: ErasureJob) -> set[Path]:
        packs = await self._packer.unlisted_files(job.shard, job.topic_id)
        return packs | await self._time.files.list_temporary(job.topic_id, job.shard.shard_id)

    async def clean_packs(self, job: ErasureJob) -> Report:
        await self._search_packs(job)
        while await self._rewrite_packs(job):
            await self._search_packs(job)
        hits, is_unsealed = [one for hits in job.packed.values() for one in hits], self._context.is_unsealed
        job.unsealed = [one for one in hits if is_unsealed(job.topic_id, one.partition, one.last_offset)]
        return job.report_hits({*hits}.difference(job.unsealed))

    async def _search_packs(self, job: ErasureJob) -> None:
        paths = list_packs(job.shard, job.topic_id)
        job.packed = {path: job.packed[path] for path in paths if path in job.packed}
        if unseen := [path for path in paths if path not in job.packed]:
            packs = [str(path.absolute()) for path in unseen]
            search = SearchJob(erased=job.erased, packs=packs, counted_until=job.logged_from)
            job.packed |= await self._context.search_files(search, unseen)
        if not job.is_counted:
            job.is_counted = True
            job.found.add_distinct(one for hits in (job.logged or (), *job.packed.values()) for one in hits)

    async def _rewrite_packs(self, job: ErasureJob) -> bool:
        """Rewrite the packs with erased records that may be removed already. Return whether to search again."""
        context, topic_id, erased = self._context, job.topic_id, job.erased
        if not any(job.packed.values()):
            return False
        await context.announce_removal(topic_id, erased)
        settings = self._time.topics.find(topic_id)
        for partition, erasures in erased.items():
            if (end := context.find_sealed_end(topic_id, partition)) is not None:
                erased[partition] = [one.with_end_offset(min(one.end_offset, end)) for one in erasures]
        due = [
            path
            for path, hits in job.packed.items()
            if not all(context.is_unsealed(topic_id, one.partition, one.first_offset) for one in hits)
        ]
        for path in due:
            if self._time.topics.find(topic_id) is not settings:
                break  # The new settings may require a seal first.
            with self._time.indexes.postpone_first_build(topic_id):
                await self._packer.rewriter.erase(job.shard, topic_id, path, erased)
            if path in list_packs(job.shard, topic_id):
                return False  # The pack was not replaced, for example because another task was about to rewrite it.
            if any(context.find_sealed_end(topic_id, partition) is None for partition in erased):
                # A stream that was once compacted has an index, but no seal ever removes the records from it.
                self._time.rebuild_index(topic_id)
        return bool(due)

    async def clean_runs(self, job: ErasureJob) -> Report:
        """Delete the exported files with hits. Only the topic's leader rewrites runs, for all replicas."""
        published = self._context.list_published(job.topic_id)
        paths = await anyio.to_thread.run_sync(self._time.run_paths, job.topic_id)
        job.lost_splits = self._context.list_lost(published, {*self._context.name_runs(paths)})
        job.runs = {path: job.runs[path] for path in paths if path in job.runs}
        if unseen := [path for path in paths if path not in job.runs]:
            job.runs |= await self._context.search_runs(job.topic_id, job.erased, unseen)
            job.found.add(one for hits in job.runs.values() for one in hits)
        if due := [path for path, hits in job.runs.items() if hits]:
            await self._context.delete_exports(job.topic_id, due)
            await self._time.run_merges.erase(job.topic_id, {*self._context.name_runs(due)})
        return job.report_hits(one for hits in job.runs.values() for one in hits)

    async def delete_leftovers(self, job: ErasureJob) -> Report:
        shard, topic_id = job.shard, job.topic_id
        # A file that is new in this pass may be just about to get its final name.
        remaining = job.temporary & job.unsearchable
        # After a pass without hits, newer files have clean input. Waiting for them might never end on a busy topic.
        job.unsearchable = job.temporary | await self._list_unsearchable(job) if job.had_hits else remaining
        job.had_hits = bool(job.state.residue or job.unsealed)
        if remaining:
            await self._packer.delete_leftovers(shard)
            await self._packer.upload_files.discard(remaining)
        self._time.local_runs.discard(topic_id, remaining, {path: bool(hits) for path, hits in job.runs.items()})
        return Report(job.list_all_if(job.unsearchable))

    async def check_seals(self, job: ErasureJob) -> Report:
        job.reported_packs = {*job.packed}
        is_writing = self._time.sealer.may_write_freed_records(job.topic_id)
        return Report(job.state.candidates) if is_writing else job.report_hits(job.unsealed)

    async def end_split(self, job: ErasureJob) -> Report:
        times_ms: list[int] = []
        is_in_open_split = False
        for hit in job.unsealed:
            if not self._context.is_unsealed(job.topic_id, hit.partition, hit.last_offset):
                continue
            if (splits := job.chains[hit.partition].splits)[-1].first_offset <= hit.last_offset:
                times_ms.append(hit.greatest_ms)
                is_in_open_split = True
            elif not self._time.sealer.is_sealing(job.topic_id):
                # The last seal left events that were above its watermark, and packs keep all from the first of those
                # on. One more seal frees them, once the watermark has passed the whole split.
                times_ms.append(splits[max(len(splits) - 2, 0)].greatest_ms)
        if times_ms:
            # If only this replica's old disk has the records, the leader sees no reason to seal.
            await self._context.end_split(job.topic_id, max(times_ms), is_urgent=is_in_open_split)
        return Report()
