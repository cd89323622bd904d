"""An index from the names and OIDs of tables to their topics, which is rebuilt after a change of topics."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final

from sharding.access.interfaces import Operation, Requester, ResourceType
from sharding.api.node import NodeApi
from sharding.api.topics import Topic

from .current_tables import CURRENT_SUFFIX
from .information_schema import LATEST_SUFFIX
from .listing_scope import ListingScope, NamePattern
from .postgres.catalog import FIRST_OID, OID_COUNT

_SUFFIXES: Final = ("", LATEST_SUFFIX, CURRENT_SUFFIX)
_AFTER_NAMES: Final = "\U0010ffff"
"""Sorts after every character of a name."""


class TableIndex:
    """A table takes the first free OID from its topic's number on, so topics with close numbers form a *group*.

    The OIDs of a group's tables depend on no other topic.
    """

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._change_count: int | None = None
        self._names: list[str] = []
        self._groups: dict[int, list[str]] = {}

    def list_readable_topics(self, scope: ListingScope, requester: Requester | None) -> dict[str, Topic]:
        """Return the readable topics that decide how the tables of a scope are listed, sorted by name."""
        if not scope.names and not scope.oids:
            return {}
        self._refresh()
        tables = [table for pattern in scope.names for table in _match_names(self._names, pattern)]
        pending = [table.removesuffix(suffix) for table in tables for suffix in _SUFFIXES]
        pending += [name for oid in scope.oids for name in self._groups.get(oid - FIRST_OID, ())]
        found = self._select_readable(pending, requester)
        if found or not scope.needs_rows:
            return found
        readable = (topic.name for topic in self._node.topics.all() if self._may_read(requester, topic.name))
        return self._select_readable([*islice(readable, 1)], requester)

    def _select_readable(self, pending: list[str], requester: Requester | None) -> dict[str, Topic]:
        """Return the readable ones among some topics, their groups and the topics that their views read."""
        definitions = self._node.materialized.list_definitions()
        found: dict[str, Topic] = {}
        while pending:
            name = pending.pop()
            if name in found or (topic := self._node.topics.find(name)) is None:
                continue
            found[name] = topic
            pending += self._groups[topic.topic_id.int % OID_COUNT]
            if name in definitions:
                pending += definitions[name].topics

        return {name: found[name] for name in sorted(found) if self._may_read(requester, name)}

    def _may_read(self, requester: Requester | None, name: str) -> bool:
        return requester is None or self._node.access.is_allowed(requester, Operation.READ, ResourceType.TOPIC, name)

    def _refresh(self) -> None:
        if self._change_count == self._node.topics.change_count:
            return
        self._change_count = self._node.topics.change_count
        topics = self._node.topics.all()
        self._names = sorted(topic.name + suffix for topic in topics for suffix in _SUFFIXES)
        self._groups = _group_topics(topics)


def _group_topics(topics: Iterable[Topic]) -> dict[int, list[str]]:
    """Return, for each number that a table may get, the names of the topics in that group."""
    owners: dict[int, str] = {}
    for topic in topics:
        number = topic.topic_id.int % OID_COUNT
        for _ in _SUFFIXES:
            while number in owners:
                number = (number + 1) % OID_COUNT
            owners[number] = topic.name

    groups: dict[int, list[str]] = {}
    for first in owners:
        if (first - 1) % OID_COUNT in owners:
            continue
        group: list[str] = []
        number = first
        while number in owners:
            group.append(owners[number])
            groups[number] = group
            number = (number + 1) % OID_COUNT
    return groups


def _match_names(names: Sequence[str], pattern: NamePattern) -> Iterator[str]:
    """Yield the matches among sorted names. The search follows only the prefixes that some name has."""
    prefixes = [""]
    for character in pattern.characters:
        if character is None:
            prefixes = [longer for prefix in prefixes for longer in _extend_prefix(names, prefix)]
        else:
            prefixes = [prefix + character for prefix in prefixes if _find_range(names, prefix + character)]
        if not prefixes:
            return
    for prefix in prefixes:
        positions = _find_range(names, prefix)
        if pattern.is_prefix:
            yield from (names[position] for position in positions)
        elif positions and names[positions[0]] == prefix:
            yield prefix


def _extend_prefix(names: Sequence[str], prefix: str) -> Iterator[str]:
    """Yield each prefix of a name that is one character longer."""
    position = bisect_left(names, prefix + "\0")
    while position < len(names) and names[position].startswith(prefix):
        longer = names[position][: len(prefix) + 1]
        yield longer
        position = _find_range(names, longer).stop


def _find_range(names: Sequence[str], prefix: str) -> range:
    return range(bisect_left(names, prefix), bisect_left(names, prefix + _AFTER_NAMES))
