"""GET /topics/{topic}/partitions: each partition's shard, leader, leadership history and replica lag."""

from collections.abc import Sequence
from dataclasses import dataclass

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from sharding.access.interfaces import Operation, ResourceType
from sharding.api.cluster import LeaderTerm, ReplicaDescription, ShardDescription
from sharding.api.node import NodeApi
from sharding.api.partitions import OffsetRange
from sharding.api.streams import PartitionEnd
from sharding.api.topics import Topic
from sharding.errors import NotLeaderError, NotReplicatedHereError, TimedOutError
from sharding.services.stream_access import open_stream

from ..api_route import ApiRoute, Needs
from ..authorization import get_requester
from ..problems import HttpError
from ..response_models import PartitionsAnswer


@dataclass(frozen=True, slots=True)
class PartitionEndpoints:
    node: NodeApi

    @ApiRoute("GET /topics/{topic}/partitions", Needs.DESCRIBE_TOPIC, PartitionsAnswer, parameters=["redirect"])
    async def list_partitions(self, request: Request) -> Response:
        """List a topic's partitions with their leaders and replicas."""
        topic = self.node.topics.get(request.path_params["topic"])
        ends, held_by = await self._read_ends(request, topic)
        shards = {shard.shard_id: shard for shard in (await self.node.cluster.describe()).shards}
        ranges = await self.node.partition_reads.list_offset_ranges([(topic, end.partition) for end in ends])
        rows = [
            self._partition_json(topic, end, bounds, shards, is_holding=end.partition == held_by)
            for end, bounds in zip(ends, ranges, strict=True)
        ]
        shard_ids = sorted({self.node.partitions.get_placement(topic, end.partition).shard_id for end in ends})
        return JSONResponse(
            {
                "partitions": rows,
                "since_ms": self.node.cluster.event_history().since_ms,
                "leaders": [term_json(term) for one in shard_ids for term in self.node.cluster.list_leader_terms(one)],
                "may_alter": self.node.access.is_allowed(
                    get_requester(request), Operation.ALTER, ResourceType.TOPIC, topic.name
                ),
            }
        )

    async def _read_ends(self, request: Request, topic: Topic) -> tuple[Sequence[PartitionEnd], int | None]:
        """Return the end of each partition, and the partition that the watermark is waiting for."""
        may_forward = request.query_params.get("redirect", "true")
        if may_forward not in {"true", "false"}:
            raise HttpError(400, f"redirect: expected true or false, but got {may_forward[:60]!r}.")
        try:
            stream = await open_stream(self.node, topic.name, is_status_only=True)
            held_by, ends = (await stream.describe_watermark()).held_by, await stream.list_partition_ends()
        except NotReplicatedHereError, NotLeaderError, TimedOutError:
            if may_forward == "true":
                raise
            indexes = range(topic.partition_count)
            return [PartitionEnd(partition=index, last_ms=None, client_id=None) for index in indexes], None
        return ends, None if held_by is None else held_by.partition

    def _partition_json(
        self,
        topic: Topic,
        end: PartitionEnd,
        bounds: OffsetRange | None,
        shards: dict[int, ShardDescription],
        *,
        is_holding: bool,
    ) -> dict[str, object]:
        placement = self.node.partitions.get_placement(topic, end.partition)
        shard = shards.get(placement.shard_id)
        members = {} if shard is None else {one.node_id: one for one in shard.replicas}
        return {
            "partition": end.partition,
            "shard_id": placement.shard_id,
            "leader_id": placement.leader_id if shard is None else shard.leader_id,
            "replicas": [
                {
                    "node_id": node_id,
                    "is_live": node_id not in placement.offline,
                    "behind": compute_replica_lag(shard, members.get(node_id)),
                }
                for node_id in placement.replicas
            ],
            "log_start": None if bounds is None else bounds[0],
            "high_watermark": None if bounds is None else bounds[1],
            "last_ms": end.last_ms,
            "holds_watermark": is_holding,
        }


def compute_replica_lag(shard: ShardDescription | None, replica: ReplicaDescription | None) -> int | None:
    """Return how many entries of the shard's log a replica is missing, or None if no leader reports it."""
    if shard is None or replica is None or replica.match < 0:
        return None
    return max(0, shard.applied - replica.match)


def term_json(term: LeaderTerm) -> dict[str, int]:
    return {"shard_id": term.shard_id, "term": term.term, "leader_id": term.node_id, "since_ms": term.since_ms}
