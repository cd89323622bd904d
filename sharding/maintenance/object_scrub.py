"""Checks the bucket's listed objects, and repairs or reports those that are lost, damaged or unreadable.

Each object has one *keeper*: for a pack the leader of its shard, and for a run the node that would upload it or else
the leader of partition 0. The keeper checks the object once per interval, at a time that follows from its key, so
restarts and changes of leader need no saved progress. Downloads may cost money, so rereads have their own interval.

Any node confirms the objects that its readers, evictors or sweep have missed, and records the damage in the catalog.
The keeper then uploads the nodes' copy again, or reports the lost range. An outage is never recorded as damage.
Neither is an archived or denied object, which the node reports until it can read it.
`streams.runs.split_repair` seals an evicted split again.
"""

from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from hashlib import blake2b
from typing import Final, NamedTuple

import anyio

from raft.errors import RaftError
from raft.tasks import TaskSet, start_periodic
from store.errors import DamagedRunError, StoreError
from store.runs.manifest import SplitManifest

from ..cluster.remote_catalog import RemoteObject, RemotePack
from ..cluster.remote_commands import ReportDamage
from ..errors import MissingObjectError, RemoteStorageError, ShardingError
from ..remote.service import RemoteService
from ..streams.time_services import TimeServices

DAY_MS: Final = 86_400_000
POLL_S: Final = 2.0
RETRY_S: Final = 10.0
SCRUB_POLL_S: Final = 60.0
# The objects that are due are listed for this much time at once.
WINDOW_MS: Final = 3_600_000
# The pause before a damaged object is read again, in case an operator has restored it.
RECHECK_S: Final = 600.0
# An object that does not exist costs no download, so each such object adds only this much to their pause.
MISSING_RECHECK_S: Final = 2.0
# An object is unreadable after this many failures while the bucket serves the marker.
ATTEMPTS_MAX: Final = 3
# Unreadable objects are tried in turn, and a round ends after this many failures.
ROUND_FAILURES_MAX: Final = 5
LISTED_RANGES_MAX: Final = 5

_EXPECTED_ERRORS: Final = (ShardingError, StoreError, RaftError, OSError, TimeoutError)


class _KeptObject(NamedTuple):
    """`owner` is the pack or the manifest that has the object."""

    topic_id: bytes
    stored: RemoteObject
    owner: RemotePack | SplitManifest


@dataclass(slots=True)
class _Schedule:
    """The objects that were due before `done_ms` have been checked."""

    interval_ms: int
    check: Callable[[RemoteObject], Awaitable[None]]
    done_ms: int | None = None


def compute_due_ms(key: str, interval_number: int, interval_ms: int) -> int:
    """Return when an object is due. The phase differs by interval, so regular downtime skips no object for ever."""
    digest = blake2b(f"{interval_number}/{key}".encode(), digest_size=8).digest()
    return interval_number * interval_ms + int.from_bytes(digest) % interval_ms


class ObjectScrubber:
    """`days`, `reread_days` and `bytes_per_s` are those of `ScrubSettings`.

    `retire_pack(topic_id, pack)` retires a pack if the nodes have all its records, so that they are uploaded again.
    """

    def __init__(
        self,
        remote: RemoteService,
        *,
        days: int,
        reread_days: int,
        bytes_per_s: int,
        time: TimeServices,
        retire_pack: Callable[[bytes, RemotePack], Awaitable[bool]],
    ) -> None:
        self._storage = remote.storage
        self._janitor = remote.janitor
        self._cluster = remote.storage.cluster
        checks = (days, self._check), (reread_days, partial(self._reread, is_paced=True))
        self._schedules = [_Schedule(count * DAY_MS, check) for count, check in checks if count]
        self._bytes_per_s = bytes_per_s
        self._time = time
        self._retire_pack = retire_pack
        # The damaged objects that this node keeps and has not repaired, each with the time of its next check.
        self._recheck_s: dict[str, float] = {}
        self._is_failing = False
        self._tasks = TaskSet()
        self.read_bytes = 0
        self.repaired_count = 0

    def start(self) -> None:
        if self._storage.client is not None:
            self._tasks.add(start_periodic("repair objects", self.repair_step))
            self._tasks.add(start_periodic("retry unreadable objects", self._retry_unreadable))
            for schedule in self._schedules:
                self._tasks.add(start_periodic("scrub objects", partial(self.scrub_step, schedule)))

    async def close(self) -> None:
        await self._tasks.close()

    def describe_damage(self) -> list[str]:
        """Describe each damaged object that this node keeps, with the range that cannot be read."""
        causes = self._storage.records.damaged
        found = ((causes[one.stored.key], self._describe_range(one)) for one in self._list_damaged())
        return [f"{cause.removesuffix('.')}; {lost}" for cause, lost in found if lost]

    async def scrub_step(self, schedule: _Schedule) -> float:
        """Check the objects that are due, and return the seconds until the next call."""
        now_ms, interval_ms = self._storage.now_ms(), schedule.interval_ms
        first_ms = schedule.done_ms = min(now_ms, schedule.done_ms or now_ms)
        number = first_ms // interval_ms
        end_ms = min(now_ms, first_ms + WINDOW_MS, (number + 1) * interval_ms)
        times = ((compute_due_ms(key, number, interval_ms), key) for key in self._storage.records.objects)
        due = {key: due_ms for due_ms, key in times if first_ms <= due_ms < end_ms and self._storage.is_listed(key)}
        topic_ids = {self._storage.records.objects[key].topic_id for key in due}
        kept = [one for topic_id in topic_ids for one in self._iter_scrubbed(topic_id) if one.key in due]
        try:
            for stored in sorted(kept, key=lambda one: due[one.key]):
                schedule.done_ms = due[stored.key]
                await self._try_check(schedule.check, stored)
        except _EXPECTED_ERRORS as error:
            return self._pause_after(error)
        schedule.done_ms = end_ms
        return 0 if end_ms < now_ms else SCRUB_POLL_S

    async def repair_step(self) -> float:
        """Confirm the suspected objects, repair the damaged ones, and return the seconds until the next call."""
        storage, janitor = self._storage, self._janitor
        try:
            for key in sorted({*storage.suspects, *janitor.missing_keys}):
                record = None if key in storage.records.damaged else storage.records.objects.get(key)
                # An object that only a listing has missed needs no download, because listings may be late.
                if record and record.stored:
                    await self._try_check(self._reread if key in storage.suspects else self._check, record.stored)
                storage.suspects.discard(key)
                janitor.missing_keys.discard(key)
            damaged = self._list_damaged()
            self._recheck_s = {key: at for key, at in self._recheck_s.items() if key in storage.records.damaged}
            for one in damaged:
                await self._repair(one)
        except _EXPECTED_ERRORS as error:
            return self._pause_after(error)
        self._is_failing = False
        return POLL_S

    def _pause_after(self, error: Exception) -> float:
        if not self._is_failing:
            self._storage.logger.warning("Cannot check or repair uploaded objects yet; will retry: %s", error)
        self._is_failing = True
        return RETRY_S

    async def _retry_unreadable(self) -> float:
        storage, failure_count = self._storage, 0
        for key in [*storage.unreadable]:
            try:
                if storage.is_listed(key) and (stored := storage.records.objects[key].stored):
                    await storage.check_readable(stored)
            except MissingObjectError:
                storage.suspect(key)
            except RemoteStorageError as error:
                cause = storage.unreadable.pop(key)  # This moves it to the end.
                storage.unreadable[key] = str(error) if error.is_rejected else cause
                if (failure_count := failure_count + 1) == ROUND_FAILURES_MAX or not error.is_rejected:
                    break
                continue
            del storage.unreadable[key]
        return RETRY_S

    async def _try_check(self, check: Callable[[RemoteObject], Awaitable[None]], stored: RemoteObject) -> None:
        """Run a check. Raise its error only in an outage, so that one object does not hold up the others."""
        for attempt in range(1, ATTEMPTS_MAX + 1):
            try:
                return await check(stored)
            except RemoteStorageError as error:
                await self._storage.confirm_bucket()
                if error.is_rejected or attempt == ATTEMPTS_MAX:
                    self._storage.report_unreadable(stored.key, error)
                    break
        return None

    async def _check(self, stored: RemoteObject) -> None:
        """Check an object without downloading it. This cannot show that a damaged one is intact again."""
        try:
            await self._storage.check_readable(stored)
        except MissingObjectError:
            await self._reread(stored)

    async def _reread_if_back(self, stored: RemoteObject) -> None:
        if not await self._storage.confirm_lost(stored.key):
            await self._reread(stored)
            self._recheck_s[stored.key] = anyio.current_time() + RECHECK_S

    async def _reread(self, stored: RemoteObject, *, is_paced: bool = False) -> None:
        """Read an object, and record in the catalog whether it is damaged."""
        storage, cause = self._storage, ""
        if not storage.is_listed(stored.key):
            return
        try:
            async for chunk in storage.read_verified(stored):
                self.read_bytes += len(chunk)
                if is_paced and self._bytes_per_s:
                    await anyio.sleep(len(chunk) / self._bytes_per_s)
        except MissingObjectError as error:
            await storage.confirm_bucket()
            cause = str(error)
        if bool(cause) != (stored.key in storage.records.damaged):
            copies = (copy for topic in storage.records.topics.values() for copy in topic.copies)
            is_copy = any(one.stored.key == stored.key for one in copies)
            await storage.submit(ReportDamage(stored.key, cause))
            if cause and is_copy:  # The command retires it, so it is never listed as damaged.
                storage.logger.warning("An Iceberg table's copy of a run is damaged, and is made again. %s", cause)

    async def _repair(self, kept: _KeptObject) -> None:
        storage, key, owner = self._storage, kept.stored.key, kept.owner
        if key not in storage.records.damaged:
            return
        soon_s = anyio.current_time() + min(MISSING_RECHECK_S * len(storage.records.damaged), RECHECK_S)
        if key not in self._recheck_s:
            self._recheck_s[key] = soon_s
            storage.logger.error("Uploaded data is damaged. %s", storage.records.damaged[key])
        elif self._recheck_s[key] <= anyio.current_time():
            self._recheck_s[key] = soon_s
            await self._try_check(self._reread_if_back, kept.stored)
            if self._recheck_s[key] != soon_s:
                return
        if isinstance(owner, RemotePack):
            self.repaired_count += await self._retire_pack(kept.topic_id, owner)
        else:
            self.repaired_count += await self._upload_again(owner)

    async def _upload_again(self, manifest: SplitManifest) -> bool:
        if self._time.uploads.choose_node(manifest) != self._cluster.node_id:
            return False
        if (manifest.topic_id, manifest.key) in self._time.copies.unavailable:
            return False
        try:
            await self._time.uploads.upload(manifest)
        except DamagedRunError, FileNotFoundError:
            self._time.copies.request_check(manifest)
            return False
        return True

    def _list_damaged(self) -> list[_KeptObject]:
        records = self._storage.records
        topic_ids = sorted({records.objects[key].topic_id for key in records.damaged})
        return [one for at in topic_ids for one in self._iter_kept(at) if one.stored.key in records.damaged]

    def _iter_scrubbed(self, topic_id: bytes) -> Iterator[RemoteObject]:
        yield from (one.stored for one in self._iter_kept(topic_id))
        if self._time.topics.find_led(topic_id) is not None:
            yield from (one.stored for one in self._storage.records.get_topic(topic_id).copies)

    def _iter_kept(self, topic_id: bytes) -> Iterator[_KeptObject]:
        """Yield the objects of a topic whose keeper is this node."""
        cluster, records = self._cluster, self._storage.records
        shard_ids = cluster.catalog.topics[topic_id].shards
        for pack in records.get_topic(topic_id).packs:
            if (shard := cluster.shards.get(shard_ids[pack.ranges[0].partition])) is not None and shard.is_leader:
                yield _KeptObject(topic_id, pack.stored, pack)
        if (local := self._time.topics.find_local(topic_id)) is None:
            return
        leader = self._time.topics.find_leader(topic_id)
        for manifest in local.history.published:
            if (split := records.find_split(topic_id, manifest.key)) is not None:
                keeper = None if split.is_evicted else self._time.uploads.choose_node(manifest)
                if (leader if keeper is None else keeper) == cluster.node_id:
                    yield from (_KeptObject(topic_id, one, manifest) for one in split.objects)

    def _describe_range(self, kept: _KeptObject) -> str:
        """Describe the records of an object. Return an empty text if all are below their log start."""
        record, owner = self._cluster.catalog.topics[kept.topic_id], kept.owner
        if isinstance(owner, SplitManifest):
            if owner.span.is_empty:
                return f"{record.name}, split {owner.number}, which has only ticks"
            first, end = (datetime.fromtimestamp(ms / 1000, UTC) for ms in (owner.span.first_ms, owner.span.end_ms))
            return f"{record.name}, events from {first.isoformat()} to {end.isoformat()}"
        chains = self._cluster.shards[record.shards[owner.ranges[0].partition]].state.chains
        ranges = [
            f"{record.name}-{one.partition}, offsets {max(one.first_offset, chain.first_offset)}"
            f" to {one.end_offset - 1}"
            for one in owner.ranges
            if (chain := chains.get((kept.topic_id, one.partition))) is not None and chain.first_offset < one.end_offset
        ]
        more = [f"and {len(ranges) - LISTED_RANGES_MAX} more"] if len(ranges) > LISTED_RANGES_MAX else []
        return "; ".join([*ranges[:LISTED_RANGES_MAX], *more])
