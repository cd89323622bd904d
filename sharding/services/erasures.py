"""Erasure requests by topic name. `sharding.maintenance` carries them out."""

from collections.abc import Callable
from dataclasses import replace
from random import Random

from store.model.events import TIMESTAMP_MS_MIN

from ..api.backups import RESTORE_FROM
from ..api.erasures import ErasureDescription
from ..api.sources import SourcesApi, SourceStatus
from ..cluster.catalog import TopicRecord
from ..cluster.cluster import Cluster
from ..cluster.format_version import FormatVersion
from ..cluster.topics import TopicCache
from ..errors import (
    InvalidRequestError,
)
from ..maintenance.erasure_progress import ErasureProgress
from ..maintenance.erasure_requests import ErasureRequests


class ErasureService:
    """Implements `ErasuresApi`. `progress` is None on a node without packing, which cannot erase."""

    def __init__(  # noqa: PLR0913 - its collaborators
        self,
        cluster: Cluster,
        topics: TopicCache,
        formats: FormatVersion,
        progress: ErasureProgress | None,
        random: Random,
        *,
        sources: SourcesApi,
        now_ms: Callable[[], int],
    ) -> None:
        self._cluster = cluster
        self._topics = topics
        self._formats = formats
        self._progress = progress
        self._random = random
        self._sources = sources
        self._now_ms = now_ms

    async def erase(self, name: str, key: bytes) -> ErasureDescription:
        erasures, record = self._prepare(name)
        # In this order, the erasure covers every record below the watermarks that were read.
        now_ms, sources = self._now_ms(), await self._sources.list_sources(name)
        erasure = await erasures.begin(record, key, is_counted=self._formats.may_use(RESTORE_FROM))
        lagging = [one for one in sources if not one.is_retired and _get_watermark_ms(one) < now_ms]
        return replace(erasure, lagging_sources=sorted(lagging, key=_get_watermark_ms))

    async def list_erasures(self, name: str) -> list[ErasureDescription]:
        erasures, record = self._prepare(name)
        return await erasures.list_erasures(record)

    def _prepare(self, name: str) -> tuple[ErasureRequests, TopicRecord]:
        topic = self._topics.get(name)
        if topic.is_view:
            raise InvalidRequestError(
                f"Cannot erase from {name!r} because it is a view. Erase from its topic, which also removes the"
                " records from the view."
            )
        if self._progress is None:
            raise InvalidRequestError(
                "This node cannot erase records because it runs without packing and never rewrites its logs."
            )
        record = self._cluster.get_topic(topic.topic_id.bytes)
        return ErasureRequests(self._cluster, self._progress, self._random.randbytes), record


def _get_watermark_ms(source: SourceStatus) -> int:
    return TIMESTAMP_MS_MIN if source.watermark_ms is None else source.watermark_ms
