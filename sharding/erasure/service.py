"""Erasure requests: starts the erasure of a key in all partitions of a topic, and reports each node's progress."""

import asyncio
from dataclasses import replace
from random import Random
from typing import Final

from store.model.events import TIMESTAMP_MS_MIN
from store.records.erasures import SALT_BYTES, Erasure

from ..api.backups import RESTORE_FROM
from ..api.erasures import ErasureDescription
from ..api.sources import SourcesApi, SourceStatus
from ..api.topics import OFFSETS_TOPIC
from ..cluster.catalog import TopicRecord
from ..cluster.format_version import FormatVersion
from ..cluster.topics import TopicCache
from ..errors import InvalidRequestError, NotLeaderError, OverloadedError, UnknownTopicError
from ..shards.commands.erase import ERASURES_MAX, TOO_MANY, Erase
from ..topics.schemas_topic import check_unmanaged
from .context import ErasureContext
from .eraser import Eraser
from .status import describe

KEY_BYTES_MAX: Final = 1 << 20


class ErasureService:
    """Implements `ErasuresApi`."""

    def __init__(
        self, context: ErasureContext, topics: TopicCache, formats: FormatVersion, sources: SourcesApi, random: Random
    ) -> None:
        self.eraser = Eraser(context)
        self._cluster = context.cluster
        self._now_ms = context.now_ms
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
        now_ms, sources = self._now_ms(), await self._sources.list_sources(name)
        erasure, is_counted = self._find_or_create(record.topic_id, key), self._formats.may_use(RESTORE_FROM)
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
        found = await self._describe_all(record)
        if (started := next((one for one in found if one.erasure_id == erasure.digest.hex()), None)) is None:
            raise NotLeaderError(message=f"No replica of topic {record.name!r} reports the erasure. Try again.")
        lagging = [one for one in sources if not one.is_retired and _get_watermark_ms(one) < now_ms]
        return replace(started, lagging_sources=sorted(lagging, key=_get_watermark_ms))

    async def list_erasures(self, name: str) -> list[ErasureDescription]:
        return await self._describe_all(self._get_record(name))

    def _get_record(self, name: str) -> TopicRecord:
        topic = self._topics.get(name)
        if topic.is_view:
            raise InvalidRequestError(
                f"Cannot erase from {name!r} because it is a view. Erase from its topic, which also removes the"
                " records from the view."
            )
        return self._cluster.get_topic(topic.topic_id.bytes)

    def _find_or_create(self, topic_id: bytes, key: bytes) -> Erasure:
        """Return the key's open erasure, or a new one. Reuse makes a retried request idempotent, so it counts once."""
        for shard in self._cluster.shards.values():
            for (one, _), partition in shard.state.chains.items():
                for erasure in partition.erasures if one == topic_id else ():
                    if erasure.matches_key(key):
                        return erasure
        return Erasure.of(key, self._random.randbytes(SALT_BYTES))

    async def _describe_all(self, record: TopicRecord) -> list[ErasureDescription]:
        """Return the open and recently completed erasures of a topic, with the progress on each node."""
        shards = self._cluster.catalog.shards
        replicas = {shard_id: shards[shard_id].replicas for shard_id in record.shards}
        node_ids = sorted({node_id for nodes in replicas.values() for node_id in nodes})
        others, responses = await asyncio.gather(
            self.eraser.former_replicas.find(record.topic_id, replicas),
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
        digests = dict.fromkeys(one.erasure.digest for report in reports.values() for one in report or ())
        if not digests and not is_reported:
            # An empty list would claim that all erasures have ended.
            raise NotLeaderError(
                message=f"The erasures of topic {record.name!r} are unknown, because no replica of one of its "
                f"partitions responds (nodes {', '.join(map(str, silent))}). Check `timesplit cluster`."
            )
        found = [describe(digest, reports, others, is_reported=is_reported) for digest in digests]
        versioned = await self._list_versioned_objects(record.topic_id) if found else []
        return [replace(one, versioned_objects=versioned) for one in found]

    async def _list_versioned_objects(self, topic_id: bytes) -> list[str]:
        if not self._cluster.catalog.remote.url:
            return []
        # This follows the reports, so the catalog has the deletions of the erasures that they call complete.
        await self._cluster.barrier()
        remote = self._cluster.catalog.remote
        return [f"{remote.url}/{key}" for key in remote.get_purges(topic_id).versioned_keys]


def _get_watermark_ms(source: SourceStatus) -> int:
    return TIMESTAMP_MS_MIN if source.watermark_ms is None else source.watermark_ms
