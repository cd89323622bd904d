"""Stops a materialized view before it writes rows in which a `long` attribute has dropped a fraction.

A guessed attribute is widened, and the view continues. One that the user has declared blocks it.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from raft.threads import run_slow_work
from sharding.api.consistency import Finality
from sharding.api.materialized import ViewDefinition
from sharding.api.node import NodeApi
from sharding.api.streams import StreamSnapshot
from sharding.api.topics import Topic
from store.inspection.fix_commands import declare, topics_command
from store.inspection.topic_warnings import TopicWarning
from store.model.events import ALL_TIME, TimeRange
from store.model.fields import Field
from store.model.queries import EventsQuery
from store.query.arrow_results import EventsStream
from store.query.latest_records import select_latest
from store.runs.predicate_pushdown import EVENT_KEY_COLUMNS

from ...checks.widening import find_fraction, list_guessed_columns, read_as_doubles, widen_attribute
from ...decoding.decoder import PAYLOAD, RecordDecoder
from ...snapshots import take_snapshots
from ..errors import BlockedError, WidenedError
from ..lookbacks import find_input_span
from .step_context import REPAIR


async def check_fractions(
    node: NodeApi, definition: ViewDefinition, warnings: Sequence[TopicWarning], span: TimeRange
) -> None:
    """Search the records behind a step's warnings, whose examples may show only other faults. Raises: BlockedError."""
    for warning in warnings:
        topic = node.topics.find(warning.topic)
        if topic is None or topic.is_materialized or warning.problem not in {"mistyped", "unchecked"}:
            continue
        fields = read_as_doubles(topic, warning.columns)
        if not fields:
            continue
        own = find_input_span(definition.query, span) if topic.name == definition.source else None
        (snapshot,) = (await take_snapshots(node, {topic.name: own or ALL_TIME}, Finality.NO_ATTRIBUTES)).values()
        try:
            decoder = RecordDecoder(topic, node.streams.writer_schemas)
            column = await run_slow_work(_find_fraction, decoder, snapshot, own, fields)
        finally:
            snapshot.release()
        if column is None:
            continue
        if await widen_attribute(node, topic, column):
            raise WidenedError(f"The attribute {column!r} of topic {topic.name!r} has become a double. {REPAIR}")
        raise BlockedError(_describe_fraction(topic, column, fields[column]))


def _describe_fraction(topic: Topic, column: str, double: Field) -> str:
    assert topic.schema is not None, "The column is an attribute."
    key = topic.schema.key_of(column)
    options = ["--attribute", f"{key}={declare(key, replace(double, binding=None), topic.schema)}"]
    cost = ""
    if column in list_guessed_columns(topic):
        loss = "remove its index" if column in topic.schema.indexes else "round its integers beyond 2^53"
        cost = f" It was not widened automatically, because that would {loss}."
    return (
        f"The attribute {key!r} of topic {topic.name!r} is a long, so a value with a fraction would be lost.{cost}"
        " Make it a double, and then run CREATE OR REPLACE MATERIALIZED VIEW with the same query. First run:"
        f" {topics_command('alter', topic.name, options)}"
    )


def _find_fraction(
    decoder: RecordDecoder, snapshot: StreamSnapshot, span: TimeRange | None, fields: Mapping[str, Field]
) -> str | None:
    """Return a field that has a fraction in a time range, or without one in the newest record of some key."""
    prefix, entry = None if span else snapshot.prefix, ("whole numbers", *fields.values())
    if prefix and prefix.cache.get(entry) == [*prefix.end_offsets]:
        return None
    scan = snapshot.scan_plan if span else select_latest(snapshot.scan_plan, (), snapshot.prefix).plan
    query = EventsQuery(span=span or ALL_TIME, columns=[*EVENT_KEY_COLUMNS, "_key", *PAYLOAD])
    column = find_fraction(decoder, EventsStream(scan, query), fields)
    if column is not None:
        return column
    if prefix:
        prefix.cache.replace(entry, [*prefix.end_offsets], 40 * len(prefix.end_offsets))
    return None
