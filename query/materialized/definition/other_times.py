"""Rejects a materialized view whose windows are those of another time than `_ts`, and names the way to get them. Pure.

The rule reads only the syntax, so it also knows undeclared fields. It applies only if no group can depend on `_ts`.
Such a query has no window, and is rejected in any case.
"""

from typing import Final

from sharding.api.topics import Topic
from store.errors import InvalidQueryError, InvalidSchemaError
from store.inspection.fix_commands import copy_command
from store.model.field_paths import FieldPath
from store.model.fields import AttributeType

from ...sql.pushdown.windows import START_FUNCTIONS
from ...sql.syntax.constant_times import get_cast_type
from ...sql.syntax.expressions import get_function, is_aggregate
from ...sql.syntax.syntax_tree import Json, fold_name, get_node, get_nodes, get_path, get_text, walk
from ...sql.syntax.window_tables import END, START, WindowTable, find_window_table
from . import joins
from .advice import resolve_key

_TIME_CASTS: Final = frozenset(("DATE", "TIMESTAMP", "TIMESTAMPTZ", "TIMESTAMP WITH TIME ZONE"))
_TIME_KINDS: Final = frozenset((AttributeType.TIMESTAMP, AttributeType.TIMESTAMP_US, AttributeType.TIMESTAMP_NS))
_UNKNOWN_FIELD: Final = "FIELD"


def check_window_time(select: Json, source: Topic) -> None:
    """Raise InvalidQueryError if a SELECT of a topic groups by one of its time fields, and not by `_ts`."""
    name = _find_other_time(select, source)
    if name is None:
        return
    path = _find_path(name, source)
    problem = f"A materialized view cannot group by the time in {name!r}, because only _ts closes a window."
    if _is_event_time(path, source):
        raise InvalidQueryError(
            f"{problem} Topic {source.name!r} takes its event time from that field, so write _ts instead of {name}."
        )
    raise InvalidQueryError(
        f"{problem} To use the event time of topic {source.name!r}, write _ts instead of {name}. To make that field the"
        " event time, copy the topic, create the view on the copy with _ts, and write new records to the copy:"
        f" {copy_command(source.name, path, None)}"
    )


def _find_other_time(select: Json, source: Topic) -> str | None:
    stream, *lookups = joins.list_tables(get_node(select, "from_table"))
    table = find_window_table(stream)
    items = get_nodes(select, "select_list")
    groups = _list_groups(select, items)
    grouped_names = _list_names(groups)
    has_star = any(group.get("class") == "STAR" for group in groups)
    if has_star or not grouped_names.isdisjoint(_list_event_time_names(items, table)):
        return None
    if table is not None and not grouped_names.isdisjoint((START, END)):
        return table.time_column

    own_names = {fold_name(source.name), fold_name(get_text(stream, "alias"))}
    for reference in _list_time_references(groups, source):
        path = get_path(reference)
        is_qualified = len(path) > 1 and fold_name(path[0]) in own_names
        name = ".".join(path[1:] if is_qualified else path)
        may_be_lookup = bool(lookups) and not is_qualified and _find_attribute(name, source) is None
        if not may_be_lookup:
            return name
    return None


def _list_names(expressions: list[Json]) -> set[str]:
    return {fold_name(name) for node in walk(expressions) for name in get_path(node)}


def _list_event_time_names(items: list[Json], table: WindowTable | None) -> set[str]:
    """Return `_ts`, and the names of the columns and aliases that are computed from it."""
    names = {"_ts"}
    if table is not None and fold_name(table.time_column) == "_ts":
        names |= {START, END}
    for item in items:
        if not names.isdisjoint(_list_names([item])):
            names.add(fold_name(get_text(item, "alias")))
    return names


def _list_groups(select: Json, items: list[Json]) -> list[Json]:
    """Return the expressions of GROUP BY, or else those of every PARTITION BY."""
    if select.get("aggregate_handling") != "STANDARD_HANDLING":
        return [item for item in items if not any(map(is_aggregate, walk(item)))]
    keys = get_nodes(select, "group_expressions")
    keys = keys or [key for node in walk([items, select.get("qualify")]) for key in get_nodes(node, "partitions")]
    return [resolve_key(key, items) for key in keys]


def _list_time_references(groups: list[Json], source: Topic) -> list[Json]:
    """Return the columns that the groups truncate or cast to a time, and then their timestamp attributes."""
    windows = [
        node for node in walk(groups) if get_function(node) in START_FUNCTIONS or get_cast_type(node) in _TIME_CASTS
    ]
    references = [node for node in walk(windows) if node.get("class") == "COLUMN_REF"]
    for node in walk(groups):
        attribute = _find_attribute("".join(get_path(node)[-1:]), source)
        if source.schema is not None and attribute is not None and source.schema.attributes[attribute] in _TIME_KINDS:
            references.append(node)
    return references


def _find_attribute(name: str, source: Topic) -> str | None:
    if source.schema is None:
        return None
    for column in source.schema.attributes:
        if fold_name(name) in {fold_name(column), fold_name(source.schema.key_of(column))}:
            return column
    return None


def _find_path(name: str, source: Topic) -> str:
    """Return the path of the field that a column reads. An undeclared column is named by its path."""
    attribute = _find_attribute(name, source)
    if source.schema is not None and attribute is not None:
        return source.schema.field(attribute).path.text
    return _UNKNOWN_FIELD if name == "_value" else name


def _is_event_time(path: str, source: Topic) -> bool:
    configured = source.configs.get("event.time.path")
    try:
        return bool(configured) and FieldPath.parse(configured) == FieldPath.parse(path)
    except InvalidSchemaError:
        return False
