"""Session consistency for a remote database: tracks what it has written and read, so that later queries include it."""

from typing import Final

from oscompat.forks import FORK_LOCK
from sharding.streams.as_of_tokens import merge_tokens

TOPICS_MAX: Final = 1_000


class SessionTokens:
    """A thread-safe store of one as-of token per topic. Above `TOPICS_MAX`, the least recently updated is evicted."""

    def __init__(self) -> None:
        self._tokens: dict[str, str] = {}

    def update(self, topic: str, as_of: str | None) -> None:
        """Merge a response's as-of token into the topic's token. Not every response has one."""
        if not as_of:
            return
        with FORK_LOCK:  # A forked child may use the database, and could inherit any other lock while it is held.
            before = self._tokens.pop(topic, None)
            self._tokens[topic] = as_of if before is None else merge_tokens((before, as_of))
            if len(self._tokens) > TOPICS_MAX:
                del self._tokens[next(iter(self._tokens))]

    def get_token(self, topic: str) -> str | None:
        return self._tokens.get(topic)
