"""The packs in the bucket, which the shard's leader replaces if they have erased records.

An upload that begins after an erasure leaves its records out (`remote.pack_uploader`), and the earlier ones are aborted
before the packs are listed. Each pack is then downloaded once for all open erasures, and a node works on one at a time.

A lost object is recorded in the ledger (`returned_files`). A damaged one keeps the erasure open until the scrub
has replaced it or an operator has restored or deleted it. Uploads continue meanwhile.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

import anyio
import anyio.to_thread

from oscompat.pinned_paths import format_cause
from store.jobs.erasure_search_job import ErasureHit, SearchJob
from store.records.erasure_ledger import add_missed
from store.records.erasures import cover_times, may_overlap

from ...cluster.remote_catalog import ObjectState, RemotePack, RemoteRange
from ...cluster.remote_commands import AbortUpload, ReplacePacks
from ...errors import MissingObjectError
from ...remote.pack_reader import describe_ranges
from ...remote.pack_uploader import UPLOAD_ERRORS, make_object_name
from ...remote.uploads import UploadRejectedError
from ...runtime.expiring_cache import ExpiringCache
from ...shards.shard import Shard
from ..background import BackgroundWork
from ..context import DAMAGED_RETRY_S, ErasureContext
from ..job import ErasureJob, flatten, group_erasures, list_active
from ..match_counts import MatchCounts
from ..phases import Report
from ..status import Erasures, PartitionErasure

RETRY_S: Final = 2.0
# A poll waits this long for the pass, which continues in the background.
PASS_WAIT_S: Final = 1.0
SHARD_TOPICS_MAX: Final = 4_096
LIFETIME_S: Final = 3_600.0

ErasureSet = frozenset[PartitionErasure]


class _Progress:
    """The work on a topic's packs in one shard. An object's content never changes, so this outlasts a leadership."""

    def __init__(self, shard: Shard, topic_id: bytes) -> None:
        self.shard = shard
        self.topic_id = topic_id
        # The erasures whose earlier uploads have been aborted.
        self.aborted_for: ErasureSet = frozenset()
        # The erasures of which no listed pack has records, and those of which an object has none, by its key.
        self.finished: ErasureSet = frozenset()
        self.clean: dict[str, ErasureSet] = {}
        # By key: when a damaged object is downloaded again, and the hits that a pack keeps until they are sealed.
        self.damaged_until_s: dict[str, float] = {}
        self.unsealed: dict[str, Sequence[ErasureHit]] = {}
        self.found = MatchCounts()
        self.left_count = 0
        self.problem = ""

    def list_open(self) -> Erasures:
        chains = self.shard.state.chains.items()
        return group_erasures(list_active({at: one for (owner, at), one in chains if owner == self.topic_id}))


class UploadedPacks:
    def __init__(self, context: ErasureContext, work: BackgroundWork) -> None:
        self._context = context
        self._storage = context.remote.storage
        self._uploader = context.remote.uploader
        self._packer = context.packer
        self._work = work
        self._progress = ExpiringCache[_Progress](SHARD_TOPICS_MAX, LIFETIME_S)
        # Held while a pack is on this node's disk.
        self._lock = asyncio.Lock()

    def clear(self) -> None:
        self._progress.clear()

    async def clean(self, job: ErasureJob) -> Report:
        key = job.shard.shard_id, job.topic_id
        if (progress := self._progress.get(key)) is None or progress.shard is not job.shard:
            progress = _Progress(job.shard, job.topic_id)
        self._progress.put(key, progress)
        progress.found = job.found
        if not job.has_visited_objects:
            # An earlier erasure of the same key may have skipped an object that is back now.
            job.has_visited_objects = True
            for lost in self._storage.cluster.catalog.get_ledger(job.topic_id).unsearched.keys() & progress.clean:
                progress.finished = progress.clean[lost] = frozenset()
        if not progress.finished.issuperset(job.state.candidates):
            await self._work.poll("erase from uploaded packs", progress, partial(self._try_pass, progress), PASS_WAIT_S)
        if not (left := {*job.state.candidates} - progress.finished):
            return Report()
        wait = f"possibly records in {progress.left_count:,} uploaded packs"
        return Report(left, wait=f"{wait}: {progress.problem}" if progress.problem else wait)

    async def rewrite_returned(self, shard: Shard, topic_id: bytes, pack: RemotePack) -> None:
        """Replace a pack that has missed erasures. Raises MissingObjectError if it is still lost."""
        await self._storage.bucket.head(pack.stored.key)
        async with self._lock:
            if self._storage.is_listed(pack.stored.key):
                progress = _Progress(shard, topic_id)
                with self._storage.track_copy(topic_id):
                    await self._search_and_replace(progress, pack, progress.list_open())

    async def _try_pass(self, progress: _Progress) -> None:
        try:
            await self._run_pass(progress)
        except UPLOAD_ERRORS as error:
            if not progress.problem:
                self._storage.logger.warning("Cannot erase records from uploaded packs yet; will retry: %s", error)
            progress.problem = format_cause(error)
            await anyio.sleep(RETRY_S)

    async def _run_pass(self, progress: _Progress) -> None:
        """Clean all packs for the erasures that are open now. Later ones are searched for too, but need a new pass."""
        storage, open_erasures = self._storage, frozenset(flatten(progress.list_open()))
        wanted = open_erasures - progress.finished
        await storage.cluster.barrier()
        # A retry aborts nothing: the uploads that have begun since leave the records out, whichever node leads.
        if not wanted <= progress.aborted_for:
            pending = storage.records.list_keys(progress.topic_id, ObjectState.PENDING)
            if keys := tuple(one for one in pending if one.endswith(make_object_name(progress.shard.shard_id))):
                await storage.submit(AbortUpload(keys))
                await storage.cluster.barrier()
            progress.aborted_for = open_erasures
        while packs := self._list_unsearched(progress, wanted):
            problems: list[str] = []
            for number, pack in enumerate(packs):
                progress.left_count = len(packs) - number + len(problems)
                async with self._lock:
                    if not progress.shard.is_leader:
                        return
                    if storage.is_listed(pack.stored.key) and (problem := await self._clean_pack(progress, pack)):
                        problems.append(problem)
                progress.problem = problems[0] if problems else ""
            if problems:
                progress.left_count = len(problems)
                await anyio.sleep(RETRY_S)
                return
            # A repeated request replaces an erasure with a longer one, and no pack is searched for the old one again.
            open_erasures = open_erasures.intersection(flatten(progress.list_open()))
            wanted &= open_erasures
        progress.finished, progress.problem = open_erasures, ""

    def _list_unsearched(self, progress: _Progress, wanted: ErasureSet) -> list[RemotePack]:
        """List the packs that may have records of these erasures, also below the log start. Forget unlisted packs."""
        packs = {one.stored.key: one for one in self._storage.records.get_topic(progress.topic_id).packs}
        for known in (progress.clean, progress.damaged_until_s, progress.unsealed):
            for key in known.keys() - packs.keys():
                del known[key]
        ends: dict[int, int] = {}
        for partition, one in wanted:
            ends[partition] = max(one.end_offset, ends.get(partition, 0))
        span = cover_times(group_erasures(wanted))

        def may_have_records(part: RemoteRange) -> bool:
            is_below_end = part.first_offset < ends.get(part.partition, 0)
            return is_below_end and may_overlap(span, part.least_ms, part.greatest_ms)

        return [
            pack
            for key, pack in packs.items()
            if any(map(may_have_records, pack.ranges)) and not wanted <= progress.clean.get(key, frozenset())
        ]

    async def _clean_pack(self, progress: _Progress, pack: RemotePack) -> str:
        """Search a pack and replace it if it has hits. Return why it must stay as it is for now, if it must."""
        storage, key, erased = self._storage, pack.stored.key, progress.list_open()
        if problem := storage.describe_unreadable(key):
            return problem
        if wait := await self._wait_for_seal(progress, progress.unsealed.get(key, ())):
            return wait
        if anyio.current_time() >= progress.damaged_until_s.get(key, 0):
            try:
                with storage.track_copy(progress.topic_id):
                    return await self._search_and_replace(progress, pack, erased)
            except MissingObjectError:
                await storage.confirm_bucket()
                pause_s = DAMAGED_RETRY_S if key in progress.damaged_until_s else 0
                progress.damaged_until_s[key] = anyio.current_time() + pause_s
        until_s = progress.damaged_until_s.pop(key)
        if not await storage.confirm_lost(key):
            progress.damaged_until_s[key] = until_s
            return (
                f"the object {storage.records.url}/{key} is damaged, so it cannot be searched or rewritten. Restore it,"
                " or delete it from the bucket to give up its records"
            )
        await self._context.record(progress.topic_id, erased, [key])
        progress.clean[key] = frozenset(flatten(erased))
        return ""

    async def _search_and_replace(self, progress: _Progress, pack: RemotePack, erased: Erasures) -> str:
        """Raises MissingObjectError only if `pack` itself is lost or damaged."""
        key = pack.stored.key
        async with self._packer.upload_files.reserve_download(progress.shard) as path:
            await self._storage.download(pack.stored, path)
            searched = frozenset(flatten(erased))
            if missed := self._storage.cluster.catalog.get_ledger(progress.topic_id).find_missed(key):
                erased = await anyio.to_thread.run_sync(add_missed, erased, [missed])
            hits = await self._packer.search(SearchJob(erased=erased, packs=[str(path)]), pack.stored.size_bytes)
            progress.found.add(hits)
            if wait := await self._wait_for_seal(progress, hits):
                progress.unsealed[key] = hits
                return wait
            if hits or missed:
                try:
                    key = await self._replace(progress, pack, path, erased, hits)
                except MissingObjectError as error:
                    raise UploadRejectedError(f"A rewritten pack did not arrive intact. {error}") from error
        progress.clean[key] = searched
        return ""

    async def _replace(
        self, progress: _Progress, pack: RemotePack, download: Path, erased: Erasures, hits: Sequence[ErasureHit]
    ) -> str:
        """Upload a copy without the erased records, list it in place of `pack`, and return its key."""
        storage, topic_id, name = self._storage, progress.topic_id, make_object_name(progress.shard.shard_id)
        await storage.prepare_write()
        rewritten = await self._packer.upload_files.erase(topic_id, download, erased)
        async with self._uploader.begin(topic_id, [name], rewritten.size_bytes, is_rewrite=True) as upload:
            # A former leader's copy may have records of a later erasure, which has replaced the pack and ended. If the
            # pack is still listed, such an erasure is yet to abort this upload.
            await storage.cluster.barrier()
            chains = progress.shard.state.chains.items()
            aborted = {at: one.transactions.aborted for (owner, at), one in chains if owner == topic_id}
            if storage.is_listed(pack.stored.key) and aborted.keys() >= {*rewritten.partitions}:
                ranges = describe_ranges(rewritten, aborted)
                added = RemotePack(await upload.put(name, rewritten.path), ranges)
                await self._context.announce_removal(topic_id, progress.list_open())
                if wait := await self._wait_for_seal(progress, hits):
                    raise UploadRejectedError(f"Packs cannot be replaced, because {wait}.")
                if await storage.submit(ReplacePacks(topic_id, (added,), (pack.stored.key,))) is True:
                    await storage.cluster.barrier()
                    return added.stored.key
            raise UploadRejectedError("A pack was replaced or its upload was aborted while it was being rewritten.")

    async def _wait_for_seal(self, progress: _Progress, hits: Sequence[ErasureHit]) -> str:
        """Have unsealed hits sealed, since ticks count them. A topic that became a stream may have uploaded some."""
        topic_id, context = progress.topic_id, self._context
        hit = next((one for one in hits if context.is_unsealed(topic_id, one.partition, one.last_offset)), None)
        if hit is not None and not context.time.sealer.is_sealing(topic_id):
            splits = progress.shard.state.chains[topic_id, hit.partition].splits
            await context.end_split(topic_id, max([hit.greatest_ms, *(one.greatest_ms for one in splits[-2:-1])]))
        return "" if hit is None else "their records are not sealed yet"
