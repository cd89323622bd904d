"""As-of tokens (the `X-As-Of` header): opaque text that records how much of a topic a query saw.

A client sends a token back to get only newer records, to get session consistency, or to read the same snapshot again.
Writes also return tokens, for sessions. Those cover only the partitions that were written. This module does no I/O.
"""

import base64
import binascii
from collections.abc import Iterable, Sequence
from itertools import zip_longest
from typing import Final

import msgspec

from store.errors import InvalidQueryError
from store.model.events import TIMESTAMP_MS_MIN
from store.model.ticks import Tick
from store.runs.manifest import TickValue

TOKEN_FORMAT: Final = 1
# Stored instead of a tick number in the token of a write.
WRITE_TOKEN_TICK: Final = -1
# A token needs several entries in `sealed` only after results that lacked different partitions.
SEALED_TICKS_MAX: Final = 8


class AsOfToken(msgspec.Struct, array_like=True, frozen=True):
    """The stable end offset of each partition, and the last tick, as a query saw them.

    A token without `watermark_ms` is no snapshot, and has only its `offsets`. `uncut` is the distance from the tick's
    cut to `offsets`. Runs up to `expired_ms` had already expired, and `removed` is a checksum of all other removals.
    The query also saw the events that the ticks in `sealed` emitted, even beyond `offsets`, because it read runs that
    were ahead of a log.
    """

    format: int
    topic_id: bytes
    tick: int
    offsets: list[int]
    watermark_ms: int | None = None
    uncut: list[int] = []
    expired_ms: int = TIMESTAMP_MS_MIN
    removed: int = 0
    sealed: Sequence[TickValue] = ()

    @staticmethod
    def from_tick(
        topic_id: bytes,
        tick: Tick,
        offsets: Sequence[int],
        *,
        expired_ms: int,
        removed: int,
        sealed: Sequence[TickValue] = (),
    ) -> "AsOfToken":
        uncut = [end - tick.cut_offset(partition) for partition, end in enumerate(offsets)]
        while uncut and not uncut[-1]:
            uncut.pop()
        return AsOfToken(
            TOKEN_FORMAT, topic_id, tick.number, list(offsets), tick.watermark_ms, uncut, expired_ms, removed, sealed
        )

    def pack(self) -> str:
        return base64.urlsafe_b64encode(msgspec.msgpack.encode(self)).rstrip(b"=").decode("ascii")

    def last_tick(self) -> Tick:
        """Rebuild the last tick that the query saw. The token does not store its late policy."""
        assert self.watermark_ms is not None, "The token has no watermark."
        uncut = [*self.uncut, *[0] * (len(self.offsets) - len(self.uncut))]
        return Tick(self.tick, self.watermark_ms, [end - rest for end, rest in zip(self.offsets, uncut, strict=True)])


def make_write_token(topic_id: bytes, positions: Iterable[tuple[int, int]]) -> str:
    """Return the session token for records that were written at these (partition, offset) positions."""
    ends: dict[int, int] = {}
    for partition, offset in positions:
        ends[partition] = max(ends.get(partition, 0), offset + 1)
    offsets = [ends.get(partition, 0) for partition in range(max(ends, default=-1) + 1)]
    return AsOfToken(TOKEN_FORMAT, topic_id, WRITE_TOKEN_TICK, offsets).pack()


def merge_tokens(texts: Iterable[str]) -> str:
    """Merge one or more tokens into one session token for the topic of the last one."""
    tokens = [_decode_token(text, "as_of") for text in texts]
    topic_id = tokens[-1].topic_id
    ends = _merge_offsets(one.offsets for one in tokens if one.topic_id == topic_id)
    return AsOfToken(TOKEN_FORMAT, topic_id, WRITE_TOKEN_TICK, ends).pack()


def parse_query_token(text: str, topic_id: bytes, partition_count: int, name: str) -> AsOfToken:
    """Parse the token of a query result. `name` is the parameter to name in errors. Raises: InvalidQueryError."""
    token = _decode_token(text, name)
    if token.topic_id != topic_id or len(token.offsets) > partition_count:
        raise InvalidQueryError(
            f"The token in {name} belongs to another topic, or to a deleted topic with the same name."
        )
    if token.tick == WRITE_TOKEN_TICK:
        raise InvalidQueryError(
            f"The token in {name} comes from a write. Use the X-As-Of header of a query result instead."
        )
    return token


def parse_offsets(text: str, topic_id: bytes, partition_count: int) -> list[int]:
    """Return a token's end offset for each partition, or 0 for partitions added later. Raises: InvalidQueryError."""
    offsets = parse_query_token(text, topic_id, partition_count, "after").offsets
    return [*offsets, *[0] * (partition_count - len(offsets))]


def parse_sealed_ticks(text: str | None) -> Sequence[TickValue]:
    """Return the ticks whose events an `after` token covers in addition to its offsets. Raises: InvalidQueryError."""
    return () if text is None else _decode_token(text, "after").sealed


def merge_sealed_ticks(ticks: Iterable[TickValue], offsets: Sequence[int]) -> list[TickValue]:
    """Return the ticks for `AsOfToken.sealed`, without those whose events `offsets` or a later tick cover."""
    kept: list[TickValue] = []
    for one in sorted(ticks, key=lambda one: one.number, reverse=True):
        if not any(_is_within(one.cut, ends) for ends in (offsets, *(later.cut for later in kept))):
            kept.append(one)
    return kept[:SEALED_TICKS_MAX]


def _is_within(cut: Sequence[int], ends: Sequence[int]) -> bool:
    return all(offset <= end for offset, end in zip_longest(cut, ends, fillvalue=0))


def parse_session_offsets(texts: Iterable[str], topic_id: bytes) -> Sequence[int]:
    """Return the highest offset that a session's tokens have read or written up to, for each partition.

    The list ends at the last partition that the tokens know. Tokens of other topics are ignored. Raises:
    InvalidQueryError.
    """
    tokens = [_decode_token(text, "as_of") for text in texts]
    return _merge_offsets(token.offsets for token in tokens if token.topic_id == topic_id)


def _merge_offsets(offset_lists: Iterable[Sequence[int]]) -> list[int]:
    ends: list[int] = []
    for offsets in offset_lists:
        ends += [0] * (len(offsets) - len(ends))
        ends = [max(end, offset) for end, offset in zip(ends, [*offsets, *[0] * len(ends)], strict=False)]
    return ends


def _decode_token(text: str, name: str) -> AsOfToken:
    try:
        packed = base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
        token = msgspec.msgpack.decode(packed, type=AsOfToken)
    except (binascii.Error, ValueError, msgspec.DecodeError) as error:
        raise InvalidQueryError(
            f"The value of {name} is not a valid token. Use the X-As-Of header of an earlier response."
        ) from error
    if token.format != TOKEN_FORMAT or len(token.uncut) > len(token.offsets) or len(token.sealed) > SEALED_TICKS_MAX:
        raise InvalidQueryError(
            f"The value of {name} is not a valid token. Use the X-As-Of header of an earlier response."
        )
    return token
