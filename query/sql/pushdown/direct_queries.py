"""Statements that the node computes without DuckDB: their planning, and their execution in the store."""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from store.errors import DamagedPackError, DamagedRunError
from store.limits.nonblocking import WouldWaitError, without_waiting
from store.model.queries import RECORD_COLUMNS
from store.model.schema import AttributeType, Schema
from store.query.planner import PlanCounts, ScanPlan

from ..analysis.used_columns import list_cast_only
from ..binding.bindings import Binding
from ..binding.result_schema import label_schema, list_parameters
from ..binding.statement import Path, Statement
from ..binding.tables import deduplicate_names
from ..engine.worker_messages import BATCH_ROWS
from ..syntax.syntax_tree import Json
from .binding import BoundSelect
from .clocks import apply_event_time
from .plan_cache import DirectPlan
from .plans import Aggregation, SelectPlan
from .results import ResultLayout, build_layout, finish_rows, query_store

if TYPE_CHECKING:
    import pyarrow as pa

INLINE_ROWS_MAX: Final = 4 * BATCH_ROWS
"""The maximum number of rows that are collected on the event loop."""


def build_direct_plan(
    statement: Statement,
    select: SelectPlan,
    paths: Sequence[Path],
    topic_schema: Schema | None,
    format_expression: Callable[[Json], str],
) -> DirectPlan:
    """Name and type the result of a SELECT that is the whole statement. Blocks.

    If it has formulas, the plan lacks its program and its schema until `plan_formulas` has added them.
    """
    import pyarrow as pa

    columns = statement.columns
    attributes = () if topic_schema is None else topic_schema.attributes
    used = None if columns is None else frozenset(one for one in attributes if one.lower() in columns)
    topic = statement.tables[select.scope.table]
    layout = build_layout(select)
    if select.has_formulas:
        schema = pa.schema([])
    else:
        schema = _build_schema(select, layout, format_expression, is_postgresql=statement.is_postgresql)
    return DirectPlan(
        # A cached plan must not keep the binding of every name alive.
        select=replace(select, scope=replace(select.scope, binding=Binding(), columns={}), fallback=None),
        hidden=[(statement.tables[one.table], one) for one in select.scope.binding.hidden],
        layout=layout,
        paths=paths,
        topic=topic,
        is_latest=bool(statement.latest),
        is_current=bool(statement.current),
        topic_schema=topic_schema,
        schema=schema,
        is_postgresql=statement.is_postgresql,
        parameters=frozenset(list_parameters(statement.tree)),
        attributes=used,
        cast_only=list_cast_only(statement, topic, used or ()),
        reads_attributes=columns is None or not columns <= RECORD_COLUMNS,
        reads_time=columns is None or "_ts" in columns,
    )


def _build_schema(
    select: SelectPlan, layout: ResultLayout, format_expression: Callable[[Json], str], *, is_postgresql: bool
) -> pa.Schema:
    import pyarrow as pa

    output = select.output
    assert output is not None
    names = deduplicate_names([name if isinstance(name, str) else format_expression(name) for name in output.names])
    schema = pa.schema(zip(names, [layout.types[at] for at in layout.output_positions], strict=True))
    if not is_postgresql:
        return schema
    columns_by_measure = select.operation.measures if isinstance(select.operation, Aggregation) else {}
    exact = {one for one, column in columns_by_measure.items() if column and column.kind is AttributeType.LONG}
    kinds = [
        "numeric" * (one in exact and kind == pa.float64())
        for one, kind in zip(output.fields, schema.types, strict=True)
    ]
    return label_schema(schema, [*zip(map(str, output.names), kinds, strict=True)])


def stream_rows(plan: DirectPlan, bound: BoundSelect, scan: ScanPlan) -> Iterator[pa.RecordBatch]:
    """Start a statement and return its batches. Blocks. Raises: NotPushableError."""
    bound = apply_event_time(bound, scan)
    rows = query_store(bound, scan, plan.layout)
    if plan.program is not None:
        rows = plan.program.apply(rows)
    return finish_rows(bound, rows, plan.layout.output_positions, plan.schema)


def try_collect_rows(plan: DirectPlan, bound: BoundSelect, scan: ScanPlan) -> list[pa.RecordBatch] | None:
    """Compute a whole result without blocking, or return None if it needs a thread. Raises: NotPushableError."""
    batches: list[pa.RecordBatch] = []
    row_count = 0
    try:
        with without_waiting():
            for batch in stream_rows(plan, bound, scan):
                batches.append(batch)
                if (row_count := row_count + len(batch)) > INLINE_ROWS_MAX:
                    break
            else:
                return batches
    # The retry in a thread also reports the damage, so that the statement continues on another replica.
    except WouldWaitError, DamagedRunError, DamagedPackError:
        pass
    for name in PlanCounts.__slots__:
        setattr(scan.counts, name, 0)
    return None
