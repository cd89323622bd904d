"""Applies `nanosecond_times.py` and `tie_breaking.py` to a statement, and keeps the names of its result columns."""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import json
from collections.abc import Mapping
from typing import TYPE_CHECKING, NamedTuple

from store.model.schema import AttributeType, Schema

from .column_origins import has_star
from .cte_scopes import fold_name
from .modifier_nesting import nest_misplaced_modifiers
from .nanosecond_times import convert_times
from .parser import ScalarEvaluator, SqlParser, list_misplaced_modifiers, make_select
from .pushdown.scopes import list_columns
from .syntax_tree import Json, get_nodes, walk
from .tie_breaking import break_ties, may_have_ties

if TYPE_CHECKING:
    import pyarrow as pa


class TimeChanges(NamedTuple):
    """Whether a statement has changed, and whether it now reads `_partition` and `_offset` to break ties."""

    is_changed: bool = False
    breaks_ties: bool = False


def rewrite_times(  # noqa: PLR0913 - a statement and its context
    tree: Json,
    schemas: Mapping[str, Schema | None],
    parameters: Mapping[str, object],
    connection: ScalarEvaluator,
    parser: SqlParser,
    *,
    matches: Mapping[str, "pa.Schema"],
    may_break_ties: bool = True,
) -> TimeChanges:
    """Rewrite a statement in place. Blocks.

    `schemas` has those of its topics and views by their table names, and `matches` those of MATCH_RECOGNIZE.
    """
    nodes = [*walk(tree)]
    has_nanoseconds = any(AttributeType.TIMESTAMP_NS in one.attributes.values() for one in schemas.values() if one)
    measures = {
        name: {fold_name(one.name): AttributeType.TIMESTAMP_NS for one in schema if str(one.type) == "timestamp[ns]"}
        for name, schema in matches.items()
    }
    has_nanoseconds = has_nanoseconds or any(measures.values())
    is_ordered = may_break_ties and any(map(may_have_ties, nodes))
    is_nested = any(map(list_misplaced_modifiers, nodes))
    if not (has_nanoseconds or is_ordered or is_nested):
        return TimeChanges()
    tables = {name: {fold_name(one.name): one.kind for one in list_columns(schema)} for name, schema in schemas.items()}
    if is_nested and not nest_misplaced_modifiers(tree, tables):
        return TimeChanges()  # The statement cannot be formatted, and so has to run as it was written.
    items = [item for node in nodes for item in get_nodes(node, "select_list")]
    # An alias would rename every column that a star expands to.
    unnamed = [(item, json.dumps(item)) for item in items if "alias" not in item and not has_star(item)]
    is_converted = has_nanoseconds and convert_times(tree, {**tables, **measures}, parameters)
    breaks_ties = is_ordered and break_ties(tree, tables)
    for item, original in unnamed if is_converted or breaks_ties else ():
        if json.dumps(item) != original:
            item["alias"] = parser.format_sql(connection, make_select(json.loads(original))).removeprefix("SELECT ")
    return TimeChanges(is_nested or is_converted or breaks_ties, breaks_ties)
