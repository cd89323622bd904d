"""Stops a materialized view before it writes rows from which a type has dropped numbers or digits.

A guessed `long` is widened, and the view continues. In other cases, the view waits for the user's declaration. It also
stops once a guessed attribute is not the field that the query's spelling would name.
"""

from collections.abc import Container, Sequence

from sharding.api.turns import VIEWS
from store.errors import InvalidQueryError
from store.inspection.topic_warnings import TopicWarning
from store.model.events import ALL_TIME, TimeRange

from ...checks.guess_losses import LOST_DIGITS
from ...checks.widening import is_narrow, list_guessed_columns, widen_attribute
from ...sql.binding.bindings import HiddenName
from ..definition.declarations import analyze_fields
from ..definition.definitions import restore_dialect
from ..errors import BlockedError, WidenedError
from ..lookbacks import find_input_span
from .step_context import REPAIR, StepContext


async def check_guesses(context: StepContext, warnings: Sequence[TopicWarning], span: TimeRange) -> None:
    """Check the records that a step's query has read. Raises: BlockedError."""
    # All attributes widen before the view replaces itself, so that it does so only once.
    widened = [warning for warning in warnings if await widen_attribute(context.node, warning)]
    if widened:
        first = widened[0]
        raise WidenedError(f"The attribute {first.attribute!r} of topic {first.topic!r} has become a double. {REPAIR}")
    for warning in warnings:
        if is_narrow(warning) or warning.cause == LOST_DIGITS:
            raise BlockedError(warning.message)
    topics = filter(None, map(context.node.topics.find, context.definition.topics))
    guessed = {(topic.name, column) for topic in topics for column in list_guessed_columns(topic)}
    if not guessed:
        return
    with context.sql.admission.open(VIEWS):
        await _check_spellings(context, span, guessed)


async def _check_spellings(context: StepContext, span: TimeRange, guessed: Container[tuple[str, str]]) -> None:
    """Block once the records have `p`, if the query names `p` and CREATE has found only `P`."""
    definition = context.definition
    if context.respelled_names is None:
        context.respelled_names = await _list_respelled(context)
    names = [(topic, name) for topic, name in context.respelled_names if (topic, name.attribute) in guessed]
    if not names:
        return
    needed = find_input_span(definition.query, span)
    spans = {topic: needed if topic == definition.source else ALL_TIME for topic, _ in names}
    try:
        await context.sql.check_spellings(names, spans)
    except InvalidQueryError as error:
        raise BlockedError(f"Replace the query with CREATE OR REPLACE MATERIALIZED VIEW. {error}") from error


async def _list_respelled(context: StepContext) -> list[tuple[str, HiddenName]]:
    definition = context.definition
    dialect = restore_dialect(definition)
    analyzed = await analyze_fields(context.node, context.sql, definition.text, context.owner, dialect)
    return [(analyzed.statement.tables[name.table], name) for name in analyzed.binding.hidden if name.attribute]
