"""InitProducerId: assigns an id and epoch to an idempotent or transactional producer. Source: KIP-98, KIP-360."""

from sharding.access.interfaces import Operation
from sharding.api.transactions import ProducerIdentity

from ...wire.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from ..authorization import check_cluster, check_transactional_id
from ..context import RequestContext
from ..error_map import EXPECTED_ERRORS

FENCED_FROM = 4


async def handle(request: InitProducerIdRequest, context: RequestContext) -> InitProducerIdResponse:
    """Assign a producer id and epoch. As in Kafka, a producer without a transactional id always gets a new id."""
    try:
        if request.transactional_id is not None:
            check_transactional_id(context, Operation.WRITE, request.transactional_id)
            expected = (
                None if request.producer_id < 0 else ProducerIdentity(request.producer_id, request.producer_epoch)
            )
            producer = await context.node.transactions.init(
                request.transactional_id, request.transaction_timeout_ms, expected
            )
        else:
            check_cluster(context, Operation.IDEMPOTENT_WRITE)
            producer = ProducerIdentity(context.node.producer_ids.allocate_producer_id(), 0)
    except EXPECTED_ERRORS as error:
        code = context.reject_transaction(error, supports_fencing=context.version >= FENCED_FROM)
        return InitProducerIdResponse(error_code=code, producer_epoch=-1)
    return InitProducerIdResponse(producer_id=producer.producer_id, producer_epoch=producer.epoch)
