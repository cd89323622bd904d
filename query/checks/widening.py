"""Makes a guessed `long` attribute a `double` once the records need that (docs/decisions/0136 and 0181).

A fraction in a `long` causes the warning `narrow_type`. The first query or step that gets it changes the type and
starts again, so no result has a null in place of the fraction.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

import anyio
import msgspec

from raft.threads import run_slow_work
from sharding.api.consistency import Finality
from sharding.api.node import NodeApi
from sharding.api.streams import ResultMetadata
from sharding.api.topics import Topic
from sharding.errors import ChangedMeanwhileError, ShardingError
from sharding.services.stream_access import open_stream
from sharding.topics.configs import BINDINGS, GUESSED, SCHEMA_NAMES, schema_configs
from sharding.topics.guessed_attributes import list_guessed, mark_widened
from store.errors import StoreError
from store.inspection.proposal import EXACT_INTEGER_MAX
from store.inspection.topic_warnings import TopicWarning
from store.inspection.warning_codes import WarningCode
from store.model.events import ALL_TIME, TimeRange
from store.model.fields import AttributeType, Field
from store.model.queries import AnyOf, Condition, EventsQuery, Filter
from store.model.schema import Schema, alter_schema
from store.query.arrow_results import EventsStream
from store.query.planner import ScanPlan
from store.runs.predicate_pushdown import EVENT_KEY_COLUMNS

from ..decoding.decoder import PAYLOAD, Misfit, RecordDecoder
from ..decoding.fidelity import Fidelity, Loss, to_text
from ..decoding.field_uses import Use

if TYPE_CHECKING:
    import pyarrow as pa

CACHED_SCHEMAS: Final = 1_024
ATTEMPTS_MAX: Final = 10
COMMIT_S_MAX: Final = 5.0
"""How long a statement waits for the catalog, which may have no quorum, before it keeps its warning."""


class _Result(Protocol):
    @property
    def meta(self) -> ResultMetadata: ...


ResultT = TypeVar("ResultT", bound=_Result)


async def run_with_widening(
    node: NodeApi,
    begin: Callable[[], Awaitable[ResultT]],
    discard: Callable[[ResultT], Awaitable[None]] | None = None,
) -> ResultT:
    """Start a query, and start it once more if its warnings have made a guessed attribute wider."""
    result = await begin()
    if not result.meta.warnings:
        return result
    is_final = False
    try:
        is_final = not await try_widen(node, result.meta.warnings)
    finally:
        if not is_final and discard is not None:
            await discard(result)
    return result if is_final else await begin()


async def try_widen(node: NodeApi, warnings: Iterable[TopicWarning]) -> bool:
    """Act on the warnings of a client's query, and return whether it must start again."""
    is_widened = False
    for warning in warnings:
        # The warning stays if the type cannot be changed now.
        with suppress(ShardingError, StoreError, OSError):
            is_widened |= await widen_attribute(node, warning)
    return is_widened


async def widen_attribute(node: NodeApi, warning: TopicWarning, attempts: int = ATTEMPTS_MAX) -> bool:
    """Widen the attribute of a warning, unless the user has declared it, or an integer would be rounded.

    Return whether its type has changed since the query that has this warning began.
    """
    topic = node.topics.find(warning.topic) if is_narrow(warning) else None
    column = warning.attribute
    if topic is None or topic.schema is None or column is None:
        return False
    schema = topic.schema
    if column in list_guessed_columns(topic, AttributeType.DOUBLE):
        return True  # A step or another statement has widened it after the query took its snapshot.
    if column not in list_guessed_columns(topic, AttributeType.LONG) or topic.is_standby:
        return False
    if await _has_rounded_integer(node, topic, warning):
        return False

    key = schema.key_of(column)
    declaration = replace(schema.declaration(column), kind=AttributeType.DOUBLE)
    changes = schema_configs(alter_schema(schema, {key: declaration.text})) | mark_widened(topic.configs, [key])
    expected = {name: topic.configs.get(name) for name in (*SCHEMA_NAMES, BINDINGS, GUESSED)}
    try:
        with anyio.fail_after(COMMIT_S_MAX):
            await node.topic_admin.set_topic_configs(topic.name, changes, expected=expected, declared_keys=())
    except ChangedMeanwhileError:
        # The concurrent change may have widened another attribute.
        await node.materialized.catch_up()
        return attempts > 1 and await widen_attribute(node, warning, attempts - 1)
    return True


def is_narrow(warning: TopicWarning) -> bool:
    return warning.code == WarningCode.NARROW_TYPE.text


def explain_obstacle(node: NodeApi, warning: TopicWarning) -> TopicWarning:
    """Return a warning that also says why its guessed attribute has not widened, in case that it does not."""
    topic = node.topics.find(warning.topic) if is_narrow(warning) else None
    if topic is None or warning.attribute not in list_guessed_columns(topic, AttributeType.LONG):
        return warning
    if topic.is_standby:
        obstacle = "A standby cannot widen an attribute, so run this query or the command below on the primary."
    else:
        obstacle = "It does not widen by itself if a double would round one of its integers beyond 2^53."
    # The snapshot of a view's current rows repeats the warnings of the queries that computed them.
    if obstacle in warning.message:
        return warning
    # The command must end the message.
    summary, _, rest = warning.message.partition(". ")
    return msgspec.structs.replace(warning, message=f"{summary}. {obstacle} {rest}")


def list_guessed_columns(topic: Topic, *kinds: AttributeType) -> Sequence[str]:
    """Return the columns of a topic's guessed attributes, or of those that have one of these types."""
    if GUESSED not in topic.configs or topic.schema is None:
        return ()
    return _select_guessed(topic.configs["schema"], topic.configs[GUESSED], kinds)


@lru_cache(CACHED_SCHEMAS)
def _select_guessed(schema_text: str, guessed_text: str, kinds: tuple[AttributeType, ...]) -> Sequence[str]:
    """Cache the selection, because every query needs it, and a file can have hundreds of columns."""
    schema = Schema.parse(schema_text)
    keys = list_guessed({GUESSED: guessed_text})
    columns = [column for column in schema.attributes if schema.key_of(column) in keys]
    return tuple(column for column in columns if not kinds or schema.attributes[column] in kinds)


def find_rounded_value(
    decoder: RecordDecoder, scan: ScanPlan, span: TimeRange, column: str, double: Field
) -> Misfit | None:
    """Return an integer of a numeric attribute that a double cannot hold. It decodes only the large values. Blocks."""
    return _find_rounded(decoder, _read_records(scan, span, _select_large(column)), column, double)


async def _has_rounded_integer(node: NodeApi, topic: Topic, warning: TopicWarning) -> bool:
    column = warning.attribute
    assert topic.schema is not None, "The warning is about an attribute."
    assert column is not None, "The warning is about an attribute."
    field = replace(topic.schema.field(column), kind=AttributeType.DOUBLE)
    decoder = RecordDecoder(topic, node.streams.writer_schemas)
    # The warning's own number is null in the column, and may be an integer beyond the range of a long.
    is_example = [Condition("_partition", "=", warning.partition), Condition("_offset", "=", warning.offset)]
    stream = await open_stream(node, topic.name)
    snapshot = await stream.take_snapshot(ALL_TIME, finality=Finality.NO_ATTRIBUTES)
    try:
        for conditions in (is_example, _select_large(column)):
            batches = _read_records(snapshot.scan_plan, ALL_TIME, conditions)
            if await run_slow_work(_find_rounded, decoder, batches, column, field) is not None:
                return True
        return False
    finally:
        snapshot.release()


def _select_large(column: str) -> list[Filter]:
    return [AnyOf([[Condition(column, ">=", EXACT_INTEGER_MAX)], [Condition(column, "<=", -EXACT_INTEGER_MAX)]])]


def _read_records(scan: ScanPlan, span: TimeRange, conditions: Sequence[Filter]) -> Iterator["pa.RecordBatch"]:
    yield from EventsStream(scan, EventsQuery(span=span, columns=[*EVENT_KEY_COLUMNS, *PAYLOAD], conditions=conditions))


def _find_rounded(
    decoder: RecordDecoder, batches: Iterable["pa.RecordBatch"], name: str, field: Field
) -> Misfit | None:
    fidelity = Fidelity(use=Use.ARITHMETIC)  # With this use, only a whole number can be a loss.
    for batch in batches:
        columns = decoder.decode(batch, {"number": field, "text": to_text(field)}).columns
        loss = fidelity.restore(field, columns["number"], [columns["text"]])
        if isinstance(loss, Loss):
            record = next(decoder.iter_records(batch, [loss.row]))
            return Misfit(name, record, fidelity.rounded, to_text(field), loss.cause)
    return None
