"""Finds subscripts, `len` and `IN` on JSON columns, which DuckDB applies to the characters of their text. Pure.

An attribute keeps that result, because released programs may rely on it, and gets a warning. For an undeclared field,
it is an error. `_headers->>'name'` gets a warning too, because it is always null.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from store.errors import InvalidQueryError
from store.inspection.topic_warnings import TopicWarning
from store.model.schema import AttributeType, Schema

from .column_origins import ColumnTracer, list_all_expressions, list_lambda_parameters
from .constant_times import get_arguments
from .cte_scopes import fold_name
from .error_hints import HEADER_HINT
from .fields.scopes import get_path
from .header_members import iter_misread_tables, may_read_header_members
from .pushdown.scopes import list_columns
from .quoting import quote_name
from .syntax_tree import Json, get_nodes, get_text

_LIST_FUNCTIONS: Final = frozenset(("array_extract", "array_slice", "contains", "len", "length"))
"""Functions that accept text too. `x IN tags` parses as `contains(tags, x)`."""


def check_subscripts(
    tree: Json, schemas: Mapping[str, Schema | None], topics: Mapping[str, tuple[str, Schema | None]]
) -> list[TopicWarning]:
    """Return a warning for each `json` attribute that a statement uses as a list or an object, and for `_headers`.

    `schemas` has each table's columns with its undeclared fields, and `topics` its topic with the declared schema.
    Raises: InvalidQueryError.
    """
    has_json = any(one and AttributeType.JSON in one.attributes.values() for one in schemas.values())
    has_members = may_read_header_members(tree)
    if not has_json and not has_members:
        return []
    tables = {name: {fold_name(one.name): one for one in list_columns(schema)} for name, schema in schemas.items()}
    warnings: dict[tuple[str, str], TopicWarning] = {}
    try:
        tracer = ColumnTracer(tree, tables)
        subscripted = [*_iter_operands(tracer)] if has_json else []
        misread = [*iter_misread_tables(tracer)] if has_members else []
    except RecursionError:  # Hundreds of CTEs read each other.
        return []
    for topic in (topics[table][0] for table in misread):
        cause = f"_headers of topic {topic!r} has no JSON members, so _headers->>'NAME' is always null"
        warnings[topic, "_headers"] = _make_warning(topic, "_headers", cause, f"The column {cause}. {HEADER_HINT}")
    for table, column in subscripted:
        (name, stored, kind), (topic, declared) = tables[table][column], topics[table]
        if kind is not AttributeType.JSON:
            continue
        cause = f"{name} of topic {topic!r} is JSON text, so a subscript, IN or len() applies to its characters"
        message = (
            f"The column {cause}. For a member, write {name}.member, and for an element {quote_name(f'{name}[0]')}. For"
            f" a list, write {quote_name(name)}::JSON::VARCHAR[], and for the text {quote_name(name)}::VARCHAR."
        )
        if declared is None or stored not in declared.attributes:
            raise InvalidQueryError(message)
        warnings[topic, stored] = _make_warning(topic, stored, cause, message)
    return [*warnings.values()]


def _make_warning(topic: str, column: str, cause: str, message: str) -> TopicWarning:
    return TopicWarning(
        topic=topic,
        problem="mistyped",
        attribute=column,
        columns=[column],
        count=0,
        total=0,
        partition=-1,
        offset=-1,
        cause=cause,
        message=message,
    )


def _iter_operands(tracer: ColumnTracer) -> Iterator[tuple[str, str]]:
    """Yield the table and the folded name of each column that is used as a list, also through subqueries."""
    pending: list[tuple[Json, Json]] = []
    for select in tracer.selects:
        expressions = list_all_expressions(select)
        parameters = {name for one in expressions for name in list_lambda_parameters(one)}
        operands = filter(None, map(_get_list_operand, expressions))
        pending += [(select, one) for one in operands if fold_name(".".join(get_path(one))) not in parameters]
    seen: dict[tuple[int, int], Json] = {}  # The values keep their ids from being reused.
    while pending:
        select, column = pending.pop()
        if (id(select), id(column)) in seen:
            continue
        seen[id(select), id(column)] = column
        if (origin := tracer.trace(select, column)) is None:
            pending += [(tracer.outer[id(select)], column)] if id(select) in tracer.outer else []
        elif origin.items:
            pending += origin.items
        else:
            yield get_text(origin.source, "table_name"), origin.column


def _get_list_operand(expression: Json) -> Json | None:
    if expression.get("type") in {"ARRAY_EXTRACT", "ARRAY_SLICE"}:
        return get_nodes(expression, "children")[0]
    if get_text(expression, "function_name").lower() not in _LIST_FUNCTIONS:
        return None
    # A method call, such as `tags.len()`, parses as a function in a schema.
    if receiver := get_path(expression):
        return {"class": "COLUMN_REF", "column_names": receiver}
    return next(iter(get_arguments(expression)), None)
