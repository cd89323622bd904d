"""Checks that the lookup tables of a materialized view are the ones that it was defined with, and have all keys.

A partition's *floor* is an offset below which it has no current row. Only the deletion of a time range lowers it, so
retention has removed no key while the partition begins at or below its last known floor (docs/decisions/0121).
"""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from collections.abc import Iterable, Sequence
from contextlib import aclosing, suppress
from itertools import zip_longest
from typing import Final, NamedTuple

import anyio
from msgspec.structs import replace

from sharding.access.interfaces import Requester
from sharding.api.materialized import Lookup, ViewDefinition, ViewPosition
from sharding.api.node import NodeApi
from sharding.api.topics import Topic
from sharding.api.turns import VIEWS
from sharding.errors import NotLeaderError, ShardingError
from sharding.services.lookup_states import awaits_mirror
from sharding.services.stream_access import open_stream
from sharding.topics.configs import is_compacted, is_restoring
from store.errors import InvalidQueryError, StoreError
from store.inspection.fix_commands import topics_command
from store.inspection.topic_warnings import TopicWarning, make_warning
from store.inspection.warning_codes import WarningCode

from ...sql.binding.table_names import LATEST_SUFFIX
from ...sql.service import SqlService
from ...sql.sources.latest_tables import EXPIRED
from ...sql.syntax.quoting import quote_name
from ..definition.pins import describe_changed_pin, pin_names
from ..errors import BlockedError, StaleSnapshotError
from .positions import get_floors
from .source_reader import read_bounds
from .step_planner import covers_offsets

FLOORS_REST_FACTOR: Final = 20
"""Finding the floors scans a large table, so it takes at most this part of the time. Older floors are only lower."""
DELAY_STATES: Final = frozenset(("blocked", "catching_up"))
AWAITED: Final = (-1,)
"""The floors of a table that a mirror is still filling. The first step that uses the table replaces them."""


class QueriedFloors(NamedTuple):
    floors: tuple[int, ...]
    ends: Sequence[int]
    """The table's end offsets at the time of the query."""
    next_s: float
    """The earliest time for another query."""
    deletion_number: int = 0
    """A later deletion may have made an older row current again, which lowers the floor."""


KnownFloors = dict[str, QueriedFloors]


async def define_lookup(node: NodeApi, name: str, names: Iterable[str]) -> Lookup:
    topic = node.topics.get(name)
    firsts = AWAITED if awaits_mirror(node, name) else await _fetch_first_offsets(node, topic)
    return Lookup(name, topic.topic_id.bytes, pin_names(topic, names), firsts)


async def carry_floors(node: NodeApi, view: Topic, definition: ViewDefinition) -> tuple[Lookup, ...]:
    """Return the lookups for a next version that blocks on exactly the lost keys on which this one does."""
    position = (await node.materialized.fetch_status(view.topic_id.bytes)).position
    pairs = zip(definition.lookups, get_floors(position, definition), strict=True)
    return tuple(replace(one, first_offsets=floors) for one, floors in pairs)


def check_tables_kept(node: NodeApi, definition: ViewDefinition, before: ViewDefinition | None) -> None:
    """Raise InvalidQueryError if the rows of a new lookup table can expire, which would block the view later.

    A table of the definition `before` passes, because a replacement is the remedy for every blocked view.
    """
    former_names = () if before is None else before.topics[1:]
    for lookup in definition.lookups:
        command = _format_keep_command(node, node.topics.get(lookup.name))
        if command is not None and lookup.name not in former_names:
            raise InvalidQueryError(_describe_expiry(lookup.name, command))


def _describe_expiry(table: str, command: str) -> str:
    return (
        f"The rows of the lookup table {table!r} can expire, which would block the materialized view. To keep them,"
        f" run: {command}"
    )


async def list_notices(node: NodeApi, definition: ViewDefinition) -> list[TopicWarning]:
    """Report the lookup tables whose rows may have expired, and those of a replaced view whose rows can expire."""
    notices: list[TopicWarning] = []
    for one in definition.lookups:
        command, parts = _format_keep_command(node, topic := node.topics.get(one.name)), list[str]()
        firsts = await _fetch_first_offsets(node, topic) if one.first_offsets == AWAITED else one.first_offsets
        if await _has_expired(node, one.name, firsts, ()):
            parts.append(f"The lookup table {one.name!r} has lost records to retention. Produce any missing row again.")
        if command:
            parts.append(_describe_expiry(one.name, command))
        if parts:
            notice = make_warning(
                WarningCode.EXPIRING_LOOKUP_TABLE,
                topic=one.name,
                cause="retention removes the rows of a lookup table",
                command=command,
                message=" ".join(parts),
            )
            notices.append(notice.to_advice())
    return notices


async def list_lookup_faults(
    sql: SqlService, definition: ViewDefinition, requester: Requester | None
) -> list[TopicWarning]:
    """Report the faults of the lookup tables that would mark the view's rows, such as keyless records or bad values.

    The steps report a table that cannot be read.
    """
    notices: list[TopicWarning] = []
    for lookup in definition.lookups:
        counts = ["count(*)", *(f"count({quote_name(name)})" for name, pin in lookup.pins.items() if pin)]
        text = f"SELECT {', '.join(counts)} FROM {quote_name(lookup.name + LATEST_SUFFIX)}"  # noqa: S608
        with suppress(ShardingError, StoreError):
            result = await sql.query(text, (), requester)
            await result.batches.aclose()
            for warning in filter(spoils_joined_rows, result.meta.warnings):
                message = f"{warning.message} While this lasts, the view marks its new rows as possibly wrong."
                notices.append(replace(warning, message=message).to_advice())
    return notices


def spoils_joined_rows(warning: TopicWarning) -> bool:
    """Return whether a warning about a lookup table makes the rows that join it doubtful for good."""
    # The step itself has checked that the table is not behind, and that it has lost no key.
    is_checked = warning.problem in DELAY_STATES or warning.cause == EXPIRED
    return warning.affects_result and not is_checked


def find_lookup_change(node: NodeApi, definition: ViewDefinition) -> str | None:
    """Say how a lookup table differs from the one that was pinned."""
    for one in definition.lookups:
        if (topic := node.topics.find(one.name)) is None or topic.topic_id.bytes != one.topic_id:
            return f"The lookup table {one.name!r} was deleted or recreated. Make sure that it has all its rows."
        if node.topics.find(table := one.name + LATEST_SUFFIX):
            return f"The topic {table!r} hides the lookup table of that name. Delete that topic."
        change = None if is_restoring(topic.configs) else describe_changed_pin(topic, one.pins, "lookup table")
        if change is not None:
            return change
    return None


class LookupGuard:
    """One step's checks for keys that are removed from its lookup tables. Create it before the step reads them."""

    def __init__(self, node: NodeApi, definition: ViewDefinition, position: ViewPosition) -> None:
        self._node = node
        self._definition = definition
        self._names = [one.name for one in definition.lookups]
        self._marks = [*filter(None, map(node.streams.admission.find_mark, self._names))]
        self._floors = get_floors(position, definition)

    async def check(self) -> None:
        """Raises: BlockedError, StaleSnapshotError."""
        error = await self.find_lost_keys()
        if error:
            raise BlockedError(error)

    async def find_lost_keys(self) -> str:
        """Return the error about a table that has lost keys to retention, if any. Raises: StaleSnapshotError."""
        node = self._node
        for name, floors in zip(self._names, self._floors, strict=True):
            topic = (await open_stream(node, name)).topic
            if floors != AWAITED and await _has_expired(node, name, await _fetch_first_offsets(node, topic), floors):
                command = _format_keep_command(node, topic)
                return (
                    f"The lookup table {name!r} has lost keys to retention. To continue, produce the missing rows"
                    " again, and run CREATE OR REPLACE MATERIALIZED VIEW."
                    + (f" To keep them, first run: {command}" if command else "")
                )
        if any(one.read_number() != one.number for one in self._marks):
            raise StaleSnapshotError("A key of a lookup table was erased during the step.")
        return ""

    async def read_floors(
        self, sql: SqlService, owner: Requester | None, known: KnownFloors
    ) -> tuple[tuple[int, ...], ...]:
        """Return the floors, updated for the tables that can expire. `known` saves the queries of unchanged ones."""
        floors = [*self._floors]
        for at, name in enumerate(self._names):
            stream = await open_stream(self._node, name)
            # A mirror follows the log start of its source, whatever its retention.
            if stream.topic.is_mirror or floors[at] == AWAITED or _format_keep_command(self._node, stream.topic):
                _, ends = await read_bounds(stream)
                started_s = anyio.current_time()
                last = known.get(name)
                deletion_number = self._node.erasures.get_deletion_number(stream.topic.topic_id.bytes)
                if last is not None and last.deletion_number != deletion_number:
                    last = None
                if last is None or (last.ends != ends and started_s >= last.next_s):
                    found = await _query_floors(sql, owner, name, ends)
                    rest_s = FLOORS_REST_FACTOR * (anyio.current_time() - started_s)
                    known[name] = QueriedFloors(found, ends, started_s + rest_s, deletion_number)
                floors[at] = known[name].floors
        return tuple(floors)


async def _query_floors(sql: SqlService, owner: Requester | None, name: str, ends: Sequence[int]) -> tuple[int, ...]:
    text = f"SELECT _partition, min(_offset) AS low FROM {quote_name(name + LATEST_SUFFIX)} GROUP BY 1"  # noqa: S608
    with sql.admission.open(VIEWS):
        async with aclosing((await sql.query(text, (), owner)).batches) as batches:
            lowest = {row["_partition"]: row["low"] async for one in batches for row in one.to_pylist()}
    return tuple(min(end, lowest.get(partition, end)) for partition, end in enumerate(ends))


async def _has_expired(node: NodeApi, name: str, firsts: Sequence[int], floors: Sequence[int]) -> bool:
    """Return whether a partition begins above its floor. Records that a client has deleted do not count."""
    if covers_offsets(floors, firsts):
        return False
    deleted, _ = await read_bounds(await open_stream(node, name))
    return not covers_offsets([*map(max, zip_longest(floors, deleted, fillvalue=0))], firsts)


async def _fetch_first_offsets(node: NodeApi, topic: Topic) -> tuple[int, ...]:
    """Return the offsets from which queries find all records of a topic."""
    if not is_compacted(topic.configs) and (oldest := node.materialized.find_oldest_split(topic.topic_id.bytes)):
        return tuple(oldest.boundary.cut)
    ranges = await node.partition_reads.list_offset_ranges([(topic, one) for one in range(topic.partition_count)])
    if None in ranges:
        raise NotLeaderError(message=f"A partition of the lookup table {topic.name!r} has no leader. Try again.")
    return tuple(one[0] for one in ranges if one)


def _format_keep_command(node: NodeApi, topic: Topic) -> str | None:
    """Return the command that lifts a table's retention, or None if its rows cannot expire."""
    retention = node.topic_admin.describe_retention(topic)
    history = retention.history
    limits = {"history.retention.ms": history.age_ms, "history.retention.bytes": history.size_bytes}
    if topic.schema is None or is_compacted(topic.configs):
        limits = limits if node.materialized.find_oldest_split(topic.topic_id.bytes) else {}
        limits |= {"retention.ms": retention.records.age_ms, "retention.bytes": retention.records.size_bytes}
    options = [word for name, limit in limits.items() if limit >= 0 for word in ("--config", f"{name}=-1")]
    return topics_command("alter", topic.name, options) if options else None
