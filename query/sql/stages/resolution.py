"""Resolves the names that only the records can explain: undeclared fields, and the attributes of views."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from functools import partial

from sharding.api.streams import StreamSnapshot
from store.inspection.topic_warnings import TopicWarning
from store.model.events import TimeRange
from store.model.schema import Schema

from ..analysis.used_columns import add_used_columns
from ..binding.binder import bind_names
from ..binding.bindings import Binding, HiddenName
from ..binding.statement import Statement
from ..binding.tables import has_same_declarations
from ..engine.process import SqlConnection
from ..pushdown.table_filters import TableFilters
from ..sources.fields.resolver import FieldResolver
from ..sources.latest_tables import select_tables
from ..sources.match_recognize_table import PlannedMatch
from ..sources.view_attributes import add_view_attributes
from .authorization import AuthorizedStatement
from .request import StatementRequest
from .snapshots import OpenSources


@dataclass(frozen=True, slots=True, kw_only=True)
class ResolvedStatement:
    """A statement in which every name has its final meaning. The mappings are keyed by the table names in its tree."""

    statement: Statement
    binding: Binding
    filters: TableFilters
    schemas: Mapping[str, Schema | None]
    """The schemas of the topics with their undeclared fields, and those of the views whose attributes are used."""
    others: Mapping[str, Sequence[str]]
    """The columns of the other views and of the MATCH_RECOGNIZE clauses."""
    matches: Mapping[str, PlannedMatch]
    macros: frozenset[str]
    fields: FieldResolver | None
    """None if the statement names nothing that its topics do not declare."""
    warnings: Sequence[TopicWarning]

    def explain_errors(self) -> AbstractContextManager[None]:
        """Add what is known about the undeclared fields to the errors of a block."""
        return nullcontext() if self.fields is None else self.fields.explain_errors()


async def resolve_fields(
    request: StatementRequest, authorized: AuthorizedStatement, sources: OpenSources, *, is_exhaustive: bool = False
) -> ResolvedStatement:
    """`is_exhaustive` checks the types of undeclared fields against all records, instead of a sample."""
    analyzed = authorized.analyzed
    executor = request.executor
    statement = analyzed.statement

    fields = None
    if analyzed.binding.references:
        parameters = request.inputs.parameters
        fields = FieldResolver(request.node, statement, analyzed.binding, parameters, is_exhaustive=is_exhaustive)
        snapshots = {**sources.snapshots, **sources.current}
        select_latest = partial(select_tables, statement, sources.snapshots, authorized.filters)
        hidden_fields = request.context.hidden_fields
        statement = await fields.resolve(snapshots, sources.spans, select_latest, hidden_fields, executor)

    schemas = analyzed.schemas
    if sources.snapshots:
        schemas = {name: sources.schemas[topic] for name, topic in statement.tables.items() if topic in sources.spans}
    if fields is not None:
        schemas = {name: fields.extend_schema(name, schema) for name, schema in schemas.items()}

    warnings: Sequence[TopicWarning] = ()
    if analyzed.views:
        add_attributes = partial(add_view_attributes, statement, schemas, analyzed.others, analyzed.views)
        statement, schemas, warnings = await executor.run(lambda _: add_attributes())
    others = {name: columns for name, columns in analyzed.others.items() if name in statement.tables}

    def bind_again(_: SqlConnection) -> tuple[Statement, Binding, TableFilters]:
        binding = bind_names(statement.tree, schemas, others)
        return add_used_columns(statement, binding), binding, TableFilters(statement.tree, binding, request.inputs)

    may_have_new_columns = fields is not None or bool(analyzed.views)
    if may_have_new_columns or _has_newer_schema(schemas, analyzed.schemas):
        statement, binding, filters = await executor.run(bind_again)
    else:
        binding, filters = analyzed.binding, authorized.filters

    return ResolvedStatement(
        statement=statement,
        binding=binding,
        filters=filters,
        schemas=schemas,
        others=others,
        matches=authorized.matches,
        macros=analyzed.macros,
        fields=fields,
        warnings=warnings,
    )


def _has_newer_schema(schemas: Mapping[str, Schema | None], analyzed: Mapping[str, Schema | None]) -> bool:
    return not all(has_same_declarations(analyzed[name], schema) for name, schema in schemas.items())


async def check_hidden_fields(
    request: StatementRequest, resolved: ResolvedStatement, sources: OpenSources
) -> ResolvedStatement:
    """Add a warning for each undeclared field that an alias, a joined column or an attribute hides."""
    statement = resolved.statement
    names: list[tuple[str, HiddenName]] = []
    for name in resolved.binding.hidden:
        topic = statement.tables[name.table]
        if topic in sources.snapshots:
            names.append((topic, name))
    if not names:
        return resolved
    warnings = await report_hidden_fields(request, names, sources.snapshots, sources.spans)
    return replace(resolved, warnings=[*resolved.warnings, *warnings])


async def report_hidden_fields(
    request: StatementRequest,
    names: Sequence[tuple[str, HiddenName]],
    snapshots: Mapping[str, StreamSnapshot],
    spans: Mapping[str, TimeRange],
) -> list[TopicWarning]:
    """Search the topics for fields with these names. Raises: InvalidQueryError."""
    now_us = request.inputs.now_us or 0
    return await request.context.hidden_fields.check(names, snapshots, spans, now_us, request.executor)
