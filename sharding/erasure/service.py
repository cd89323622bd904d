"""Erasure requests: starts the erasure of a key in all partitions of a topic, and reports each node's progress."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Final, cast

from store.model.events import TIMESTAMP_MS_MIN
from store.records.erasure_ledger import LEDGER_KEYS_MAX, LEDGER_MIN_FORMAT, LedgerEntry
from store.records.erasures import SALT_BYTES, Erasure

from ..api.backups import RESTORE_FROM
from ..api.erasures import ErasureDescription
from ..api.sources import SourcesApi, SourceStatus
from ..api.topics import OFFSETS_TOPIC
from ..cluster.catalog import TopicRecord
from ..cluster.erasure_commands import ChooseErasureSalt, RecordErasures
from ..cluster.format_version import FormatVersion
from ..cluster.topics import TopicCache
from ..errors import InvalidRequestError, NotLeaderError, OverloadedError, UnknownTopicError
from ..shards.commands.erase import ERASURES_MAX, TOO_MANY, Erase
from ..topics.schemas_topic import check_unmanaged
from .context import ErasureContext
from .disk_check import DiskCheck
from .eraser import Eraser
from .future_times import FutureTimes
from .peer_restrictions import PeerRestrictions
from .status import ErasureStatus, describe

KEY_BYTES_MAX: Final = 1 << 20
PAGE_ENTRIES_MAX: Final = 1_000


class ErasureService:
    """Implements `ErasuresApi`."""

    def __init__(
        self, context: ErasureContext, topics: TopicCache, formats: FormatVersion, sources: SourcesApi, random: Random
    ) -> None:
        self.eraser = Eraser(context)
        self._times = FutureTimes(context)
        self.disk_check = DiskCheck(context, self._times)
        self.restrictions = PeerRestrictions(context, self.disk_check.hide_missed)
        self._cluster = context.cluster
        self._submit = context.remote.storage.submit
        self._topics = topics
        self._formats = formats
        self._sources = sources
        self._random = random

    async def erase(self, name: str, key: bytes) -> ErasureDescription:
        record = self._get_record(name)
        if record.name == OFFSETS_TOPIC:
            raise InvalidRequestError(
                f"Cannot erase keys in {record.name}, which contains only the offsets that consumer groups commit."
                " Delete the group instead."
            )
        check_unmanaged(record.name, record.configs, "erase keys in")
        if not 0 < len(key) <= KEY_BYTES_MAX:
            raise InvalidRequestError(f"The key has {len(key)} bytes, but must have between 1 and {KEY_BYTES_MAX}.")
        # In this order, the erasure covers every record below the watermarks that were read.
        now_ms, sources = self._times.read_erasure_ms(record), await self._sources.list_sources(name)
        erasure = self._find_open(record.topic_id, key) or Erasure.of(key, await self._choose_salt(record))
        # The time comes first, so that a leader which has applied the erasure can learn it for an edge's records.
        await self._record(record.topic_id, [self._times.supersede(record.topic_id, LedgerEntry.of(erasure, now_ms))])
        is_counted = self._formats.may_use(RESTORE_FROM)
        commands = [Erase(record.topic_id, one, erasure, is_counted=is_counted) for one in range(len(record.shards))]
        ends = await asyncio.gather(
            *(self._cluster.router.submit(record.shards[one.partition], one, may_repeat=True) for one in commands)
        )
        if None in ends:
            raise UnknownTopicError(f"Topic {record.name!r} was deleted.")
        if TOO_MANY in ends:
            raise OverloadedError(
                f"A partition of topic {record.name!r} already has {ERASURES_MAX} open erasures. Wait until some"
                " have ended. An erasure stays open while a node that may have the records is down: start that"
                " node, or unregister it."
            )
        await self._record(record.topic_id, [LedgerEntry.of(erasure, now_ms, cast("list[int]", ends))])
        found = await self._describe_all(record)
        if (started := next((one for one in found if one.erasure_id == erasure.digest.hex()), None)) is None:
            raise NotLeaderError(message=f"No replica of topic {record.name!r} reports the erasure. Try again.")
        lagging = [one for one in sources if not one.is_retired and _get_watermark_ms(one) < now_ms]
        ledger = self._cluster.catalog.get_ledger(record.topic_id)
        return replace(
            started,
            is_ledger_full=len(ledger) >= LEDGER_KEYS_MAX,
            has_clock_jumped=self._times.has_clock_jumped,
            restored_from=ledger.restored_from,
            lagging_sources=sorted(lagging, key=_get_watermark_ms),
        )

    async def list_erasures(self, name: str) -> list[ErasureDescription]:
        return await self._describe_all(self._get_record(name))

    async def list_ledgers(self, name: str) -> list[bytes]:
        await self._cluster.barrier()
        catalog = self._cluster.catalog
        others = [
            topic_id
            for topic_id, one in catalog.ledgers.items()
            if name and one and name in {one.deleted_name, *one.restored_from}
        ]
        live = catalog.find_topic(name)
        return [*others, live.topic_id] if live is not None and catalog.get_ledger(live.topic_id) else others

    async def read_ledger(self, name: str, after: int = 0, topic_id: bytes | None = None) -> list[LedgerEntry]:
        named = await self.list_ledgers(name)
        if (topic_id := topic_id or self._get_record(name).topic_id) not in named:
            return []
        return self._cluster.catalog.get_ledger(topic_id).list_entries(after)[:PAGE_ENTRIES_MAX]

    async def import_ledger(self, name: str, entries: Sequence[LedgerEntry], restored_from: Sequence[str] = ()) -> None:
        if not all(one.is_valid() for one in entries):
            raise InvalidRequestError(f"An erasure for topic {name!r} has an invalid salt, digest or end offset.")
        await self._record(topic_id := self._get_record(name).topic_id, entries)
        if restored_from and await self._formats.wait_if_supported(LEDGER_MIN_FORMAT):
            await self._submit(RecordErasures(topic_id, (), restored_from=tuple(restored_from)))

    async def _record(self, topic_id: bytes, entries: Sequence[LedgerEntry]) -> None:
        if await self._formats.wait_if_supported(LEDGER_MIN_FORMAT):
            for first in range(0, len(entries), PAGE_ENTRIES_MAX):
                await self._submit(RecordErasures(topic_id, tuple(entries[first : first + PAGE_ENTRIES_MAX])))

    async def _choose_salt(self, record: TopicRecord) -> bytes:
        ledger, salt = self._cluster.catalog.get_ledger(record.topic_id), self._random.randbytes(SALT_BYTES)
        if len(ledger) >= LEDGER_KEYS_MAX:
            self._cluster.logger.warning(
                "The ledger of topic %s is full, so its oldest erasure is forgotten. Destroy older copies of its data.",
                record.name,
            )
        if ledger.salts:
            return ledger.salts[0]
        if not await self._formats.wait_if_supported(LEDGER_MIN_FORMAT):
            return salt
        chosen = await self._submit(ChooseErasureSalt(record.topic_id, salt))
        return chosen if isinstance(chosen, bytes) else salt

    def _get_record(self, name: str) -> TopicRecord:
        topic = self._topics.get(name)
        if topic.is_view:
            raise InvalidRequestError(
                f"Cannot erase from {name!r} because it is a view. Erase from its topic, which also removes the"
                " records from the view."
            )
        return self._cluster.get_topic(topic.topic_id.bytes)

    def _find_open(self, topic_id: bytes, key: bytes) -> Erasure | None:
        """Return the key's open erasure. Reuse makes a retried request idempotent, so it counts once."""
        for shard in self._cluster.shards.values():
            for (one, _), partition in shard.state.chains.items():
                for erasure in partition.open_erasures if one == topic_id else ():
                    if erasure.matches_key(key):
                        return erasure
        return None

    async def _describe_all(self, record: TopicRecord) -> list[ErasureDescription]:
        """Return the open and recently completed erasures of a topic, with the progress on each node."""
        shards = self._cluster.catalog.shards
        replicas = {shard_id: shards[shard_id].replicas for shard_id in record.shards}
        node_ids = sorted({node_id for nodes in replicas.values() for node_id in nodes})
        spilled = self.eraser.spilled_rows
        others, oldest, responses = await asyncio.gather(
            self.eraser.former_replicas.find(record.topic_id, replicas),
            spilled.find_oldest(record.topic_id),
            asyncio.gather(*(self.eraser.replicas.fetch_report(node_id, record.topic_id) for node_id in node_ids)),
        )
        reports = dict(zip(node_ids, responses, strict=True))
        silent = sorted({*node_ids} - {node_id for node_id, report in reports.items() if report is not None})
        is_reported = all({*nodes}.difference(silent) for nodes in replicas.values())
        # During a move, a new replica may not have heard of an erasure yet, and only the old one can report it.
        for node_id in [one for one, has_data in others.items() if has_data and one not in reports]:
            if (report := await self.eraser.replicas.fetch_report(node_id, record.topic_id)) is None:
                raise NotLeaderError(
                    message=f"Node {node_id} still has data of topic {record.name!r} but does not report its erasures. "
                    "Try again."
                )
            reports[node_id] = report
        digests: dict[bytes, dict[int, list[ErasureStatus]]] = {}
        for node_id, report in reports.items():
            for one in report or ():
                digests.setdefault(one.erasure.digest, {}).setdefault(node_id, []).append(one)
        if not digests and not is_reported:
            # An empty list would claim that all erasures have ended.
            raise NotLeaderError(
                message=f"The erasures of topic {record.name!r} are unknown, because no replica of one of its "
                f"partitions responds (nodes {', '.join(map(str, silent))}). Check `timesplit cluster`."
            )
        empty = {node_id: report and report[:0] for node_id, report in reports.items()}
        found: list[ErasureDescription] = []
        for digest, own in digests.items():
            in_sql = spilled.select_nodes(record.topic_id, digest, oldest)
            found.append(describe(digest, empty | own, others, in_sql, is_reported=is_reported))
        return await self._add_unreached_files(record.topic_id, found) if found else []

    async def _add_unreached_files(self, topic_id: bytes, found: list[ErasureDescription]) -> list[ErasureDescription]:
        catalog = self._cluster.catalog
        may_have_lost_runs = catalog.format >= LEDGER_MIN_FORMAT and bool(catalog.get_manifests(topic_id))
        if catalog.remote.url or (may_have_lost_runs and any(one.is_over for one in found)):
            # This follows the reports, so the catalog has the deletions and lost files of the complete erasures.
            await self._cluster.barrier()
            catalog = self._cluster.catalog
        remote, purges = catalog.remote, catalog.remote.get_purges(topic_id)
        versioned = [f"{remote.url}/{key}" for key in purges.versioned_keys] if remote.url else []
        return [
            replace(
                one,
                versioned_objects=versioned,
                unknown_object_count=purges.unknown_count if remote.adoption.keeps_unknown else 0,
                unsearched_file_count=len(catalog.get_ledger(topic_id).unsearched),
            )
            for one in found
        ]


def _get_watermark_ms(source: SourceStatus) -> int:
    return TIMESTAMP_MS_MIN if source.watermark_ms is None else source.watermark_ms
