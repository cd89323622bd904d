"""Describes how complete a standby is, from its own state alone. The primary may be gone."""

import asyncio
from typing import Final

from msgspec.structs import replace

from ..api.standby_roles import Promotion
from ..api.standbys import CopyStatus, StandbyStatus
from ..cluster.catalog import TopicRecord
from .context import StandbyNode
from .local_state import LocalReader, LocalState

SETTLING_S: Final = 2.0
RETRY_PAUSE_S: Final = 0.02
KEPT_PROBLEMS_MAX: Final = 100


async def read_settled_state(node: StandbyNode, reader: LocalReader) -> LocalState:
    """Read the standby's state, if possible between two rounds."""
    deadline_s = asyncio.get_running_loop().time() + SETTLING_S
    while True:
        local = await reader.read()
        fingerprint = node.shard_access.catalog.role.progress.fingerprint
        is_settled = fingerprint in {b"", local.compute_fingerprint()}
        if is_settled or asyncio.get_running_loop().time() >= deadline_s:
            return local
        await asyncio.sleep(RETRY_PAUSE_S)


def describe_standby(node: StandbyNode, local: LocalState) -> StandbyStatus:
    role = node.shard_access.catalog.role
    progress, followed = role.progress, local.list_followed_groups()
    busy = sorted(followed & local.busy_groups)
    is_exact = role.is_switching or (progress.fingerprint == local.compute_fingerprint() and not busy)
    has_copied_offsets = progress.offsets_fingerprint == local.compute_offsets_fingerprint() and not busy
    return StandbyStatus(
        cluster_id=node.cluster_id,
        standby_of=role.standby_of,
        is_switching=role.is_switching,
        now_ms=node.shard_access.now_ms(),
        complete_ms=progress.complete_ms,
        exact_ms=progress.exact_ms,
        contact_ms=progress.contact_ms,
        is_exact=is_exact,
        may_lose_results=not is_exact and (not has_copied_offsets or _has_deleted_input(local)),
        open_erasure_count=sum(
            max(reading.open_erasure_count for reading in readings) for readings in local.partitions.values()
        ),
        topics=[_describe_copy(node, local, record) for record in local.records],
        uncopied=progress.uncopied,
        groups=sorted(followed),
        busy_groups=busy,
    )


def summarize_promotion(status: StandbyStatus) -> Promotion:
    problems = [(topic.name, topic.problem) for topic in status.topics if topic.problem]
    return Promotion(
        is_switching=status.is_switching,
        is_exact=status.is_exact,
        may_lose_results=status.may_lose_results,
        complete_ms=status.complete_ms,
        exact_ms=status.exact_ms,
        uncopied=status.uncopied,
        problems=dict(problems[:KEPT_PROBLEMS_MAX]),
    )


def recall_promotion(node: StandbyNode, local: LocalState, promotion: Promotion) -> StandbyStatus:
    """Return a promoted cluster's last status as a standby. The catalog does not keep the watermarks of that time."""
    topics = [
        replace(
            _describe_copy(node, local, record),
            ends=[*record.mirror.promoted_ends],
            watermark_ms=None,
            problem=promotion.problems.get(record.name, ""),
        )
        for record in local.records
        if record.mirror is not None and record.mirror.is_standby
    ]
    return StandbyStatus(
        cluster_id=node.cluster_id,
        standby_of=node.shard_access.catalog.role.promoted_from,
        is_switching=promotion.is_switching,
        now_ms=node.shard_access.now_ms(),
        complete_ms=promotion.complete_ms,
        exact_ms=promotion.exact_ms,
        is_exact=promotion.is_exact,
        may_lose_results=promotion.may_lose_results,
        topics=topics,
        uncopied=promotion.uncopied,
        groups=sorted(local.list_followed_groups()),
    )


def _describe_copy(node: StandbyNode, local: LocalState, record: TopicRecord) -> CopyStatus:
    readings = local.partitions.get(record.topic_id)
    catalog = node.shard_access.catalog
    problem, stored_ms = catalog.mirror_problems.get(record.topic_id), catalog.caught_up_ms.get(record.topic_id)
    text = "" if record.topic_id in local.partitions else f"A partition is not available here. {local.obstacle}"
    if delay := catalog.role.progress.stalled.get(record.name):
        text = text or f"It has been behind for over a minute. {delay}"
    return CopyStatus(
        name=record.name,
        is_materialized=record.materialized is not None,
        ends=local.list_ends(record.topic_id),
        watermark_ms=readings[0].watermark_ms if readings else None,
        # The time of each topic is stored less often than that of the cluster.
        caught_up_ms=stored_ms and max(stored_ms, catalog.role.progress.complete_ms or 0),
        problem=text if problem is None else problem.text,
        skipped="" if (skip := catalog.role.progress.skips.get(record.name)) is None else skip.text,
        was_synced=record.mirror is not None and record.mirror.was_synced,
        was_mirror=record.mirror is not None and record.mirror.was_mirror,
        has_sources=bool(catalog.sync.get_sources(record.topic_id)),
    )


def _has_deleted_input(local: LocalState) -> bool:
    by_name = {record.name: local.partitions.get(record.topic_id, ()) for record in local.records}
    return any(
        0 <= offset.offset < reading.offsets.log_start
        for offset in local.offsets or ()
        for reading in by_name.get(offset.topic, ())[offset.partition : offset.partition + 1]
    )
