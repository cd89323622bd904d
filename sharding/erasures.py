"""Erasures of a topic as a door asks for them: begun in all its partitions, and how far each replica is."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from store.erasures import SALT_BYTES, Erasure

from .cluster.catalog import TopicRecord
from .cluster.cluster import Cluster
from .descriptions import ErasureDescription, ErasureOnNode
from .erasing import Eraser, Left, ToldErasure
from .errors import InvalidRequestError, OverloadedError, UnknownTopicError
from .interfaces import OFFSETS_TOPIC
from .shards.commands.erase import ERASURES_MAX, TOO_MANY, Erase

KEY_BYTES_MAX: Final = 1 << 20
WORDS: Final[Mapping[int, str]] = {
    Left.UNSEEN: "not looked through yet",
    Left.LOG: "the log has some",
    Left.PACK: "packs have some",
    Left.UNSEALED: "some are not sealed yet",
    Left.RUN: "runs have some",
    Left.BUFFER: "buffered records are not committed yet",
}


class Erasures:
    """Begins erasures, and asks the nodes about them."""

    def __init__(self, cluster: Cluster, eraser: Eraser, random_bytes: Callable[[int], bytes]) -> None:
        self._cluster = cluster
        self._eraser = eraser
        self._random_bytes = random_bytes

    async def begin(self, record: TopicRecord, key: bytes) -> ErasureDescription:
        """As `NodeApi.erase`."""
        if record.name == OFFSETS_TOPIC:
            raise InvalidRequestError(f"{record.name} has what groups commit, and nothing else: delete the group")
        if not 0 < len(key) <= KEY_BYTES_MAX:
            raise InvalidRequestError(f"a key of {len(key)} bytes, from 1 to {KEY_BYTES_MAX}")
        erasure = self._known_or_new(record.topic_id, key)
        ends = await asyncio.gather(
            *(
                self._cluster.router.submit(shard_id, Erase(record.topic_id, partition, erasure), may_repeat=True)
                for partition, shard_id in enumerate(record.shards)
            )
        )
        if None in ends:
            raise UnknownTopicError(f"topic {record.name!r} was deleted")
        if TOO_MANY in ends:
            raise OverloadedError(
                f"{record.name}: {ERASURES_MAX} erasures are open in a partition; wait until some are over"
            )
        found = await self.all_of(record)
        return next(one for one in found if one.erasure_id == erasure.digest.hex())

    def _known_or_new(self, topic_id: bytes, key: bytes) -> Erasure:
        """A key that is being erased keeps its digest: so it counts once, and a request may come again."""
        for shard in self._cluster.shards.values():
            for (one, _), chain in shard.state.chains.items():
                for erasure in chain.erasures if one == topic_id else ():
                    if erasure.is_of(key):
                        return erasure
        return Erasure.of(key, self._random_bytes(SALT_BYTES))

    async def all_of(self, record: TopicRecord) -> list[ErasureDescription]:
        """As `NodeApi.erasures`."""
        catalog = self._cluster.catalog
        replicas = sorted({node for shard_id in record.shards for node in catalog.shards[shard_id].replicas})
        answers = await asyncio.gather(*(self._eraser.ask(one, record.topic_id) for one in replicas))
        told = dict(zip(replicas, answers, strict=True))
        digests = dict.fromkeys(one.erasure.digest for answer in answers for one in answer or ())
        return [_described(digest, told) for digest in digests]


def _described(digest: bytes, told: Mapping[int, Sequence[ToldErasure] | None]) -> ErasureDescription:
    ends: dict[int, int] = {}
    nodes: list[ErasureOnNode] = []
    is_over = True
    for node_id, answer in told.items():
        mine = [one for one in answer or () if one.erasure.digest == digest]
        for one in mine:
            ends[one.partition] = max(one.erasure.end_offset, ends.get(one.partition, 0))
        is_over = is_over and all(one.is_over for one in mine)
        left = sorted({kind for one in mine for kind in one.left})
        nodes.append(
            ErasureOnNode(
                node_id=node_id,
                is_live=answer is not None,
                found=sum(one.found for one in mine),
                left=[WORDS.get(kind, "some are left") for kind in left],
            )
        )
    return ErasureDescription(
        erasure_id=digest.hex(), end_offsets=dict(sorted(ends.items())), is_over=is_over, nodes=nodes
    )
