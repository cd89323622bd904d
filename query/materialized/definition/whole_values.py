"""Keeps the results of whole values after a view's input has gone from `long` to `double` (docs/decisions/0136).

DuckDB's `//` does not truncate a double, and the text of the double 27 is `27.0`. DuckDB binds the query with the
former types and with the present ones, which shows the operands that have changed, however they are computed. Each call
that would notice such a change is rewritten in plain SQL, or else reported. The functions block.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import dataclasses
import re
from collections.abc import Collection, Mapping, Sequence
from copy import deepcopy
from functools import partial
from typing import Final, NamedTuple

import pyarrow as pa
from msgspec.structs import replace

from sharding.api.materialized import ViewDefinition
from sharding.api.node import NodeApi
from sharding.api.topics import Topic
from sharding.api.widened_inputs import SOURCE, WidenedInputs, parse_note
from store.model.fields import AttributeType
from store.model.schema import Schema

from ...patterns.planner import plan_query
from ...sql.analysis.functions import Flow, Trait, get_row
from ...sql.analysis.types import is_cast_to_texts
from ...sql.binding.bindings import Column
from ...sql.binding.result_schema import table_schema
from ...sql.binding.tables import list_columns
from ...sql.passes.draft import Draft
from ...sql.syntax.constant_times import get_arguments
from ...sql.syntax.expressions import (
    get_call_orders,
    get_string,
    iter_expressions,
    make_call,
    make_case,
    make_cast,
    make_integer,
    move_receiver_to_arguments,
    wrap,
)
from ...sql.syntax.match_recognize_parser import MatchClause
from ...sql.syntax.syntax_tree import Json, fold_name, get_node, get_text, walk
from .pattern_rules import check_pattern, list_changed_texts
from .pins import list_pins, list_widened

_DIVISIONS: Final = frozenset(("//", "divide"))
_TEXT_TRAITS: Final = Trait.FORMATS | Trait.SERIALIZES | Trait.READS_SPELLING | Trait.ORDERS_FIRST
"""The last one covers `list_aggregate`, which may call `string_agg`."""
_INTEGERS: Final = frozenset(("BIGINT", "HUGEINT"))
"""The types that an integer may have if it is computed from a `long`."""
_FRACTION_FORMAT: Final = re.compile(r"%[^a-zA-Z%]*[aAeEfFgG]|\{[^{}]*(\.\d+|[aAeEfFgG%])\}")
"""A placeholder of `printf` or `format` that rejects an integer."""


class WidenedColumns(NamedTuple):
    """`names` is like `WidenedInputs.columns`. `views` has the topics that are materialized views."""

    names: Mapping[str, Collection[str]]
    views: Collection[str]


class Corrections(NamedTuple):
    """`uncorrected` has the names in the query whose whole values give other results than before."""

    is_rewritten: bool = False
    uncorrected: frozenset[str] = frozenset()


def find_widened_columns(node: NodeApi, before: ViewDefinition | None) -> WidenedColumns:
    """Return the columns that have widened under a definition or its earlier versions."""
    views = node.materialized.list_definitions()
    if before is None:
        return WidenedColumns({}, views)
    widened = {role: set(names) for role, names in parse_note(before.query.template).columns.items()}
    for name, pins in list_pins(before).items():
        topic = node.topics.find(name)
        if topic is not None:
            role = SOURCE if name == before.source else name
            widened.setdefault(role, set()).update(list_widened(topic, pins))
    return WidenedColumns({role: names for role, names in widened.items() if names}, views)


def describe_inputs(widened: WidenedColumns, corrections: Corrections) -> WidenedInputs:
    """Return what the template must record, which is nothing if the widening does not affect the view."""
    if corrections == Corrections():
        return WidenedInputs()
    columns = {role: tuple(sorted(names)) for role, names in widened.names.items()}
    return WidenedInputs(columns, tuple(sorted(corrections.uncorrected)))


def add_pattern_texts(
    corrections: Corrections, clause: MatchClause, source: Topic, widened: WidenedColumns
) -> Corrections:
    """Add the widened attributes of which MATCH_RECOGNIZE makes text. The clause is not rewritten, and has no `//`."""
    names = widened.names.get(SOURCE, ())
    if source.schema is None or not names:
        return corrections
    before = check_pattern(clause, source.name, _narrow_schema(source.schema, names))
    after = check_pattern(clause, source.name, source.schema)
    changed = {name for name in list_changed_texts(before, after) if fold_name(name) in names}
    return corrections._replace(uncorrected=corrections.uncorrected | changed)


def _narrow_schema(schema: Schema, names: Collection[str]) -> Schema:
    """Return a schema in which the doubles among some folded names are longs again."""
    attributes = dict(schema.attributes)
    for column in list_columns(schema):
        if column.kind is AttributeType.DOUBLE and fold_name(column.name) in names:
            attributes[column.stored] = AttributeType.LONG
    return dataclasses.replace(schema, attributes=attributes)


def keep_whole_values(draft: Draft, widened: WidenedColumns) -> Corrections:
    """Rewrite the calls of a view's query that would give whole values other results than before."""
    if not widened.names:
        return Corrections()
    calls = [node for node in walk(draft.tree) if _is_sensitive(node, is_postgresql=draft.is_postgresql)]
    for method in [call for call in calls if id(call) in draft.binding.receivers]:
        move_receiver_to_arguments(method)
        draft.current_binding = None
    corrections = _Rewriter(draft, _list_former_tables(draft, widened.names), widened.views).run(calls)
    draft.current_binding = None
    return corrections


def _list_former_tables(draft: Draft, widened: Mapping[str, Collection[str]]) -> dict[str, pa.Schema]:
    tables = draft.list_tables()
    for table, schema in draft.schemas.items():
        role = draft.statement.tables[table] if table in draft.statement.latest else SOURCE
        if schema is not None:
            tables[table] = table_schema(_narrow_schema(schema, widened.get(role, ())))
    for table, match in draft.matches.items():
        attributes = dict(match.query.attributes)
        for name, kind in match.query.attributes.items():
            if kind is AttributeType.DOUBLE and fold_name(name) in widened.get(SOURCE, ()):
                attributes[name] = AttributeType.LONG
        plan = plan_query(replace(match.query, attributes=attributes))
        tables[table] = dataclasses.replace(match, plan=plan).schema
    return tables


def _unify_times(tables: Mapping[str, pa.Schema]) -> dict[str, pa.Schema]:
    """Give all times one type. DuckDB cannot compare nanoseconds with `_ts`, and only a step converts them."""
    instant = pa.timestamp("us", "UTC")
    return {
        table: pa.schema([field.with_type(instant) if pa.types.is_timestamp(field.type) else field for field in schema])
        for table, schema in tables.items()
    }


class _Rewriter:
    """Compares the types in some calls, and rewrites the calls. It serves one query, whose binding it outdates."""

    def __init__(self, draft: Draft, former_tables: Mapping[str, pa.Schema], views: Collection[str]) -> None:
        self._draft = draft
        self._binding = draft.binding
        self._views = views
        self._former_tables = former_tables
        self._widened = {
            (table, fold_name(field.name))
            for table, schema in draft.list_tables().items()
            for field in schema
            if field.type != former_tables[table].field(field.name).type
        }
        self._former: dict[int, Json] = {}
        self._present: dict[int, Json] = {}

    def run(self, calls: Sequence[Json]) -> Corrections:
        """`calls` has each call before those inside it."""
        names = {id(call): self._list_widened_names(call) for call in calls}
        calls = [call for call in calls if names[id(call)]]
        probed = [part for call in calls for part in _list_probed(call)]
        self._former = self._draft.find_type_trees(probed, tables=_unify_times(self._former_tables))
        self._present = self._draft.find_type_trees(probed, tables=_unify_times(self._draft.list_tables()))
        if not self._former or not self._present:
            # Without types, any of these calls may be affected.
            return Corrections(uncorrected=frozenset(name for found in names.values() for name in found))

        affected = [call for call in calls if self._is_affected(call)]
        is_rewritten = False
        uncorrected = set[str]()
        for call in reversed(affected):  # The rewrite of an outer call copies the inner ones.
            if self._rewrite(call):
                is_rewritten = True
            else:
                uncorrected |= names[id(call)]
        return Corrections(is_rewritten, frozenset(uncorrected))

    def _list_widened_names(self, call: Json) -> set[str]:
        """Return the widened columns that a call may read. The parameter of a lambda may stand for any."""
        parts = iter_expressions(call, _is_advised_cast)
        references = [node for node in parts if node["class"] == "COLUMN_REF" or id(node) in self._binding.receivers]
        inputs = [column for reference in references for column in self._binding.list_inputs(reference)]
        names = {column.name for column in inputs if self._is_widened(column)}
        if not names and any(id(node) in self._binding.lambda_calls for node in walk(call)):
            return {name for _, name in self._widened}
        return names

    def _is_widened(self, column: Column) -> bool:
        return (column.table, fold_name(column.name)) in self._widened

    def _has_changed(self, expression: Json) -> bool:
        return self._former.get(id(expression)) != self._present.get(id(expression))

    def _get_former(self, expression: Json) -> str:
        return get_text(self._former.get(id(expression), {}), "id")

    def _is_affected(self, call: Json) -> bool:
        name = _get_name(call)
        if self._draft.is_postgresql and (name == "/" or (name == "//" and _is_generated(call))):
            return self._has_stopped_truncating(call)
        if not any(map(self._has_changed, _list_operands(call))):
            return False
        if name in _DIVISIONS:
            return self._get_former(call) in _INTEGERS
        if call["class"] == "CAST":
            return any(kind.get("id") in {"VARCHAR", "VARIANT"} for kind in walk(self._former.get(id(call))))
        return name == "hash" or self._get_former(call) == "VARCHAR"

    def _has_stopped_truncating(self, call: Json) -> bool:
        """Return whether a `/` of the dialect `postgresql` had integers until a column of another view widened.

        The `/` of a guessed attribute has always kept its fraction, and a declared type is the user's choice.
        """
        inputs = self._binding.list_inputs(call)
        topics = {self._draft.statement.tables[column.table] for column in inputs if self._is_widened(column)}
        if any(topic not in self._views for topic in topics) or any(map(self._draft.has_inferred_type, inputs)):
            return False
        operands = [_strip_generated_cast(operand) for operand in _list_operands(call)]
        return all(map(self._was_integer, operands)) and any(map(self._has_changed, operands))

    def _was_integer(self, operand: Json) -> bool:
        """Return whether PostgreSQL took an operand for an integer. There, a sum of longs is a numeric."""
        if operand["class"] == "CONSTANT":
            return get_node(operand, "literal").get("kind") == "INTEGER"
        return self._get_former(operand) in {"TINYINT", "SMALLINT", "INTEGER", "BIGINT"}

    def _rewrite(self, call: Json) -> bool:
        """Give an affected call its former results for whole values. Return False if that is not possible."""
        name = _get_name(call)
        if name in _DIVISIONS or name == "/":
            wrap(call, _truncate)
            return True
        changed = [operand for operand in _list_operands(call) if self._has_changed(operand)]
        if any(self._get_former(operand) not in _INTEGERS for operand in changed):
            return False

        traits = get_row(call).traits
        has_pattern = name in {"format", "printf"}
        if name in {"||", "concat"} or (Trait.FORMATS in traits and not has_pattern):
            if "distinct" in call and get_call_orders(call):
                return False  # Each sort key must stay one of the arguments.
            for operand in changed:
                wrap(operand, _make_text)
            return True
        if Trait.AGGREGATE in traits or (has_pattern and _may_need_fraction(call)):
            return False
        self._choose_by_value(call, changed)
        return True

    def _choose_by_value(self, call: Json, changed: Sequence[Json]) -> None:
        """Make a scalar call with integers if all its changed operands are whole, and otherwise as it is."""
        with_doubles = _copy(call)
        are_whole: Json = {
            "class": "CONJUNCTION",
            "type": "CONJUNCTION_AND",
            "children": [_is_whole_or_null(operand) for operand in changed],
        }
        for operand in changed:
            wrap(operand, partial(make_cast, type_name=self._get_former(operand)))
        wrap(call, lambda with_integers: make_case(are_whole, with_integers, with_doubles))


def _is_sensitive(node: Json, *, is_postgresql: bool) -> bool:
    """Return whether a call may treat a whole double otherwise than an integer."""
    name = _get_name(node)
    if name in _DIVISIONS or (name == "/" and is_postgresql):
        return True
    row = get_row(node)
    if is_postgresql and _is_generated(node):
        return Trait.SERIALIZES in row.traits  # The translation writes other text as PostgreSQL does, without `.0`.
    if node.get("class") == "CAST":
        return is_cast_to_texts(node) or _get_target(node) == "VARIANT"
    if name == "cast_to_type":
        return True
    # A function that only picks a value makes no text of it.
    return bool(row.traits & _TEXT_TRAITS) and row.flow in {Flow.NONE, Flow.CONTAINS}


def _is_advised_cast(node: Json) -> bool:
    """Return whether a node is a cast that the warning names, and that must end it. A generated one does not count."""
    return _get_target(node) in {"BIGINT", "DOUBLE"} and not _is_generated(node)


def _get_target(cast: Json) -> str:
    return get_text(get_node(cast, "type_expr"), "type_name").upper()


def _get_name(call: Json) -> str:
    return fold_name(get_text(call, "function_name"))


def _copy(expression: Json) -> Json:
    return deepcopy({field: value for field, value in expression.items() if field != "alias"})


def _list_operands(call: Json) -> list[Json]:
    return [get_node(call, "child")] if call["class"] == "CAST" else get_arguments(call)


def _list_probed(call: Json) -> list[Json]:
    """Return the expressions whose types are needed. A sort key must stay equal to the argument that it repeats."""
    operands = _list_operands(call)
    inner = [get_node(operand, "child") for operand in operands if _strip_generated_cast(operand) is not operand]
    keys = [get_node(order, "expression") for order in get_call_orders(call)]
    return [call, *operands, *inner, *keys]


def _is_generated(node: Json) -> bool:
    """Return whether a pass has made a node, which then has no place in the query's text."""
    return "query_location" not in node


def _strip_generated_cast(operand: Json) -> Json:
    is_to_double = _get_target(operand) == "DOUBLE"
    return get_node(operand, "child") if is_to_double and _is_generated(operand) else operand


def _may_need_fraction(call: Json) -> bool:
    pattern = get_string(get_arguments(call)[0])
    return pattern is None or _FRACTION_FORMAT.search(pattern) is not None


def _truncate(quotient: Json) -> Json:
    """Truncate a quotient, which is exact below 2^53. The sum turns -0.0 into 0.0."""
    return make_call("add", make_call("trunc", quotient), make_integer(0))


def _is_whole_or_null(number: Json) -> Json:
    as_long = make_cast(_copy(number), "BIGINT") | {"try_cast": True}
    return {"class": "COMPARISON", "type": "COMPARE_NOT_DISTINCT_FROM", "left": as_long, "right": _copy(number)}


def _make_text(number: Json) -> Json:
    whole = make_cast(make_cast(_copy(number), "BIGINT"), "VARCHAR")
    return make_case(_is_whole_or_null(number), whole, make_cast(number, "VARCHAR"))
