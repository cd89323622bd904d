"""ShareGroupHeartbeat: rejects every share consumer (KIP-932), as a Kafka broker does with `share.version=0`.

Share groups are not supported. If this API were not listed, librdkafka would retry forever without reporting an error.
"""

import logging

from ...wire.messages.share_group_heartbeat import ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse
from ..context import RequestContext
from ..error_map import format_error
from ..errors import UnsupportedHereError

log = logging.getLogger(__name__)


def handle(request: ShareGroupHeartbeatRequest, context: RequestContext) -> ShareGroupHeartbeatResponse:
    error = UnsupportedHereError("Timesplit does not support share groups (KIP-932). Use a consumer group instead.")
    log.info("Rejected a member of share group %.255r from %s: %s", request.group_id, context.connection.host, error)
    return ShareGroupHeartbeatResponse(error_code=context.reject(error), error_message=format_error(error))
