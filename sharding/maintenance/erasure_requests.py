"""Erasure requests: starts the erasure of a key in all partitions of a topic, and reports each node's progress."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from itertools import chain
from typing import Final

from store.records.erasures import SALT_BYTES, Erasure

from ..api.erasures import ErasureDescription, ErasureOnNode
from ..api.topics import OFFSETS_TOPIC
from ..cluster.catalog import TopicRecord
from ..cluster.cluster import Cluster
from ..errors import InvalidRequestError, NotLeaderError, OverloadedError, UnknownTopicError
from ..shards.commands.erase import ERASURES_MAX, TOO_MANY, Erase
from ..topics.schemas_topic import check_unmanaged
from .eraser import ErasureStatus, ResidueLocation
from .erasure_progress import ErasureProgress

KEY_BYTES_MAX: Final = 1 << 20
RESIDUE_TEXTS: Final[Mapping[int, str]] = {
    ResidueLocation.UNSEEN: "files not searched yet",
    ResidueLocation.LOG: "records in the log",
    ResidueLocation.PACK: "records in packs",
    ResidueLocation.UNSEALED: "records in unsealed splits",
    ResidueLocation.RUN: "records in Parquet runs",
    ResidueLocation.BUFFER: "buffered records are not committed yet",
    ResidueLocation.UNSEARCHABLE: "possibly records in temporary files or unreadable packs",
}
STALE_DATA: Final = "files of a former replica that are not deleted yet"


class ErasureRequests:
    """Starts erasures and collects their progress from the nodes."""

    def __init__(self, cluster: Cluster, progress: ErasureProgress, random_bytes: Callable[[int], bytes]) -> None:
        self._cluster = cluster
        self._progress = progress
        self._random_bytes = random_bytes

    async def begin(self, record: TopicRecord, key: bytes, *, is_counted: bool) -> ErasureDescription:
        """Start erasing a key in all partitions of a topic, and return the progress.

        `is_counted` is passed to `Erase`.
        """
        if record.name == OFFSETS_TOPIC:
            raise InvalidRequestError(
                f"Cannot erase keys in {record.name}, which contains only the offsets that consumer groups commit."
                " Delete the group instead."
            )
        check_unmanaged(record.name, record.configs, "erase keys in")
        if not 0 < len(key) <= KEY_BYTES_MAX:
            raise InvalidRequestError(f"The key has {len(key)} bytes, but must have between 1 and {KEY_BYTES_MAX}.")
        erasure = self._find_or_create(record.topic_id, key)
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
        found = await self.list_erasures(record)
        if (started := next((one for one in found if one.erasure_id == erasure.digest.hex()), None)) is None:
            raise NotLeaderError(message=f"No replica of topic {record.name!r} reports the erasure. Try again.")
        return started

    def _find_or_create(self, topic_id: bytes, key: bytes) -> Erasure:
        """Return the key's open erasure, or a new one. Reuse makes a retried request idempotent, so it counts once."""
        for shard in self._cluster.shards.values():
            for (one, _), partition in shard.state.chains.items():
                for erasure in partition.erasures if one == topic_id else ():
                    if erasure.matches_key(key):
                        return erasure
        return Erasure.of(key, self._random_bytes(SALT_BYTES))

    async def list_erasures(self, record: TopicRecord) -> list[ErasureDescription]:
        """Return the open and recently completed erasures of a topic, with the progress on each node."""
        shards = self._cluster.catalog.shards
        replicas = {shard_id: shards[shard_id].replicas for shard_id in record.shards}
        node_ids = sorted({node_id for nodes in replicas.values() for node_id in nodes})
        others, responses = await asyncio.gather(
            self._progress.former_replicas.find(record.topic_id, replicas),
            asyncio.gather(*(self._progress.fetch_report(node_id, record.topic_id) for node_id in node_ids)),
        )
        reports = dict(zip(node_ids, responses, strict=True))
        silent = sorted({*node_ids} - {node_id for node_id, report in reports.items() if report is not None})
        is_reported = all({*nodes}.difference(silent) for nodes in replicas.values())
        # During a move, a new replica may not have heard of an erasure yet, and only the old one can report it.
        for node_id in [one for one, has_data in others.items() if has_data and one not in reports]:
            if (report := await self._progress.fetch_report(node_id, record.topic_id)) is None:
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
        found = [_describe(digest, reports, others, is_reported=is_reported) for digest in digests]
        versioned = await self._list_versioned_objects(record.topic_id) if found else []
        return [replace(one, versioned_objects=versioned) for one in found]

    async def _list_versioned_objects(self, topic_id: bytes) -> list[str]:
        if not self._cluster.catalog.remote.url:
            return []
        # This follows the reports, so the catalog has the deletions of the erasures that they call complete.
        await self._cluster.barrier()
        remote = self._cluster.catalog.remote
        return [f"{remote.url}/{key}" for key in remote.get_purges(topic_id).versioned_keys]


def _describe(
    digest: bytes,
    reports: Mapping[int, Sequence[ErasureStatus] | None],
    others: Mapping[int, bool | None],
    *,
    is_reported: bool,
) -> ErasureDescription:
    """Combine the nodes' reports on one erasure into a description.

    `others` is the result of `FormerReplicas.find`. `is_reported` means that a replica of each partition has responded.
    """
    entries = {
        node_id: [one for one in report or () if one.erasure.digest == digest] for node_id, report in reports.items()
    }
    ends: dict[int, int] = {}
    for one in chain.from_iterable(entries.values()):
        ends[one.partition] = max(one.erasure.end_offset, ends.get(one.partition, 0))
    # Only the leader of a shard declares an erasure complete, so one such entry for each partition is enough.
    ended = {(one.partition, one.erasure.end_offset) for one in chain.from_iterable(entries.values()) if one.is_over}
    # A node that was unreachable may have returned with its old files since the leader last asked.
    has_returned = any(others.values()) and any(one.awaits_unreachable for one in chain.from_iterable(entries.values()))
    is_over = is_reported and ended >= ends.items() and not has_returned
    nodes: list[ErasureOnNode] = []
    for node_id in sorted({*reports, *others}):
        own = entries.get(node_id, ())
        left = [
            RESIDUE_TEXTS.get(kind, "records in other locations")
            for kind in sorted({kind for one in own for kind in one.left})
        ]
        left += sorted({one.remote_wait for one in own if one.remote_wait})
        if others.get(node_id):
            left.append(STALE_DATA)
        is_live = reports.get(node_id, ()) is not None and others.get(node_id, False) is not None
        found = sum(one.found for one in own)
        nodes.append(ErasureOnNode(node_id=node_id, is_live=is_live, found=found, left=[] if is_over else left))
    return ErasureDescription(
        erasure_id=digest.hex(), end_offsets=dict(sorted(ends.items())), is_over=is_over, nodes=nodes
    )
