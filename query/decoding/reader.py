"""Reads the undeclared fields of blocks of records through the node's cache (docs/decisions/0118). It blocks.

An entry has one field's column for one block, and the verdict of its checks. Its key has the records and all state of
the statement on which decoding depends. Only a decoding that found no misfit and left that state unchanged is cached,
so a statement proceeds in the same way after a hit and after a miss.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from store.model.blocks import Column
from store.model.dictionaries import measure_strings, try_as_table
from store.model.fields import Field
from store.query.latest_source import LatestSource
from store.query.record_blocks import RecordBlock
from store.runs.record_cache import NarrowColumn, RecordCache

from .decoder import Misfit, RecordDecoder, Tally, Verdict
from .latest_fields import try_read_latest

if TYPE_CHECKING:
    import pyarrow as pa


class Reading(NamedTuple):
    """The fields of some records."""

    records: RecordBlock | pa.RecordBatch
    cells: Mapping[str, Column | NarrowColumn]
    verdicts: Sequence[Verdict]
    misfits: Sequence[Misfit] = ()

    @property
    def columns(self) -> dict[str, Column]:
        return {name: one if isinstance(one, Column) else one.widen() for name, one in self.cells.items()}

    def fetch_newest_first(self) -> pa.RecordBatch:
        """Return the records of a backward scan. Only a `RecordBlock` is in ascending order."""
        return self.records.fetch()[::-1] if isinstance(self.records, RecordBlock) else self.records


class FieldReader:
    def __init__(self, decoder: RecordDecoder, cache: RecordCache | None) -> None:
        self.decoder: Final = decoder
        self._cache = cache

    def read(self, records: RecordBlock | pa.RecordBatch, fields: Mapping[str, Field]) -> Iterator[Reading]:
        """Yield the fields in one part, or in several for large records. The caller may change `fields` in between."""
        if not isinstance(records, RecordBlock):
            yield Reading(records, *self.decoder.read(records, fields))
            return
        identity, count = records.identify(), len(records.block)
        if (
            reading := self._try_cached(records, identity, fields)
            or self._try_latest(records, fields)
            or self._try_decode(records, identity, fields)
        ):
            yield reading
        else:
            yield from self.read(records.slice_rows(0, count // 2), fields)
            yield from self.read(records.slice_rows(count // 2, count), fields)

    def _try_cached(self, records: RecordBlock, identity: Hashable, fields: Mapping[str, Field]) -> Reading | None:
        states = self.decoder.describe_states(fields)
        if self._cache is None or not all(entries := self._cache.get_many([(identity, one) for one in states])):
            return None
        verdicts: list[Verdict] = [one[1] for one in entries]
        if not self.decoder.try_repeat(verdicts[0].schemas):
            return None
        columns = {name: one[0] for name, one in zip(fields, entries, strict=True)}
        for name, field in fields.items():
            self.decoder.fidelities[field.path].observe(field, columns[name].widen)
        return Reading(records, columns, verdicts)

    def _try_latest(self, records: RecordBlock, fields: Mapping[str, Field]) -> Reading | None:
        block, source = records.block, records.source
        columns = try_read_latest(self.decoder, source, block, fields) if isinstance(source, LatestSource) else None
        if not columns:
            return None
        null_counts = {name: 0 if one.is_null is None else int(one.is_null.sum()) for name, one in columns.items()}
        tallies = {name: Tally(len(block) - null_count) for name, null_count in null_counts.items()}
        return Reading(records, columns, [Verdict(len(block), 0, {}, {}, {}, tallies)])

    def _try_decode(self, records: RecordBlock, identity: Hashable, fields: Mapping[str, Field]) -> Reading | None:
        """Return None if the records are too large together. That is cached too, under the bare identity."""
        cache, batch = self._cache, None
        if cache is None or not cache.get_many([identity])[0]:
            with suppress(OverflowError):  # A single record is never too large.
                batch = records.fetch()
        if batch is None:
            return cache and cache.put(identity, OverflowError, 0)
        states = self.decoder.describe_states(fields)
        columns, verdicts, misfits = self.decoder.read(batch, fields)
        if cache is not None and not misfits and all(states) and states == self.decoder.describe_states(fields):
            for name, state, verdict in zip(fields, states, verdicts, strict=True):
                narrow, strings = NarrowColumn.of(columns[name]), columns[name].dictionary or ()
                table = try_as_table(strings)
                size_bytes = narrow.size_bytes + verdict.held_bytes + (0 if table else measure_strings(strings))
                cache.put((identity, state), (narrow, verdict), size_bytes, table)
        return Reading(records, columns, verdicts, misfits)
