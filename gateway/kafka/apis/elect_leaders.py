"""ElectLeaders: moves partition leadership back to the preferred replicas. Source: KIP-183, KIP-460."""

import asyncio
from collections.abc import Sequence

from sharding.access.interfaces import Operation
from sharding.errors import ElectionNotNeededError, InvalidRequestError, TimedOutError
from store.limits.traceback_cleanup import drop_traceback

from ...wire.messages.elect_leaders import (
    ElectLeadersRequest,
    ElectLeadersResponse,
    PartitionResult,
    ReplicaElectionResult,
)
from ..audit import audited
from ..authorization import check_cluster, may_describe
from ..context import RequestContext
from ..error_map import EXPECTED_ERRORS, format_error
from ..validation import get_stored_topic

PREFERRED, UNCLEAN = 0, 1
TOP_ERROR_FROM = 1
"""The first version with a top-level error code. Older versions repeat the error for every partition."""


async def handle(request: ElectLeadersRequest, context: RequestContext) -> ElectLeadersResponse:
    """Elect leaders for the listed partitions, or for all partitions if the list is null.

    As in Kafka, the response to a null list omits the partitions that need no election.
    """
    try:
        check_cluster(context, Operation.ALTER)
        if request.election_type not in {PREFERRED, UNCLEAN}:
            raise InvalidRequestError(
                f"Unsupported election type {request.election_type}. Use 0 (preferred) or 1 (unclean)."
            )
        try:
            async with asyncio.timeout(max(request.timeout_ms, 0) / 1000):
                outcomes = await _elect(request, context)
        except TimeoutError as error:
            raise TimedOutError("Timed out before all leaders were elected.") from error
    except EXPECTED_ERRORS as error:
        if context.version >= TOP_ERROR_FROM:
            return ElectLeadersResponse(error_code=context.reject_change(error))
        requested = request.topic_partitions or ()
        outcomes = {(topic.topic, index): error for topic in requested for index in topic.partitions}
    by_topic: dict[str, list[PartitionResult]] = {}
    async for (name, index), error in context.cooperatively(outcomes.items()):
        if request.topic_partitions is not None or (
            not isinstance(error, ElectionNotNeededError) and may_describe(context, name)
        ):
            code, message = (0, None) if error is None else (context.reject_change(error), format_error(error))
            by_topic.setdefault(name, []).append(PartitionResult(index, code, message))
    results = [ReplicaElectionResult(name, partitions) for name, partitions in by_topic.items()]
    return ElectLeadersResponse(replica_election_results=results)


async def _elect(request: ElectLeadersRequest, context: RequestContext) -> dict[tuple[str, int], Exception | None]:
    outcomes: dict[tuple[str, int], Exception | None] = {}
    known: list[tuple[str, int]] = []
    async for partition in context.cooperatively(_select_partitions(request, context)):
        try:
            get_stored_topic(context.node.topics, *partition)
        except EXPECTED_ERRORS as error:
            outcomes[partition] = drop_traceback(error)
        else:
            known.append(partition)
    is_unclean = request.election_type == UNCLEAN
    with audited(context, f"elect leaders of {len(known)} partitions"):
        results = await context.node.cluster_admin.elect(known, is_unclean=is_unclean)
    return outcomes | dict(zip(known, results, strict=True))


def _select_partitions(request: ElectLeadersRequest, context: RequestContext) -> Sequence[tuple[str, int]]:
    if request.topic_partitions is None:
        return [(topic.name, index) for topic in context.node.topics.all() for index in range(topic.partition_count)]
    return [(topic.topic, index) for topic in request.topic_partitions for index in topic.partitions]
