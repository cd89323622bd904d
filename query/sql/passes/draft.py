"""A statement on its way through the passes (`pipeline.py`), with all that they may need to know."""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Flag, auto
from typing import TYPE_CHECKING, Final

from store.inspection.topic_warnings import TopicWarning, make_warning
from store.inspection.warning_codes import WarningCode
from store.model.schema import Schema
from store.query.planner import ScanPlan

from ...decoding.fidelity import Fidelity
from ..binding.binder import bind_names
from ..binding.bindings import Binding, Column
from ..binding.bound_plan import build_probe, create_empty_table, fetch_plan, mark_expressions, read_marked_type_trees
from ..binding.parameter_types import ParameterType
from ..binding.postgres.dialect import PostgresDialect
from ..binding.result_schema import Label, table_schema, view_schema
from ..binding.statement import Statement
from ..engine.parser import SqlParser
from ..engine.process import SqlConnection
from ..pushdown.rewriting import Pushdown
from ..sources.fields.resolver import FieldResolver
from ..sources.match_recognize_table import PlannedMatch
from ..syntax.constant_times import StatementInputs
from ..syntax.quoting import quote_name
from ..syntax.syntax_tree import Json, get_text

if TYPE_CHECKING:
    import pyarrow as pa


class Purpose(Flag):
    DESCRIBE = auto()
    DEFINE = auto()
    """The result is stored as the template of a materialized view, which nodes of the last release run too."""
    RUN = auto()
    STEP = auto()
    """A stored materialized view runs it, and an error would block that."""


@dataclass(slots=True, kw_only=True)
class Draft:
    """The passes' working copy of a statement. Its mappings are keyed by table name, and its methods block.

    A stage creates it with all that the passes read, and keeps it to itself. The passes change only the fields that are
    not `Final`.
    """

    purpose: Final[Purpose]
    dialect: Final[PostgresDialect | None]
    connection: Final[SqlConnection]
    parser: Final[SqlParser]
    schemas: Final[Mapping[str, Schema | None]]
    """They include the undeclared fields."""
    others: Final[Mapping[str, Sequence[str]]]
    """The columns of the views and the pattern matches."""
    matches: Final[Mapping[str, PlannedMatch]]
    listings: Final[Mapping[str, Callable[[], pa.Table]]]
    fields: Final[FieldResolver | None]
    guessed: Final[Mapping[str, Sequence[str]]]
    """The attributes whose types CREATE MATERIALIZED VIEW has guessed."""
    text_numbers: Final[Mapping[str, Sequence[str]]]
    """The string attributes that were chosen for numbers."""
    orders_quoted_numbers: Final[bool]
    scans: Final[Mapping[str, ScanPlan]] = field(default_factory=dict[str, ScanPlan])
    """The topics' events, if the statement is run."""
    may_push_down: Final[bool] = False

    statement: Statement
    inputs: StatementInputs
    """While the types of parameters are inferred, the passes add samples for those that need a certain type."""
    current_binding: Binding | None
    """None after a change of the tree."""
    warnings: list[TopicWarning]
    parameter_hints: dict[str, ParameterType] | None = None
    """The types that the neighbours of parameters suggest, if the types of parameters are being inferred."""
    pushdown: Pushdown = field(default_factory=lambda: Pushdown([], []))
    labels: Sequence[Label] | None = None
    """The result columns that the binder knows, in the dialect `postgresql`."""
    needs_event_order: bool = False
    topic_binding: Binding = field(default_factory=Binding)
    """The last binding before push-down replaces topics, if the statement orders quoted numbers."""

    @property
    def is_postgresql(self) -> bool:
        return self.dialect is not None and self.dialect.is_postgresql

    @property
    def tree(self) -> Json:
        return self.statement.tree

    @property
    def binding(self) -> Binding:
        self.current_binding = self.current_binding or bind_names(self.tree, self.schemas, self.others)
        return self.current_binding

    def has_inferred_type(self, column: Column) -> bool:
        """Return whether a column is an undeclared field or a guessed attribute, whose type a record may widen."""
        if column.stored is None:
            return False
        if column.stored.stored in self.guessed.get(column.table, ()):
            return True
        return self.fields is not None and column.stored.name in self.fields.get_fields(column.table)

    def warn(
        self, code: WarningCode, table: str, column: str, cause: str, message: str, *, affects_result: bool = True
    ) -> None:
        """`table` and `column` are empty for a warning about the statement itself."""
        warning = make_warning(
            code,
            topic=self.statement.tables.get(table, ""),
            attribute=column or None,
            columns=[column] if column else [],
            cause=cause,
            message=message,
            affects_result=affects_result,
        )
        if warning not in self.warnings:
            self.warnings.append(warning)

    def list_tables(self) -> dict[str, pa.Schema]:
        tables = {name: self.matches[name].schema if name in self.matches else view_schema() for name in self.others}
        tables |= {name: build().schema for name, build in self.listings.items()}
        return tables | {name: table_schema(one) for name, one in self.schemas.items()}

    def find_types(
        self,
        expressions: Iterable[Json],
        casts: Mapping[int, str] | None = None,
        tables: Mapping[str, pa.Schema] | None = None,
    ) -> dict[int, str]:
        """Return DuckDB's types for operands, by their ids. It has none for literals, or if it rejects the statement.

        `casts` converts some operands for the operators that use them, and `tables` replaces the tables' types.
        """
        trees = self.find_type_trees(expressions, casts, tables)
        return {number: get_text(kind, "id") for number, kind in trees.items()}

    def find_type_trees(
        self,
        expressions: Iterable[Json],
        casts: Mapping[int, str] | None = None,
        tables: Mapping[str, pa.Schema] | None = None,
    ) -> dict[int, Json]:
        """Do as `find_types` does, but return each type with those of its elements and members."""
        operands = [one for one in expressions if one["class"] not in {"CONSTANT", "PARAMETER"}]
        if not (marks := mark_expressions(self.binding, operands)):
            return {}
        types = read_marked_type_trees(self.fetch_plan(marks, casts, tables))
        return {number: types[mark] for number, mark in marks.items() if mark in types}

    def fetch_plan(
        self,
        marks: Mapping[int, str],
        casts: Mapping[int, str] | None = None,
        tables: Mapping[str, pa.Schema] | None = None,
    ) -> Json:
        """Return DuckDB's plan with marks around some expressions. It is empty if DuckDB rejects the statement."""
        for name, schema in (tables := tables or self.list_tables()).items():
            create_empty_table(self.connection, name, schema.empty_table())
        probe = build_probe(self.tree, marks, casts or {}, self.inputs.parameters)
        plan = fetch_plan(self.connection, self.parser, probe)[0] or {}
        for name in tables:
            self.connection.run(f"DROP TABLE IF EXISTS {quote_name(name)}")
        return plan

    def find_quoted_numbers(
        self, expressions: Iterable[Json | Column], binding: Binding | None = None
    ) -> dict[Fidelity, str]:
        """Return the undeclared text fields of numbers whose values these expressions may have, with names."""
        if self.fields is None:
            return {}
        return self.fields.trace_quoted_numbers(expressions, binding or self.binding)
