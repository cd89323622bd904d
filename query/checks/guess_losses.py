"""Warns about values of which a guessed attribute has lost digits (docs/decisions/0136).

The decoder rounds an integer to a `double` and cuts a time to its unit without counting a fault, which is right only
for a type that the user has chosen. A query therefore checks the guessed attributes that it uses.
"""

import re
import weakref
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

import msgspec

from raft.threads import run_slow_work
from sharding.api.node import NodeApi
from sharding.api.streams import StreamSnapshot
from sharding.api.topics import Topic
from store.inspection.fix_commands import fix_command
from store.inspection.topic_warnings import TopicWarning, make_warning
from store.inspection.warning_codes import WarningCode
from store.model.events import TIMESTAMP_MS_MAX, TimeRange
from store.model.fields import AttributeType, Field, TimeUnit
from store.model.schema import Schema
from store.query.latest_records import select_latest
from store.query.planner import PlanCounts, ScanPlan, intersect
from store.runs.schema_evolution import StoredRun

from ..decoding.decoder import Misfit, RecordDecoder
from ..decoding.edge_scan import EXCESS_MAX, SEARCHED, UNLIMITED, EdgeScan, Limit
from ..decoding.fidelity import CUT, to_text
from ..number_texts import NUMBER
from .reads import ReadDescription
from .widening import find_rounded_value, list_guessed_columns

LOST_DIGITS: Final = "a guessed attribute loses digits"
"""The cause of these warnings, which block a materialized view."""
_NANOSECONDS: Final = re.compile(r"[.,][0-9]{6}0*[1-9]")
_LOSSY_TYPES: Final = (AttributeType.DOUBLE, AttributeType.TIMESTAMP, AttributeType.TIMESTAMP_US)


class _TimeCheck(NamedTuple):
    """The first cut time of some records, and how many were read."""

    misfit: Misfit | None
    event_count: int
    size_bytes: int


async def check_lost_digits(node: NodeApi, read: ReadDescription) -> list[TopicWarning]:
    topic = node.topics.find(read.topic)
    if topic is None:
        return []
    # The check of a time decodes every record, which a client's query on an index should not wait for.
    limit = UNLIMITED if read.is_step else SEARCHED
    warnings: list[TopicWarning] = []
    for column in list_guessed_columns(topic, *_LOSSY_TYPES):
        if read.columns is not None and column not in read.columns:
            continue
        snapshot = await read.open_snapshot()
        schema = snapshot.scan_plan.schema  # It may be older than the topic's.
        if schema is None or not _is_lossy(schema, column):
            continue
        decoder = RecordDecoder(topic, node.streams.writer_schemas)
        find = partial(_find_in_snapshot, decoder, snapshot, read.snapshot_span, column, limit)
        misfit = await run_slow_work(partial(find, is_latest=not read.reads_history))
        if misfit is not None:
            warnings.append(_make_warning(topic, schema.key_of(column), schema.field(column), misfit))
    return warnings


def _is_lossy(schema: Schema | None, column: str) -> bool:
    return schema is not None and schema.attributes.get(column) in _LOSSY_TYPES


def _find_in_snapshot(
    decoder: RecordDecoder, snapshot: StreamSnapshot, span: TimeRange, column: str, limit: Limit, *, is_latest: bool
) -> Misfit | None:
    scan = msgspec.structs.replace(snapshot.scan_plan, counts=PlanCounts())
    misfit = _find_loss(decoder, scan, span, column, limit)
    if misfit is not None and is_latest:
        return _find_loss(decoder, select_latest(scan, (), snapshot.prefix).plan, span, column, limit)
    return misfit


def _find_loss(decoder: RecordDecoder, scan: ScanPlan, span: TimeRange, column: str, limit: Limit) -> Misfit | None:
    assert scan.schema is not None, "The column is an attribute."
    field = scan.schema.field(column)
    if field.kind is AttributeType.DOUBLE:
        return find_rounded_value(decoder, scan, span, column, field)
    if field.is_logical or field.binding is not None:  # The writer's schema has settled the unit.
        return None
    decoder.fidelities[field.path].number_unit = field.unit or TimeUnit.ms
    return _find_cut_time(decoder, scan, span, {column: field}, limit)


def _find_cut_time(
    decoder: RecordDecoder, scan: ScanPlan, span: TimeRange, fields: Mapping[str, Field], limit: Limit
) -> Misfit | None:
    """Check the live records, and then the runs from the newest until they are older than `limit` requires."""
    sources = scan.sources_in(span)
    live = [source for source in sources if not isinstance(source, StoredRun)]
    runs = [source for source in sources if isinstance(source, StoredRun)]
    misfit, event_count, size_bytes = _check_times(
        decoder, msgspec.structs.replace(scan, sources=live), span, fields, limit
    )
    if misfit is not None:
        return misfit

    oldest_ms = min((source.span.first_ms for source in live), default=TIMESTAMP_MS_MAX)
    for run in sorted(runs, key=lambda run: run.span.end_ms, reverse=True):
        if not limit.is_reached(event_count, size_bytes):
            oldest_ms = min(oldest_ms, run.span.first_ms)
        elif run.span.end_ms <= oldest_ms or limit.is_reached(event_count / EXCESS_MAX, size_bytes):
            break
        check = _check_run(
            decoder, msgspec.structs.replace(scan, sources=[run]), intersect(span, run.span), fields, limit
        )
        if check.misfit is not None:
            return check.misfit
        event_count += check.event_count
        size_bytes += check.size_bytes
    return None


def _check_run(
    decoder: RecordDecoder, scan: ScanPlan, span: TimeRange, fields: Mapping[str, Field], limit: Limit
) -> _TimeCheck:
    """Check the only source of a plan, which is immutable, and remember if it has no cut time."""
    if scan.cache is None:
        return _check_times(decoder, scan, span, fields, limit)
    (run,) = scan.sources
    key = (LOST_DIGITS, weakref.ref(run), span, limit, decoder.describe_settings(), *fields.values())
    known: list[_TimeCheck | None] = scan.cache.get_many([key])
    if known[0] is not None:
        return known[0]
    check = _check_times(decoder, scan, span, fields, limit)
    if check.misfit is None:
        scan.cache.put(key, check, 0)
    return check


def _check_times(
    decoder: RecordDecoder, scan: ScanPlan, span: TimeRange, fields: Mapping[str, Field], limit: Limit
) -> _TimeCheck:
    edge = EdgeScan(decoder, scan, span, limit)
    cut = None
    for reading in edge.read(fields):
        cut = next((misfit for misfit in reading.misfits if misfit.cause == CUT), None)
        if cut is not None:
            break
    return _TimeCheck(cut, edge.count, edge.size_bytes)


def _choose_exact_field(field: Field, value: str) -> Field:
    # A finer timestamp would also read the field's numbers in that finer unit.
    has_numbers = field.unit in {TimeUnit.s, TimeUnit.ms} or re.match(NUMBER, value) is not None
    if has_numbers:
        return to_text(field)
    return replace(field, unit=TimeUnit.ns if _NANOSECONDS.search(value) else TimeUnit.us)


def _make_warning(topic: Topic, key: str, field: Field, misfit: Misfit) -> TopicWarning:
    value = f"{misfit.value!s:.80}"
    is_time = field.kind is AttributeType.TIMESTAMP
    loss = f"cuts the time {value}" if is_time else f"rounds the integer {value}"
    exact = _choose_exact_field(field, value)
    query = "a query that casts it" if exact.kind.is_text else "the same query"
    command = fix_command(topic.name, topic.schema, key, exact)
    consent = fix_command(topic.name, topic.schema, key, field)
    place = f"at offset {misfit.record.record.offset} of partition {misfit.record.partition}"
    subject = f"The attribute {key!r} of topic {topic.name!r}"
    sentences = [f"{subject} was guessed as a {field.column_type}, which {loss} {place}."]
    if command is not None:
        sentences.append(f"To keep all digits, run `{command}`, and replace each view that reads it with {query}.")
    if consent is not None:
        sentences.append(f"To accept the loss, run: {consent}")
    return make_warning(
        WarningCode.LOST_DIGITS,
        topic=topic.name,
        attribute=misfit.name,
        columns=[misfit.name],
        count=1,
        total=1,
        partition=misfit.record.partition,
        offset=misfit.record.record.offset,
        cause=LOST_DIGITS,
        command=command,
        message=" ".join(sentences),
    )
