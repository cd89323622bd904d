"""Explains what a correction of an old time range does to `__latest`, in advance and with the remedy.

`__latest` follows the log, so records that are written again become their keys' rows, although they are old.
`store/query/latest_corrections.py` finds those keys afterwards.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false

from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from enum import Enum, auto
from typing import Final, NamedTuple, cast

from sharding.api.node import NodeApi
from sharding.api.streams import StreamApi
from sharding.api.topics import Topic
from sharding.errors import ShardingError
from sharding.services.stream_access import open_stream
from sharding.streams.deletion_marks import format_refresh
from store.errors import StoreError
from store.inspection.topic_warnings import TopicWarning, make_warning
from store.inspection.warning_codes import WarningCode
from store.model.events import TIMESTAMP_MS_MAX, TimeRange
from store.model.queries import EventsQuery
from store.model.timestamps import format_timestamp_ms

OUTDATED: Final = "a deleted or refreshed time range was written again after newer records"
SAMPLED_RECORDS_MAX: Final = 50_000
"""The notice reads this many keys in the range and after it, so that its cost does not follow the topic's history."""


class _NewerRecords(Enum):
    NONE = auto()
    POSSIBLE = auto()
    FOUND = auto()


class _KeySample(NamedTuple):
    """Some keys of a time range, which include None if a record has no key."""

    keys: set[bytes | None]
    is_complete: bool


def describe_remedy(topic: Topic, first_ms: int) -> str:
    """Say how to repair the rows of the keys whose newest records are from `first_ms` on.

    All records from then on must be written again. An earlier end would make other keys outdated.
    """
    newest = f'SELECT DISTINCT ON (_key) * FROM "{topic.name}" ORDER BY _key, _ts DESC, _offset DESC'  # noqa: S608
    if topic.is_materialized:
        # A refresh stops at the newest rows. The present time would be too early once the view has written more.
        repair = f"run {format_refresh(topic.name, first_ms, TIMESTAMP_MS_MAX)}."
    else:
        repair = (
            "produce each key's newest record again. If a duplicate would be counted twice, and you have a copy of the"
            f" data, instead delete all records from {format_timestamp_ms(first_ms)} on, and load them again in time"
            " order."
        )
    return (
        f"A key's next record repairs its row. To repair the rows at once, {repair} This statement always returns the"
        f" newest records by time: {newest}"
    )


async def list_correction_notices(
    node: NodeApi, topic: Topic, span: TimeRange, keys: Sequence[bytes] | None, may_describe: Callable[[str], bool]
) -> list[TopicWarning]:
    """Return the notices for a deletion or a refresh of a range, which concerns all records if `keys` is None.

    They show no key, and name only the views that the requester `may_describe`.
    """
    notices: list[TopicWarning] = []
    try:
        newer = await _find_newer_records(await open_stream(node, topic.name), span, keys)
    except ShardingError, StoreError:
        newer = _NewerRecords.POSSIBLE  # The command does not depend on the later records, and may have succeeded.
    if newer is not _NewerRecords.NONE:
        notices.append(_describe_outdated_rows(topic, span, newer))

    definitions = node.materialized.list_definitions()
    views = sorted(name for name, definition in definitions.items() if topic.name in definition.topics[1:])
    if views:
        shown = [name for name in views if may_describe(name)]
        notices.append(_describe_lookups(topic, shown, len(views) - len(shown), newer))
    return notices


async def _find_newer_records(stream: StreamApi, span: TimeRange, keys: Sequence[bytes] | None) -> _NewerRecords:
    later = await _sample_keys(stream, TimeRange(first_ms=span.end_ms))
    if not later.keys:
        return _NewerRecords.NONE
    inside = await _sample_keys(stream, span) if keys is None else _KeySample({*keys}, is_complete=True)
    if (inside.keys & later.keys) - {None}:
        return _NewerRecords.FOUND

    has_keys = bool((inside.keys or later.keys) - {None})
    # The correction of an empty range can have any key.
    is_certain = bool(inside.keys) and inside.is_complete and later.is_complete
    return _NewerRecords.POSSIBLE if has_keys and not is_certain else _NewerRecords.NONE


async def _sample_keys(stream: StreamApi, span: TimeRange) -> _KeySample:
    result = await stream.events(EventsQuery(span=span, columns=["_key"], limit_count=SAMPLED_RECORDS_MAX))
    keys: set[bytes | None] = set()
    record_count = 0
    async with aclosing(cast("AsyncGenerator[object]", result.batches)):
        async for batch in result.batches:
            keys.update(cast("list[bytes | None]", batch["_key"].unique().to_pylist()))
            record_count += len(batch)
    return _KeySample(keys, is_complete=record_count < SAMPLED_RECORDS_MAX)


def _describe_outdated_rows(topic: Topic, span: TimeRange, newer: _NewerRecords) -> TopicWarning:
    verb = "have" if newer is _NewerRecords.FOUND else "may have"
    written = "refreshed rows" if topic.is_materialized else "corrected records that you load"
    return make_warning(
        WarningCode.OUTDATED_KEYS,
        topic=topic.name,
        cause=OUTDATED,
        message=f"Keys of this range {verb} newer records. {topic.name}.__latest follows the order of writing, so it"
        f" returns the {written} instead of those, with a warning. {describe_remedy(topic, span.end_ms)}",
        affects_result=False,
    )


def _describe_lookups(topic: Topic, shown: Sequence[str], hidden_count: int, newer: _NewerRecords) -> TopicWarning:
    names = [repr(name) for name in shown]
    if hidden_count:
        names.append(f"{hidden_count:,} that you may not describe")
    message = (
        f"These materialized views use {topic.name!r} as a lookup table: {', '.join(names)}. Their stored rows keep the"
        " values that they have joined."
    )
    if newer is not _NewerRecords.NONE:
        message += f" Their new rows join old values, and get a warning, until {topic.name}.__latest is repaired."
    return make_warning(
        WarningCode.CORRECTED_LOOKUP_TABLE,
        topic=topic.name,
        cause="a time range of a lookup table is deleted or refreshed",
        message=f"{message} To join rows again with the corrected table, run REFRESH MATERIALIZED VIEW for their time.",
        affects_result=False,
    )
