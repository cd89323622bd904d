"""Schema evolution: reads runs that were written with an earlier schema of their topic.

Attributes that a run lacks are decoded from its records at query time, so results are correct immediately, but
slower than with a stored column. Meanwhile `store.jobs.run_merge_job` rewrites the run.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownVariableType=false

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from typing import TYPE_CHECKING

import numpy as np

from ..decoding.attributes import AttributeDecoder
from ..decoding.schema_cache import NO_SCHEMAS, MissingCheck, SchemaCache, SchemaId
from ..limits.nonblocking import before_long_work
from ..model import summaries as aggregates
from ..model.blocks import Block, Int32Array, Int64Array, StringValues
from ..model.events import Record, TimeRange
from ..model.schema import Schema
from ..model.summaries import Summary
from .predicate_pushdown import Conditions
from .reader import ROW_NUMBER, RunFile

if TYPE_CHECKING:
    import pyarrow as pa


class EvolvedRun:
    """A `Source` with the read methods of `RunFile` that also decodes the attributes that the run's file lacks."""

    is_historic = True

    def __init__(
        self, run: RunFile, missing: Schema, registered: SchemaCache, check_missing: MissingCheck | None = None
    ) -> None:
        self._run = run
        self.is_local = run.is_local
        self._missing = missing
        self._registered = registered
        self._check_missing = check_missing
        # The writer schemas that were missing when values were last decoded.
        self.missing_schemas: frozenset[SchemaId] = frozenset()

    @property
    def file(self) -> RunFile:
        return self._run

    @property
    def decoded_names(self) -> Container[str]:
        """The attributes that are decoded from the records."""
        return self._missing.attributes

    @property
    def count(self) -> int:
        return self._run.count

    @property
    def span(self) -> TimeRange:
        return self._run.span

    @property
    def is_late(self) -> bool:
        return self._run.is_late

    @property
    def group_count(self) -> int:
        return self._run.group_count

    def prefetch(self) -> None:
        self._run.prefetch()

    def plan(self, span: TimeRange) -> tuple[int, int]:
        return self._run.plan(span)

    def groups_in(self, span: TimeRange) -> range:
        return self._run.groups_in(span)

    def group_extent(self, group: int) -> tuple[int, int, int]:
        return self._run.group_extent(group)

    def intervals(self) -> Int64Array:
        return self._run.intervals()

    def blocks(
        self,
        span: TimeRange,
        attributes: Sequence[str],
        groups: Container[int] | None = None,
        conditions: Conditions | None = None,
    ) -> Iterator[Block]:
        missing = self._missing.only(attributes)
        conditions = None if conditions is None else conditions.without(self._missing.attributes)
        if missing is None:
            yield from self._run.blocks(span, attributes, groups, conditions)
            return
        decoder = AttributeDecoder(missing, self._registered, self._check_missing)
        stored = [name for name in attributes if name not in missing.attributes]
        for block in self._run.blocks(span, [*stored, ROW_NUMBER], groups, conditions):
            yield self._add_decoded(block, decoder)

    def read_row_group(self, group: int, attributes: Sequence[str], conditions: Conditions | None = None) -> Block:
        missing = self._missing.only(attributes)
        conditions = None if conditions is None else conditions.without(self._missing.attributes)
        if missing is None:
            return self._run.read_row_group(group, attributes, conditions)
        before_long_work()
        stored = [name for name in attributes if name not in missing.attributes]
        block = self._run.read_row_group(group, [*stored, ROW_NUMBER], conditions)
        return self._add_decoded(block, AttributeDecoder(missing, self._registered, self._check_missing))

    def _add_decoded(self, block: Block, decoder: AttributeDecoder) -> Block:
        if not len(block):
            return block
        rows = block.columns[ROW_NUMBER].values.astype(np.int64, copy=False)
        columns = decoder.decode_parts(self._run.record_parts(rows)).columns
        if decoder.missing_schemas:
            self.missing_schemas = frozenset(decoder.missing_schemas)
        return Block(block.timestamps, block.partitions, block.offsets, {**block.columns, **columns})

    def list_values(self, name: str) -> StringValues | None:
        return None if name in self._missing.attributes else self._run.list_values(name)

    def prune(self, groups: Sequence[int], conditions: Conditions) -> Sequence[int]:
        return self._run.prune(groups, conditions.without(self._missing.attributes))

    def summary(self, span: TimeRange, attributes: Sequence[str]) -> Summary:
        if self._missing.only(attributes) is None:
            return self._run.summary(span, attributes)
        found = (aggregates.summarize_block(block, attributes) for block in self.blocks(span, attributes))
        return aggregates.merge_all(found, attributes)

    def sums(self, span: TimeRange, attributes: Sequence[str]) -> Summary:
        return (self._run.sums if self._missing.only(attributes) is None else self.summary)(span, attributes)

    def records(self, partitions: Int32Array, offsets: Int64Array) -> list[Record]:
        return self._run.records(partitions, offsets)

    def rows_at(self, partitions: Int32Array, offsets: Int64Array) -> Int64Array:
        return self._run.rows_at(partitions, offsets)

    def rows(self, rows: Int64Array, names: Sequence[str], *, is_bounded: bool = False) -> pa.Table:
        return self._run.rows(rows, names, is_bounded=is_bounded)


StoredRun = RunFile | EvolvedRun


def adapt_run(
    run: RunFile,
    written: Schema | None,
    target: Schema | None,
    registered: SchemaCache = NO_SCHEMAS,
    check_missing: MissingCheck | None = None,
) -> StoredRun:
    """Adapt a run that was written with the schema `written` so that it provides the attributes of `target`."""
    missing = None if target is None else target.lacking_in(written)
    return run if missing is None else EvolvedRun(run, missing, registered, check_missing)
