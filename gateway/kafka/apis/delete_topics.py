"""DeleteTopics: deletes topics by name or, from version 6, by name or id. Source: KIP-4, KIP-516."""

import asyncio
from uuid import UUID

from sharding.access.interfaces import Operation, ResourceType
from sharding.api.topics import Topic, TopicAdminApi
from sharding.errors import ForbiddenError, InvalidRequestError, TimedOutError
from store.limits.traceback_cleanup import drop_traceback

from ...wire.messages.delete_topics import (
    DeletableTopicResult,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DeleteTopicState,
)
from ...wire.primitives import ZERO_UUID
from ..audit import audited
from ..authorization import check_topic_or_cluster, hide_topic_name, is_authorized
from ..context import RequestContext
from ..error_map import EXPECTED_ERRORS, format_error
from ..mutation_quotas import check_mutations, count_mutations
from ..validation import find_duplicates

STATES_FROM = 6
STRICT_FROM = 5
"""The first version whose clients understand the partition mutation quota error (KIP-599)."""


async def handle(request: DeleteTopicsRequest, context: RequestContext) -> DeleteTopicsResponse:
    """Delete the topics one at a time. A topic that is listed twice, even once by name and once by id, is rejected."""
    if context.version >= STATES_FROM:
        requested = request.topics
    else:
        requested = [DeleteTopicState(name) for name in request.topic_names]
    deadline_s = asyncio.get_running_loop().time() + max(request.timeout_ms, 0) / 1000
    resolved = [(state, _resolve_topic(state, context)) async for state in context.cooperatively(requested)]
    duplicates = find_duplicates(topic.name for _, topic in resolved if isinstance(topic, Topic))
    results: dict[object, DeletableTopicResult] = {}
    async for state, topic in context.cooperatively(resolved):
        key = topic.name if isinstance(topic, Topic) else (state.name, bytes(state.topic_id))
        if key in results:
            continue
        result = results[key] = DeletableTopicResult(state.name, state.topic_id)
        try:
            if len(results) > context.settings.admin_topics_max:
                raise InvalidRequestError(f"A request may list at most {context.settings.admin_topics_max} topics.")
            if not isinstance(topic, Topic):
                raise topic
            if state.name is None and is_authorized(context, Operation.DESCRIBE, ResourceType.TOPIC, topic.name):
                result.name = topic.name
            try:
                check_topic_or_cluster(context, Operation.DELETE, topic.name)
            except ForbiddenError as denial:
                raise hide_topic_name(context, denial, topic.name) from None
            result.name, result.topic_id = topic.name, topic.topic_id.bytes
            if topic.name in duplicates:
                raise InvalidRequestError(f"Topic {topic.name!r} appears more than once in the request.")
            check_mutations(context, STRICT_FROM)
            with audited(context, f"delete topic {topic.name!r}"):
                await _delete(topic, context.node.topic_admin, deadline_s)
            count_mutations(context, topic.partition_count, STRICT_FROM)
        except EXPECTED_ERRORS as error:
            result.error_code, result.error_message = context.reject_change(error), format_error(error)
            drop_traceback(error)  # It may be in `resolved`.
    return DeleteTopicsResponse(responses=[*results.values()])


def _resolve_topic(state: DeleteTopicState, context: RequestContext) -> Topic | Exception:
    """Return the topic that a request entry refers to, or the error to report for that entry."""
    node = context.node
    try:
        if state.topic_id != ZERO_UUID:
            if state.name is not None:
                return InvalidRequestError("Specify a topic by either name or id, but not both.")
            return node.topics.get_by_id(UUID(bytes=bytes(state.topic_id)))
        if state.name is None:
            return InvalidRequestError("A topic entry has neither a name nor an id.")
        check_topic_or_cluster(context, Operation.DELETE, state.name)
        return node.topics.get(state.name)
    except EXPECTED_ERRORS as error:
        return drop_traceback(error)


async def _delete(topic: Topic, topic_admin: TopicAdminApi, deadline_s: float) -> None:
    try:
        async with asyncio.timeout_at(deadline_s):
            await topic_admin.delete_topic(topic.name)
    except TimeoutError as error:
        raise TimedOutError(f"topic {topic.name!r} was not deleted in time") from error
