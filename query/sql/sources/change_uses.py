"""Checks whether a result depends on rows of `__latest` that differ from their source table. It blocks."""

import re
from collections.abc import Hashable, Mapping, Sequence
from typing import NamedTuple

from store.decoding.table_versions import AFTER
from store.inspection.column_changes import ChangeKind
from store.inspection.topic_warnings import TopicWarning
from store.model.events import TimeRange
from store.model.field_paths import FieldPath, RecordPart, Step
from store.model.fields import AttributeType, Field
from store.model.schema import Schema

from ..analysis.lineage import ColumnTracer
from ..binding.bindings import Binding, Column, Source
from ..pushdown.null_routes import Route, find_null_routes
from ..pushdown.null_rows import RowColumns, may_change_result
from ..pushdown.table_filters import TableFilters
from ..syntax.expressions import get_string
from ..syntax.syntax_tree import Json, get_nodes
from .change_inspector import EVENT_ROOTS, ChangeInspector, MissingColumn
from .change_warnings import describe_deletion_events, describe_missing, describe_placeholders


class ChangedTable(NamedTuple):
    """A table `__latest` of a statement. Its schema includes the undeclared fields."""

    inspector: ChangeInspector
    schema: Schema | None


class _Read(NamedTuple):
    """A field that the result depends on. `missing` is None if `coalesce` fills in the versions that lack it."""

    origin: Column
    field: Field
    missing: MissingColumn | None


def check_change_uses(
    binding: Binding, filters: TableFilters, tables: Mapping[str, ChangedTable]
) -> list[TopicWarning]:
    """Return the warnings for a statement that no pass has changed yet. `tables` is keyed by table name."""
    if not binding.queries:  # The statement is too large to bind, so it may depend on anything.
        return [warning for name, table in tables.items() for warning in _check_all(table, filters.get_span(name))]
    tracer = _ChangeTracer(binding, filters, tables)
    reads = tracer.trace_result()
    warnings = [warning for read in reads for warning in tracer.check_read(read)]
    for query in binding.queries:
        for source in query.sources:
            if source.relation.table in tables:
                warnings += tracer.check_deletions(source, reads)
    return [*{(warning.topic, warning.attribute, warning.cause): warning for warning in warnings}.values()]


def list_fields(schema: Schema | None, column: str) -> list[Field]:
    """Return the fields from which a column is decoded or computed."""
    if schema is None or column not in schema.attributes:
        return []
    return [*schema.computed[column].parts.values()] if column in schema.computed else [schema.field(column)]


def _check_all(table: ChangedTable, span: TimeRange) -> list[TopicWarning]:
    inspector, warnings = table.inspector, list[TopicWarning]()
    for column in table.schema.attributes if table.schema else ():
        for field in list_fields(table.schema, column):
            warnings += _check_field(inspector, column, field, inspector.find_missing(field, span), span)
    return warnings + _check_deletion_events(inspector, span)


def _check_field(
    inspector: ChangeInspector, column: str, field: Field, missing: MissingColumn | None, span: TimeRange
) -> list[TopicWarning]:
    warnings: list[TopicWarning] = []
    if missing is not None and missing.rows is not None:
        warnings.append(describe_missing(inspector, column, missing.change, missing.root, missing.rows))
    placeholders = inspector.find_placeholders(field, span)
    if placeholders is not None:
        warnings.append(describe_placeholders(inspector, column, placeholders))
    return warnings


def _check_deletion_events(inspector: ChangeInspector, span: TimeRange) -> list[TopicWarning]:
    rows = inspector.find_deletion_events(span)
    if rows is None:
        return []
    has_envelopes = any(version.outline is None for version in inspector.list_versions().values())
    return [describe_deletion_events(inspector, "payload.op" if has_envelopes else "op", rows)]


def _starts_with_member(field: Field, member: str) -> bool:
    """Return whether a field is a member of a change event, or a part of that."""
    steps = field.path.steps if field.path.part is RecordPart.VALUE else ()
    return any(steps[: len(root) + 1] == (*root, member) for root in EVENT_ROOTS)


def _flatten_coalesce(operands: Sequence[Json]) -> list[Json]:
    flat: list[Json] = []
    for operand in operands:
        is_nested = operand.get("type") == "OPERATOR_COALESCE"
        flat += _flatten_coalesce(get_nodes(operand, "children")) if is_nested else [operand]
    return flat


def _find_complete_operands(operands: Sequence[Sequence[MissingColumn]]) -> set[int]:
    """Return the positions in each run of operands that lack their columns, if no version lacks them all."""
    complete: set[int] = set()
    run: list[int] = []
    for position, missing in enumerate(operands):
        # Another value in the place of an absent column would hide the other operands, or their real nulls.
        if not missing or any(column.change.is_filled for column in missing):
            run = []
            continue
        # Once every row has been sent again, no version has the former name.
        is_in_no_version = all(column.change.kind is ChangeKind.UNKNOWN for column in missing)
        follows_complete_operand = position > 0 and not run
        is_former_name = is_in_no_version and follows_complete_operand
        run.append(position)
        lacking_versions = {version for at in run for column in operands[at] for version in column.versions}
        for at in run:
            lacking_versions &= {version for column in operands[at] for version in column.absent_versions}
        if is_former_name or not lacking_versions:
            complete.update(run)
            run = []
    return complete


class _ChangeTracer(ColumnTracer[_Read]):
    def __init__(self, binding: Binding, filters: TableFilters, tables: Mapping[str, ChangedTable]) -> None:
        super().__init__(binding)
        self._filters = filters
        self._tables = tables
        references = (*binding.columns.values(), *binding.receivers.values())
        self._named = {origin for column in references for origin in column.list_origins()}
        """The columns that the statement names, unlike those that only a star selects."""
        texts = filter(None, map(get_string, binding.expressions))
        self._words = {word for text in texts for word in (text, *re.findall(r"\w+", text))}
        """The members that the statement may extract from JSON."""
        # A filter on the key may leave only records that lack a column, whether it is named or a star selects it.
        selected = [column for query in binding.queries for column in query.columns]
        selected += [column for star in binding.stars for source in star.items for column in source.columns.values()]
        selected += [column for _, source in binding.whole_rows for column in source.columns.values()]
        for origin in self._named.union(*(column.list_origins() for column in selected)):
            if origin.table in tables and origin.stored is not None:
                tables[origin.table].inspector.find_columns(self._list_read_fields(origin))

    def inspect(self, origin: Column) -> list[_Read]:
        if origin.source is None or origin.table not in self._tables:
            return []
        inspector, span = self._tables[origin.table].inspector, self._get_span(origin.source)
        reads: list[_Read] = []
        for field in self._list_read_fields(origin):
            missing = inspector.find_missing(field, span)
            # An attribute outlasts its column, and a star then shows nulls where the source table has nothing.
            if missing is not None and origin not in self._named and inspector.is_obsolete(field):
                missing = None
            reads.append(_Read(origin, field, missing))
        return reads

    def coalesce(self, operands: Sequence[Json]) -> list[_Read]:
        """Forgive the columns that other operands fill in, in each row from which they are read."""
        operands = _flatten_coalesce(operands)
        traced = [self.trace_expressions(operand) for operand in operands]
        if all(read.missing is None for own in traced for read in own):
            return [read for own in traced for read in own]

        routes = [find_null_routes(self._binding, operand) for operand in operands]
        gaps: dict[Route, list[list[MissingColumn]]] = {}
        for position, own in enumerate(traced):
            for read in own:
                for route in routes[position].get(read.origin, ()):
                    by_operand = gaps.setdefault(route, [[] for _ in operands])
                    if read.missing is not None:
                        by_operand[position].append(read.missing)
        complete = {route: _find_complete_operands(by_operand) for route, by_operand in gaps.items()}

        reads: list[_Read] = []
        for position, own in enumerate(traced):
            for read in own:
                own_routes = routes[position].get(read.origin, ())
                is_forgiven = bool(own_routes) and all(position in complete[route] for route in own_routes)
                reads.append(read._replace(missing=None) if is_forgiven else read)
        return reads

    def identify(self, finding: _Read) -> Hashable:
        return finding.origin, finding.field, finding.missing is None

    def check_read(self, read: _Read) -> list[TopicWarning]:
        origin = read.origin
        assert origin.source is not None, "Only stored columns are read."
        assert origin.stored is not None, "Only stored columns are read."
        is_member = origin.stored.kind in {None, AttributeType.JSON}
        column = read.field.path.text if is_member else origin.stored.stored
        inspector = self._tables[origin.table].inspector
        return _check_field(inspector, column, read.field, read.missing, self._get_span(origin.source))

    def check_deletions(self, source: Source, reads: Sequence[_Read]) -> list[TopicWarning]:
        table = self._tables[source.relation.table]
        warnings = _check_deletion_events(table.inspector, self._get_span(source))
        if not warnings:
            return []
        null_columns: list[Column] = []
        for column in source.columns.values():
            fields = list_fields(table.schema, column.stored.stored) if column.stored else []
            if fields and all(_starts_with_member(field, AFTER) for field in fields):
                null_columns.append(column)
        named = (read for read in reads if read.origin.source is source and read.origin in self._named)
        markers = frozenset(read.origin for read in named if _starts_with_member(read.field, "op"))
        has_other_rows = warnings[0].count < table.inspector.row_count
        columns = RowColumns(frozenset(null_columns), markers, has_other_rows)
        return warnings if may_change_result(self._binding, source, columns) else []

    def _get_span(self, source: Source) -> TimeRange:
        return self._filters.get_bounds(source)[0]

    def _list_read_fields(self, origin: Column) -> list[Field]:
        """Return a column's own fields, and the members that the statement may extract from it."""
        assert origin.stored is not None, "Only stored columns are read."
        table = self._tables[origin.table]
        fields = list_fields(table.schema, origin.stored.stored)
        if origin not in self._named:
            return fields
        if origin.stored.stored == "_value":
            return self._list_members((), table.inspector)
        documents = [field for field in fields if field.kind is AttributeType.JSON]
        return fields + [
            member for field in documents for member in self._list_members(field.path.steps, table.inspector)
        ]

    def _list_members(self, document: tuple[Step, ...], inspector: ChangeInspector) -> list[Field]:
        paths = [(*root, "op") for root in EVENT_ROOTS]
        paths += [(*version.root, name) for version in inspector.list_versions().values() for name in version.columns]
        inside = [
            path for path in dict.fromkeys(paths) if len(path) > len(document) and path[: len(document)] == document
        ]
        return [Field(AttributeType.JSON, FieldPath(path)) for path in inside if path[-1] in self._words]
