"""The names of the tables `view.__current`, and the topics that they read."""

from collections.abc import Mapping
from typing import Final

from sharding.access.interfaces import Operation, Requester, ResourceType
from sharding.api.materialized import QueryKind, ViewDefinition
from sharding.api.node import NodeApi
from sharding.api.topics import Topic
from sharding.errors import TopicForbiddenError
from store.errors import InvalidQueryError

CURRENT_SUFFIX: Final = ".__current"


def _list_chain(node: NodeApi, name: str) -> list[ViewDefinition]:
    definitions, chain = node.materialized.list_definitions(), dict[str, ViewDefinition]()
    while name in definitions and name not in chain:
        chain[name], name = definitions[name], definitions[name].source
    return [*chain.values()]


def authorize_current(node: NodeApi, name: str, requester: Requester | None) -> list[str]:
    """Return the sources and lookups behind a view's current rows. Raises: ForbiddenError, InvalidQueryError."""
    chain = _list_chain(node, name)
    topics = [topic for one in chain for topic in one.topics]
    try:
        for topic in topics:
            if requester is not None:
                node.access.require_allowed(requester, Operation.READ, ResourceType.TOPIC, topic)
    except TopicForbiddenError:  # The requester may not even be allowed to know the topic's name.
        raise TopicForbiddenError(
            f"{name}{CURRENT_SUFFIX} needs Read on all sources and lookup tables behind {name!r}. Add those ACLs, or"
            " query the materialized view itself."
        ) from None
    if not chain:
        raise InvalidQueryError(f"Only a materialized view has {CURRENT_SUFFIX}. Query the topic {name!r} itself.")
    if any(one.query.kind is QueryKind.PATTERN for one in chain):
        raise InvalidQueryError(
            f"{name}{CURRENT_SUFFIX} needs a materialized view that neither has nor builds on MATCH_RECOGNIZE. Query"
            f" {name!r} itself."
        )
    return [*filter(node.topics.find, topics)]


def list_current_tables(node: NodeApi, readable: Mapping[str, Topic]) -> dict[str, Topic]:
    """Return the tables that a reader of these topics can query, each with its view."""
    definitions = node.materialized.list_definitions()
    return {
        name + CURRENT_SUFFIX: topic
        for name, topic in readable.items()
        if name in definitions and node.topics.find(name + CURRENT_SUFFIX) is None
        if all(
            one.query.kind != QueryKind.PATTERN and {*one.topics} <= readable.keys() for one in _list_chain(node, name)
        )
    }
