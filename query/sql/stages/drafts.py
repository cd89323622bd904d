"""Hands a statement to the passes, for the three stages that run them: execution, description and definition."""

from ...checks.widening import list_guessed_columns
from ..passes.draft import Draft, Purpose
from .request import StatementRequest
from .resolution import ResolvedStatement
from .session import ConfiguredSession, group_text_numbers


def make_draft(
    request: StatementRequest, resolved: ResolvedStatement, session: ConfiguredSession, purpose: Purpose
) -> Draft:
    """Return the passes' working copy of a statement that reads no event."""
    topics = {table: request.node.topics.find(name) for table, name in resolved.statement.tables.items()}
    return Draft(
        purpose=purpose,
        inputs=request.inputs,
        dialect=request.dialect,
        connection=request.executor.connection,
        parser=request.context.parser,
        schemas=resolved.schemas,
        others=resolved.others,
        matches=resolved.matches,
        fields=resolved.fields,
        guessed={table: list_guessed_columns(topic) for table, topic in topics.items() if topic is not None},
        text_numbers=group_text_numbers(request, resolved),
        listings=session.listings,
        orders_quoted_numbers=session.orders_quoted_numbers,
        statement=resolved.statement,
        current_binding=resolved.binding,
        warnings=[*resolved.warnings],
    )
