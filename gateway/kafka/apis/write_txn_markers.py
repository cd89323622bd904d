"""WriteTxnMarkers: lets an operator abort a hanging transaction that blocks a partition. Source: KIP-98, KIP-664.

Clients cannot write commit markers. Transaction coordinators write those without using this API. Version 2 adds the
marker's transaction version (KIP-1228).
"""

from sharding.access.interfaces import CLUSTER_NAME, Operation, ResourceType
from sharding.api.transactions import AbortSpec
from sharding.errors import InvalidRequestError

from ...wire.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from ..audit import audited
from ..authorization import check_cluster, is_authorized
from ..context import RequestContext
from ..error_map import EXPECTED_ERRORS
from ..validation import get_stored_topic

BUMPS_EPOCH_FROM = 2
"""The first transaction version in which a marker has a higher epoch than the transaction that it ends."""


async def handle(request: WriteTxnMarkersRequest, context: RequestContext) -> WriteTxnMarkersResponse:
    """Process the markers one at a time, since a request rarely has more than one."""
    results: list[WritableTxnMarkerResult] = []
    for marker in request.markers:
        topics = [
            WritableTxnMarkerTopicResult(
                topic.name,
                [
                    WritableTxnMarkerPartitionResult(
                        index, await _abort_transaction(marker, topic.name, index, context)
                    )
                    async for index in context.cooperatively(topic.partition_indexes)
                ],
            )
            for topic in marker.topics
        ]
        results.append(WritableTxnMarkerResult(marker.producer_id, topics))
    return WriteTxnMarkersResponse(results)


async def _abort_transaction(marker: WritableTxnMarker, name: str, index: int, context: RequestContext) -> int:
    node = context.node
    try:
        if not is_authorized(context, Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME):
            check_cluster(context, Operation.CLUSTER_ACTION)
        if marker.transaction_result:
            raise InvalidRequestError(
                "Only abort markers are accepted. A transaction can be committed only by its producer."
            )
        topic_id = get_stored_topic(node.topics, name, index).topic_id.bytes
        epoch = marker.producer_epoch - 1 if marker.transaction_version >= BUMPS_EPOCH_FROM else marker.producer_epoch
        spec = AbortSpec(topic_id, index, marker.producer_id, epoch, marker.coordinator_epoch)
        with audited(context, f"abort the transaction of producer {marker.producer_id} in {name!r}, partition {index}"):
            await node.transaction_admin.abort(spec)
    except EXPECTED_ERRORS as error:
        return context.reject(error)
    return 0
