"""Plans a direct statement whose expressions the node computes (`pushdown/formulas/`).

The passes translate a copy of the statement, and DuckDB describes it. The plan takes its expressions and its result
schema from that copy, so the rules of a dialect exist only once. It takes WHERE and LIMIT from the statement as it was
written, because the literals there vary.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from store.errors import InvalidQueryError

from ..engine.executor import StatementExecutor
from ..engine.process import SqlConnection
from ..passes.draft import Draft, Purpose
from ..pushdown.formulas.program import compile_program
from ..pushdown.formulas.values import InexactError
from ..pushdown.plan_cache import DirectPlan
from ..pushdown.plans import SelectPlan
from ..pushdown.results import build_layout
from ..pushdown.rules import plan_whole_statement
from ..syntax.constant_times import StatementInputs
from ..syntax.errors import DuckDbError, SqlFault
from ..syntax.syntax_tree import Json
from .analysis import analyze
from .authorization import authorize
from .description import describe_draft
from .drafts import make_draft
from .request import StatementRequest
from .resolution import resolve_fields
from .session import configure_for_description
from .snapshots import open_for_description

if TYPE_CHECKING:
    import pyarrow as pa


async def plan_formulas(request: StatementRequest, text: str, plan: DirectPlan) -> DirectPlan | None:
    """Add the program to a plan, or else the reason why it has none. Return None for an invalid statement."""
    # The description puts empty tables into DuckDB's session, in which the statement itself must not run.
    with closing(StatementExecutor(request.context.engine, request.context.turns)) as executor:
        try:
            return await _describe_copy(request._replace(executor=executor), text, plan)
        except InexactError as error:
            return replace(plan, obstacle=str(error))
        except InvalidQueryError:
            return None  # DuckDB reports it when it runs the statement.


async def _describe_copy(request: StatementRequest, text: str, plan: DirectPlan) -> DirectPlan | None:
    analyzed = await analyze(request, text)
    has_schema_changed = not all(map(plan.has_schema, analyzed.schemas.values()))
    if has_schema_changed:
        return None
    authorized = authorize(request, analyzed)
    sources = await open_for_description(request, authorized)
    resolved = await resolve_fields(request, authorized, sources)
    session = await configure_for_description(request, resolved, sources)
    draft = make_draft(request, resolved, session, Purpose.DESCRIBE)
    described = await describe_draft(request, resolved, draft, has_values=True)
    assert described.schema is not None
    return await request.executor.run(partial(_add_program, plan, draft, described.schema))


def _add_program(plan: DirectPlan, draft: Draft, described: pa.Schema, connection: SqlConnection) -> DirectPlan:
    """Raises: InexactError."""
    if draft.warnings:
        raise InexactError("the statement gets a warning")
    translated = plan_whole_statement(draft.binding)
    written = plan.select
    if translated is None or translated.output is None or not _has_same_form(translated, written):
        raise InexactError("the dialect needs functions that the node does not compute")
    select = replace(written, operation=translated.operation, output=translated.output)
    layout = build_layout(select)
    evaluate = _make_evaluator(draft, connection)
    session = StatementInputs(None, zone=draft.inputs.zone, disputed_years=draft.inputs.disputed_years)
    program = compile_program(translated.output, layout, evaluate, session)
    types = [*layout.types, *program.types]
    schema = _adopt_types(described, [types[position] for position in layout.output_positions])
    guessed = tuple(next(iter(draft.guessed.values()), ()))
    return replace(plan, select=select, layout=layout, program=program, schema=schema, guessed=guessed)


def _has_same_form(translated: SelectPlan, written: SelectPlan) -> bool:
    has_same_limit = (translated.limit is None) == (written.limit is None)
    has_same_offset = (translated.offset is None) == (written.offset is None)
    has_same_operation = type(translated.operation) is type(written.operation)
    return has_same_limit and has_same_offset and has_same_operation and translated.scope.clock == written.scope.clock


def _make_evaluator(draft: Draft, connection: SqlConnection) -> Callable[[Json, str], str]:
    def evaluate(expression: Json, source: str) -> str:
        try:
            return str(connection.compute(f"SELECT {draft.parser.format_expression(connection, expression)} {source}"))
        except DuckDbError as error:
            if error.fault is not SqlFault.STATEMENT:
                raise
            raise InexactError("DuckDB gives no type for part of an expression") from error

    return evaluate


def _adopt_types(described: pa.Schema, types: list[pa.DataType]) -> pa.Schema:
    """Return DuckDB's names and labels with the node's types, which may differ only in the name of a time zone."""
    import pyarrow as pa

    def normalize(kind: pa.DataType) -> pa.DataType:
        return pa.timestamp(kind.unit, "UTC") if pa.types.is_timestamp(kind) and kind.tz else kind

    if [*map(normalize, described.types)] != types:
        raise InexactError("the node would give a column another type than DuckDB")
    return pa.schema([field.with_type(kind) for field, kind in zip(described, types, strict=True)])
