"""Decides whether a SELECT can be a materialized view, and rewrites it to the template of its steps. Pure.

A query qualifies if its result over all time is the union of its results over consecutive time ranges.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from sharding.api.materialized import QueryKind, StepQuery, TimeGrid
from store.errors import InvalidQueryError
from store.model.fields import AttributeType

from ...sql.analysis.types import TypeFinder
from ...sql.binding.bindings import Binding, Column, Relation, Source
from ...sql.binding.table_names import LATEST_SUFFIX
from ...sql.binding.tables import TopicColumn
from ...sql.passes.draft import Draft
from ...sql.pushdown.constants import Constants
from ...sql.pushdown.inputs import STAR_FIELDS
from ...sql.pushdown.plans import Scope, SelectItem, find_column
from ...sql.syntax.constant_times import get_arguments
from ...sql.syntax.expressions import get_integer, is_aggregate, is_constant, is_window_call
from ...sql.syntax.match_recognize_parser import MatchClause
from ...sql.syntax.syntax_tree import (
    Json,
    fold_name,
    get_bare_name,
    get_nodes,
    get_root,
    get_strings,
    get_text,
    walk,
)
from ...sql.syntax.window_tables import END, START, find_window_table, get_input
from ..errors import UnsupportedQueryError
from ..step_sql import (
    INPUT_RANGE,
    PATTERN_TABLE,
    PREFERENCE,
    RANGE,
    RANGE_END,
    RANGE_FIRST,
)
from . import joins
from .advice import find_window_distinct_error
from .column_gaps import inherit_gaps
from .placeholders import add_placeholders
from .rejections import (
    UNSTABLE_KEYWORDS,
    make_combination_error,
    make_distinct_error,
    make_star_error,
    make_unstable_error,
)
from .window_keys import ADDED_COLUMNS, ViewWindow, WindowKeys
from .window_ties import break_window_ties, list_row_keys
from .windows import SourceWindow

STORED_BUILT_INS: Final = ("_ts", "_key")
_PLACEHOLDERS: Final = frozenset((RANGE, INPUT_RANGE, PATTERN_TABLE, PREFERENCE, RANGE_FIRST, RANGE_END, joins.RANK))


class RewrittenQuery(NamedTuple):
    """`query` lacks its template, which is the text of the rewritten tree. `names` may mean columns of the source."""

    query: StepQuery
    names: frozenset[str]
    json_columns: frozenset[str]
    lookups: dict[str, frozenset[str]]
    """The names that may mean columns of each lookup table, by its topic."""


def rewrite_query(
    source: str, clause: MatchClause | None, draft: Draft, constants: Constants, *, window: SourceWindow
) -> RewrittenQuery:
    """Classify a valid statement that has passed `check_form`, and add the placeholders to its tree, in place."""
    select = get_root(draft.tree)
    if not (queries := draft.binding.queries):
        raise InvalidQueryError("The query of the materialized view has too many columns. Remove some of its stars.")
    stream = joins.find_stream(queries[0], draft.statement)
    table = find_window_table(stream.node)
    scope = _make_scope(source, stream, clause, draft.binding)
    items = _list_items(queries[0], scope)
    targets = [one for each in get_nodes(select, "modifiers") for one in get_nodes(each, "distinct_on_targets")]
    _check_positions(select, targets)
    select["select_list"] = [one.expression for one in items]
    _check_names(select, scope, stream)
    names = joins.list_names(stream, draft.binding)
    if table is not None:
        names |= {START, END, fold_name(table.time_column)}
    lookups = _name_lookups(stream, draft)
    select["select_list"] = [one.expression | {"alias": one.name} for one in items]
    groups = _list_groups(select, items, scope)
    kind = _classify(select, scope, is_grouped=groups is not None)
    if clause is not None and kind is not QueryKind.ROW:
        raise make_combination_error("GROUP BY, OVER or DISTINCT on a pattern")
    if kind is QueryKind.DEDUPLICATION:
        if table is not None:
            raise make_combination_error("DISTINCT ON with tumble or hop")
        joins.check_deduplication(stream, targets, draft.binding)
    partitions = [_list_partition_keys(call, scope) for call in _list_window_calls(select)]
    if kind is QueryKind.WINDOW:
        windows = WindowKeys(scope, constants, window, table).find_window(items, groups, partitions)
    else:
        windows = ViewWindow(_find_event_time(items, scope), TimeGrid(), lookback_ms=0, shifts_ms={}, added=None)
    json_columns = _find_json_columns(items, scope, draft)
    if windows.added is not None:
        items.append(windows.added)
    has_window_syntax = draft.statement.has_window_tables or bool(partitions) or windows.added is not None
    keeps_key = any(one.name == "_key" and _is_column(one.expression, "_key", scope) for one in items)
    query = StepQuery(
        kind=kind if clause is None else QueryKind.PATTERN,
        template="",
        columns=tuple(one.name for one in items),
        time_column=windows.time_column,
        keeps_key=keeps_key,
        mixes_keys=keeps_key
        and any(_reads_other_keys(call, scope) for call in _list_window_calls(select["select_list"])),
        grid=windows.grid,
        lookback_ms=windows.lookback_ms,
        window_shifts_ms=windows.shifts_ms,
        has_window_syntax=has_window_syntax or bool(window.shifts_ms),
    )
    query = inherit_gaps(query, items, scope, window.gaps, groups or ()) if window.gaps else query
    if partitions:
        tie_keys = list_row_keys(stream, draft.binding, is_view=window.is_view) if groups is None else groups
        break_window_ties(_list_window_calls(select), tie_keys, draft.binding)
    _rename_table(stream, source if clause is None else PATTERN_TABLE)
    add_placeholders(stream, query, names)
    return RewrittenQuery(query, names, json_columns, lookups)


def _find_json_columns(items: Sequence[SelectItem], scope: Scope, draft: Draft) -> frozenset[str]:
    """Return the columns that are JSON. The result's Arrow type shows them as text."""
    types = TypeFinder(draft.binding, draft.inputs)
    names = set[str]()
    for item in items:
        copied = find_column(item.expression, scope)  # The binding lacks the items that a star stands for.
        if (copied and copied.kind is AttributeType.JSON) or types.is_always_json(item.expression):
            names.add(item.name)
    return frozenset(names)


def _make_scope(source: str, stream: Source, clause: MatchClause | None, binding: Binding) -> Scope:
    columns = stream.columns.values()
    stored = [*map(_find_meaning, columns)] if clause is None else _list_pattern_columns(clause)
    meanings = dict(zip(columns, stored, strict=True))
    if stream.reader.joins:
        joins.qualify_stars(binding)
        joins.add_joined_columns(meanings, binding)
    return Scope(source, stream.alias, binding, meanings)


def _name_lookups(stream: Source, draft: Draft) -> dict[str, frozenset[str]]:
    """Give the lookup tables their topics' names, and return the names that may mean their columns."""
    lookups: dict[str, frozenset[str]] = {}
    for table in (one for one in stream.reader.sources if one is not stream):
        topic = draft.statement.tables[table.relation.table]
        lookups[topic] = joins.list_names(table, draft.binding).union(lookups.get(topic, ()))
        _rename_table(table, topic + LATEST_SUFFIX)
    return lookups


def _find_meaning(column: Column) -> TopicColumn:
    """Return the source's column, which may have passed through `tumble` or `hop`, or the one that those add."""
    stored = column.list_origins()[0].stored
    return stored or TopicColumn(column.name, ADDED_COLUMNS.get(column.name, column.name), AttributeType.TIMESTAMP_US)


def _rename_table(table: Source, name: str) -> None:
    get_input(table.node).update(table_name=name, qualified_name={"path": [name]}, alias=table.alias)


def _list_pattern_columns(clause: MatchClause) -> list[TopicColumn]:
    """A measure that is called `_key` need not be the source's key."""
    measures = [TopicColumn(one, "_ts" if fold_name(one) == "_ts" else "", None) for one in clause.measures]
    return [*(TopicColumn(one, fold_name(one), None) for one in clause.by), *measures]


def _list_items(select: Relation, scope: Scope) -> list[SelectItem]:
    items: list[SelectItem] = []
    stars = [one for one in get_nodes(select.node, "select_list") if one["class"] == "STAR"]
    if any(not one.keys() <= STAR_FIELDS | {"qualified_exclude_list"} for one in stars) or (
        stars and select.sure_count == 0
    ):
        raise make_star_error()
    for number, result in enumerate(select.columns, 1):
        column = find_column(expression := scope.binding.get_expression(result), scope)
        if column is None and "alias" not in expression:
            raise InvalidQueryError(f"Column {number} of the materialized view needs a name. Add one with AS.")
        if not (result.star and column and column.stored[:1] == "_" and column.stored not in STORED_BUILT_INS):
            items.append(SelectItem(result.name, expression))
    items = [one._replace(name=fold_name(one.name)) if one.name.startswith("_") else one for one in items]
    seen = set[str]()
    for name, expression in items:
        if fold_name(name) in seen:
            raise InvalidQueryError(f"The materialized view has two columns called {name!r}. Rename one with AS.")
        if name.startswith("_") and name != "_key" and not (name == "_ts" and _is_column(expression, name, scope)):
            raise InvalidQueryError(
                f"The name {name!r} is reserved in a materialized view. Only _key and the unchanged _ts may begin with"
                " an underscore. Choose another name with AS."
            )
        seen.add(fold_name(name))
    return items


def _check_positions(select: Json, targets: Sequence[Json]) -> None:
    selects_all = any(one.get("class") == "STAR" for one in get_nodes(select, "select_list"))
    if selects_all and any(map(get_integer, [*targets, *get_nodes(select, "group_expressions")])):
        raise UnsupportedQueryError("positions together with *", "* omits some built-in columns", "Name the columns.")


def _check_names(select: Json, scope: Scope, stream: Source) -> None:
    own_stars = get_nodes(stream.relation.node, "select_list")[:1]  # That of `tumble` or `hop`.
    if scope.binding.whole_rows or sum(one.get("class") == "STAR" for one in walk(select)) > len(own_stars):
        raise make_star_error()
    for node in walk(select):  # A star or an escape can produce a name that the query's text does not have.
        for name in (*get_strings(node, "column_names"), get_text(node, "alias")):
            if fold_name(name) in _PLACEHOLDERS:
                raise InvalidQueryError(
                    f"The name {name!r} is reserved in a materialized view. Name the other columns instead of"
                    " selecting *."
                )
    for node in scope.binding.expressions:
        if (name := get_bare_name(node)) in UNSTABLE_KEYWORDS and find_column(node, scope) is None:
            raise make_unstable_error(name)


def _list_groups(select: Json, items: Sequence[SelectItem], scope: Scope) -> list[Json] | None:
    """Return the expressions of the groups, or None if the query does not aggregate."""
    if select.get("aggregate_handling") != "STANDARD_HANDLING":
        return [_resolve(one.expression, scope) for one in items if not any(map(is_window_call, walk(one.expression)))]
    groups = [_resolve(one, scope) for one in get_nodes(select, "group_expressions")]
    return groups if groups or "having" in select or any(map(is_aggregate, walk(select))) else None


def _list_window_calls(tree: object) -> list[Json]:
    return [*filter(is_window_call, walk(tree))]


def _list_partition_keys(call: Json, scope: Scope) -> list[Json]:
    return [_resolve(key, scope) for key in get_nodes(call, "partitions")]


def _reads_other_keys(call: Json, scope: Scope) -> bool:
    """Return whether a window function can put the values of one record key into the row of another."""
    has_values = not all(map(is_constant, get_arguments(call)))
    return has_values and not any(_is_column(key, "_key", scope) for key in _list_partition_keys(call, scope))


def _classify(select: Json, scope: Scope, *, is_grouped: bool) -> QueryKind:
    """Return the kind of a query, as if it read no pattern. Raises: UnsupportedQueryError."""
    has_window_calls = bool(_list_window_calls(select))
    is_windowed = is_grouped or has_window_calls
    modifiers = get_nodes(select, "modifiers")  # `check_form` has allowed only DISTINCT.
    if not modifiers:
        return QueryKind.WINDOW if is_windowed else QueryKind.ROW
    if is_windowed:
        raise make_combination_error(f"DISTINCT with {'OVER' if has_window_calls else 'GROUP BY'}")
    targets = [_resolve(target, scope) for target in get_nodes(modifiers[0], "distinct_on_targets")]
    if not any(_is_column(target, "_ts", scope) for target in targets):
        raise find_window_distinct_error(select) or make_distinct_error()
    return QueryKind.DEDUPLICATION


def _find_event_time(items: Sequence[SelectItem], scope: Scope) -> str:
    """Return the column that has the source's `_ts`."""
    for item in items:
        if _is_column(item.expression, "_ts", scope):
            return item.name
    raise InvalidQueryError("A materialized view without GROUP BY must select _ts, which is the time of its rows.")


def _resolve(expression: Json, scope: Scope) -> Json:
    """Replace a position or an alias by its expression."""
    result = scope.binding.results.get(id(expression))
    return expression if result is None else scope.binding.get_expression(result)


def _is_column(expression: Json, stored: str, scope: Scope) -> bool:
    return (column := find_column(expression, scope)) is not None and column.stored == stored
