"""The short path for a request to POST /topics/{t}/records that carries a single small record.

It only accepts or declines (docs/decisions/0063), and leaves the body unread, so that the general code can take over.
"""

from typing import Final

import msgspec
from starlette.types import Scope

from sharding.topics.batch_builder import NewRecord

from .body_parts import PARTS_HEADER
from .long_queries import LONG_QUERY_HEADER
from .problems import HttpError
from .record_bodies import parse_record_envelope

WHOLE_BODY: Final = "timesplit.whole_body"
"""The key of the ASGI scope under which the protocol leaves a small body as soon as it has arrived completely."""
WHOLE_BODY_BYTES_MAX: Final = 1_024
"""No setting limits a body to less than this."""

_PLAIN_TYPES: Final = frozenset((b"application/json", b"application/json; charset=utf-8"))
_READING_HEADERS: Final = frozenset((b"content-encoding", PARTS_HEADER.encode(), LONG_QUERY_HEADER))


class _OneRecord(msgspec.Struct, forbid_unknown_fields=True):
    records: tuple[msgspec.Raw]


_DECODER: Final = msgspec.json.Decoder(_OneRecord)


def peek_lone_record(scope: Scope) -> NewRecord | None:
    """Return the record that `record_bodies.parse_records` would find in the request, or None."""
    body: bytes | None = scope.get(WHOLE_BODY)
    if body is None or scope["query_string"] or b"\r" in body:
        return None
    # The first of several headers with the same name counts.
    headers: dict[bytes, bytes] = dict(reversed(scope["headers"]))
    if headers.get(b"content-type") not in _PLAIN_TYPES or not _READING_HEADERS.isdisjoint(headers):
        return None
    try:
        return parse_record_envelope(_DECODER.decode(body).records[0], "record 1")
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError, HttpError:
        return None
