"""Resolves consumer groups' subscriptions, by topic name or regular expression, against the catalog.

Patterns use RE2, which needs linear time and bounded memory for any input. They are matched in a thread, and again
after topics were created or deleted. Until then a group uses the previous matches.

A member's pattern matches only the topics that the sender of its last heartbeat may describe.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import cache
from typing import Final, NamedTuple

import anyio
import anyio.to_thread

from raft.tasks import start_task

from ..access.interfaces import AccessApi, Operation, Requester, ResourceType
from ..errors import CoordinatorLoadingError, InvalidPatternError, ShardingError
from .consumer_group import ConsumerGroupState, TopicMetadata

PATTERN_CHARS_MAX: Final = 1_024
PATTERNS_MAX: Final = 10_000


class KnownTopics(NamedTuple):
    """The existing topics: `topics` maps a name to (id, partition count), and patterns are matched against `names`.

    Changes are detected by identity. A new instance is made whenever a topic is created, changed or deleted, and
    `names` is a new object whenever the names differ.
    """

    topics: Mapping[str, tuple[bytes, int]]
    names: Sequence[str]


NO_TOPICS: Final = KnownTopics({}, ())


class SubscribedTopics:
    """Looks up subscribed topics and caches pattern matches.

    `known` returns the topics in this node's catalog. `barrier` waits until that catalog has all earlier commits.
    `is_cut_off` returns whether the catalog may be stale for a long time.
    """

    def __init__(
        self,
        known: Callable[[], KnownTopics],
        barrier: Callable[[], Awaitable[None]],
        is_cut_off: Callable[[], bool],
        access: AccessApi,
    ) -> None:
        self.access = access
        self.known = known
        self.barrier = barrier
        self.is_cut_off = is_cut_off
        # Pattern -> (the names that it was matched against, the names that match).
        self._matches: dict[str, tuple[Sequence[str], Sequence[str]]] = {}
        self._seen = NO_TOPICS
        self._change_count = 0
        self._tasks: dict[str, asyncio.Task[None]] = {}

    @property
    def change_count(self) -> int:
        """A counter that increases whenever the result of `resolve` or `apply_acls` may have changed."""
        if (known := self.known()) is not self._seen:
            self._seen = known
            self._change_count += 1
        return self._change_count + self.access.acl_change_count

    def resolve(self, names: Iterable[str], patterns: Iterable[str]) -> TopicMetadata:
        """Return the ids and partition counts of the existing topics that have these names or match these patterns."""
        known = self.known()
        matches = {pattern: self._matches[pattern][1] for pattern in patterns if pattern in self._matches}
        for pattern in matches:
            if self._matches[pattern][0] is not known.names:
                self._schedule_match(pattern)
        found = {
            name: known.topics[name]
            for name in (*names, *(name for matching in matches.values() for name in matching))
            if name in known.topics
        }
        return TopicMetadata({name: topic_id for name, (topic_id, _) in found.items()}, dict(found.values()), matches)

    def apply_acls(
        self, topics: TopicMetadata, state: ConsumerGroupState, requesters: Mapping[str, Requester | None]
    ) -> TopicMetadata:
        """Hide topics from the patterns of members. One that has not reached this coordinator yet adds no topic."""
        if not topics.matches or not self.access.has_acls:
            return topics

        @cache
        def list_hidden(requester: Requester | None) -> frozenset[bytes]:
            if requester is None:
                return frozenset(topics.ids.values()).difference(dict(state.topics))
            return frozenset(
                topic_id
                for name, topic_id in topics.ids.items()
                if not self.access.is_allowed(requester, Operation.DESCRIBE, ResourceType.TOPIC, name)
            )

        return topics._replace(hidden={member_id: list_hidden(one) for member_id, one in requesters.items()})

    async def catch_up(self, patterns: Iterable[str] = ()) -> None:
        """Catch up with the catalog, and match these patterns again. Raises: CoordinatorLoadingError."""
        try:
            await self.barrier()
        except ShardingError as error:
            raise CoordinatorLoadingError(f"The coordinator cannot read the current list of topics: {error}") from error
        for pattern in patterns:
            await self._match(pattern)

    async def load_pattern(self, pattern: str) -> None:
        """Match a pattern against the topic names, unless it is cached. Raises: InvalidPatternError."""
        if pattern in self._matches:
            return
        if len(pattern) > PATTERN_CHARS_MAX:
            raise InvalidPatternError(
                f"The subscription pattern has {len(pattern)} characters. The maximum is {PATTERN_CHARS_MAX}."
            )
        await self._match(pattern)

    def are_patterns_loaded(self, patterns: Iterable[str]) -> bool:
        """Return whether all these patterns are cached, and start matching the others in the background."""
        unknown = [pattern for pattern in patterns if pattern not in self._matches]
        for pattern in unknown:
            self._schedule_match(pattern)
        return not unknown

    async def _match(self, pattern: str) -> None:
        names = self.known().names
        matching = await anyio.to_thread.run_sync(match_names, pattern, names)
        before = self._matches.pop(pattern, None)
        self._matches[pattern] = names, matching
        self._change_count += before is not None and before[1] != matching
        if len(self._matches) > PATTERNS_MAX:
            del self._matches[next(iter(self._matches))]

    def _schedule_match(self, pattern: str) -> None:
        if pattern not in self._tasks:
            task = self._tasks[pattern] = start_task("match a topic pattern", self._match(pattern))
            task.add_done_callback(lambda _: self._tasks.pop(pattern))


def match_names(pattern: str, names: Sequence[str]) -> Sequence[str]:
    """Return the names that match an RE2 pattern in full. Raises: InvalidPatternError."""
    # Imported lazily because loading pyarrow takes a second.
    import pyarrow as pa
    import pyarrow.compute as pc

    try:
        # Validate the pattern alone first, or `a)|(?:b` would escape from the anchoring group.
        pc.match_substring_regex(pa.array([""]), pattern=pattern)
        is_matching = pc.match_substring_regex(pa.array(names, pa.string()), pattern=rf"\A(?:{pattern})\z")
    except pa.ArrowInvalid as error:
        raise InvalidPatternError(
            f"The subscription pattern {pattern!r} is not a valid RE2 expression: {error}"
        ) from error
    return [name for name, is_match in zip(names, is_matching.to_pylist(), strict=True) if is_match]
