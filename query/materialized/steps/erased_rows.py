"""Keeps a refresh from bringing back the rows of keys that were erased in the view, and not in its source."""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from collections import Counter
from collections.abc import Set as AbstractSet
from contextlib import aclosing

import anyio.to_thread
import pyarrow as pa

from sharding.api.topics import Topic
from sharding.api.turns import VIEWS
from store.index.selected_source import RangeSelection
from store.model.events import TimeRange
from store.model.timestamps import format_timestamp_ms

from ...sql.binding.overlays import SelectedEvents
from ...sql.syntax.quoting import quote_name
from ..errors import RefreshRejectedError
from .step_context import StepContext

RowId = tuple[int, bytes | None]
"""A row's timestamp and key."""


class ErasedRows:
    """A row of such a key is kept only if the view has one of the same time, which was written after the erasure."""

    def __init__(self, context: StepContext, view: Topic) -> None:
        self._context = context
        self._view = view

    async def omit(self, table: pa.Table, span: TimeRange) -> pa.Table:
        query = self._context.definition.query
        if "_key" not in query.columns or not len(table):
            return table
        keys = table["_key"].cast(pa.large_binary()).unique().drop_null().to_pylist()
        erased = await anyio.to_thread.run_sync(lambda: {key for key in keys if key and self._is_erased(key)})
        if not erased:
            return table
        stored = await self._read_stored(span, erased)
        rows = _list_rows(table[query.time_column], table["_key"])
        for row, count in Counter(row for row in rows if row in stored).items():
            if count > stored[row]:
                raise RefreshRejectedError(
                    f"A key that was erased only in the view has rows at {format_timestamp_ms(row[0])} that may be from"
                    " before and from after the erasure, so the erased ones could return. Refresh the ranges before"
                    " and after that time."
                )
        return table.filter(pa.array([row[1] not in erased or row in stored for row in rows]))

    def _is_erased(self, key: bytes) -> bool:
        store, definition = self._context.node.materialized, self._context.definition
        erased_ms = store.find_erasure_ms(self._view.topic_id.bytes, key)
        if erased_ms is None:
            return False
        # An erasure that has continued from the source has removed the events too.
        source_ms = store.find_erasure_ms(definition.source_id, key) if definition.query.keeps_key else None
        return source_ms is None or source_ms < erased_ms

    async def _read_stored(self, span: TimeRange, keys: AbstractSet[bytes]) -> Counter[RowId]:
        sql = self._context.sql
        text = f"SELECT _ts, _key FROM {quote_name(self._view.name)} ORDER BY _ts"  # noqa: S608 - the name is quoted
        overlays = {self._view.name: SelectedEvents(RangeSelection([(span.first_ms, span.end_ms)]))}
        stored: Counter[RowId] = Counter()
        with sql.admission.open(VIEWS):
            # The owner needs no Read on the view.
            result = await sql.query(text, (), None, overlays=overlays)
            async with aclosing(result.batches) as batches:
                async for batch in batches:
                    table = pa.Table.from_batches([batch])
                    stored.update(row for row in _list_rows(table["_ts"], table["_key"]) if row[1] in keys)
        return stored


def _list_rows(
    times: "pa.ChunkedArray[pa.Scalar[pa.DataType]]", keys: "pa.ChunkedArray[pa.Scalar[pa.DataType]]"
) -> list[RowId]:
    times_ms = times.cast(pa.timestamp("ms")).cast(pa.int64()).to_numpy().tolist()
    return [*zip(times_ms, keys.cast(pa.large_binary()).to_pylist(), strict=True)]
