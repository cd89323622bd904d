"""A snapshot of a topic with undeclared fields as further attributes.

The store's executors run each query on the snapshot's own sources, whose blocks get the fields. Other nodes get only
queries for `_value` and `_headers`.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, KeysView, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final, cast

import msgspec

from store.errors import InvalidQueryError
from store.model.blocks import Block
from store.model.events import TimeRange
from store.model.fields import Field
from store.model.queries import AggregateQuery, EventsQuery, Filter, Order, iter_conditions
from store.model.time_agreement import Agreement
from store.query.arrow_results import EventsStream, aggregate_table
from store.query.column_arrays import to_arrow_array
from store.query.event_executor import PAYLOAD_COLUMNS
from store.query.planner import ScanPlan, count_in, data_span
from store.query.record_blocks import RecordBlock
from store.query.remote_source import RemoteSource
from store.query.time_attributes import locate_times
from store.runs.predicate_pushdown import EVENT_KEY_COLUMNS, Conditions

from ....decoding.decoder import PAYLOAD, FaultCounts, RecordDecoder, add_attributes
from ....decoding.edge_scan import UNLIMITED, EdgeScan, Limit
from ....decoding.extended_source import ExtendedSource, Extension, extend_plan
from ....decoding.reader import FieldReader, Reading
from .messages import describe_misfit
from .search import COUNTED

if TYPE_CHECKING:
    import pyarrow as pa


class MisfitError(InvalidQueryError):
    """A value does not fit the type that its field was given. `can_widen` says that a wider type fits it."""

    def __init__(self, message: str, *, can_widen: bool) -> None:
        super().__init__(message)
        self.can_widen = can_widen


class _FieldScan(Extension):
    """Adds fields to the blocks of one query, and counts their faults."""

    def __init__(self, source: FieldSource, names: Sequence[str], filters: Sequence[Filter]) -> None:
        conditions = Conditions(filters, source.schema)
        needed = dict.fromkeys([*names, *conditions.names])
        stored = [name for name in needed if name not in source.fields and name not in EVENT_KEY_COLUMNS]
        super().__init__(stored, conditions.without(source.fields))
        self.fields: Final = {name: one for name, one in source.fields.items() if name in needed}
        self.fields.update(source.probes if self.fields else {})
        self._source = source
        self._counts: FaultCounts = {}
        source.scans.append((self.fields.keys(), self._counts))

    def make_plan(self) -> ScanPlan:
        # Without declared aggregates, the executors request no summaries.
        return msgspec.structs.replace(
            extend_plan(self._source.inner, self), schema=replace(self._source.schema, aggregates=())
        )

    def extend(self, records: RecordBlock) -> Iterator[Block]:
        for reading in map(self.accept, self._source.reader.read(records, self.fields)):
            block = cast("RecordBlock", reading.records).block
            yield Block(block.timestamps, block.partitions, block.offsets, {**block.columns, **reading.columns})

    def accept(self, reading: Reading) -> Reading:
        """Raises: MisfitError."""
        decoder = self._source.reader.decoder
        for name, probe in self._source.probes.items():
            if name in reading.cells and ((is_null := reading.columns[name].is_null) is None or not is_null.all()):
                message = f"Only old records of topic {decoder.topic.name!r} have {probe.path.text} in that case."
                raise MisfitError(f"{message} Limit _ts to their time, or declare the field.", can_widen=True)
        for misfit in reading.misfits:
            message = describe_misfit(decoder, self.fields[misfit.name], misfit)
            raise MisfitError(message, can_widen=misfit.wider is not None)
        self._source.met_faults.update(key for verdict in reading.verdicts for key in verdict.faults)
        if self.is_merged:
            decoder.note_faults(reading.verdicts)
        else:
            decoder.count_faults(reading.verdicts, self._counts)
            self._source.decoded_count += reading.verdicts[0].record_count
        return reading


class FieldSource(RemoteSource):
    """The events of a snapshot in a time range, with `fields` decoded from their values.

    Without `may_compute`, it rejects a query that aggregates or that filters by a field, so DuckDB computes that.
    The `probes` are fields that no record may have, because the statement reads their names in another case.
    """

    def __init__(
        self, scan: ScanPlan, span: TimeRange, decoder: RecordDecoder, fields: Mapping[str, Field], *, may_compute: bool
    ) -> None:
        sources = scan.sources_in(span)
        super().__init__(sum(one.count for one in sources), data_span(sources))
        self.inner: Final = scan
        self.fields: Final = fields
        self.schema: Final = add_attributes(scan.schema, fields)
        self.reader: Final = FieldReader(decoder, scan.cache)
        self.may_compute: Final = may_compute and scan.cache is not None
        self.probes: dict[str, Field] = {}
        self.scans: Final[list[tuple[KeysView[str], FaultCounts]]] = []
        """The fields that each scan has decoded, and the faults that it has counted."""
        self.met_faults: Final = set[str]()
        self.decoded_count = 0
        self._span = span
        self._is_counted = False

    def make_plan(self) -> ScanPlan:
        return msgspec.structs.replace(self.inner, sources=[self], schema=self.schema)

    def read_events(self, query: EventsQuery) -> Iterator[pa.RecordBatch]:
        assert query.columns is not None, "SQL names its columns."
        filtered = [one.attribute for one in iter_conditions(query.conditions) if one.attribute in self.fields]
        self._check_declared([*query.newest_by, *(filtered if query.newest_by or not self.may_compute else ())])
        columns = [*EVENT_KEY_COLUMNS, *query.columns]
        start = partial(_FieldScan, self, [one for one in columns if one not in PAYLOAD_COLUMNS], query.conditions)
        scan, is_cut = start(), query.limit_count is not None or query.newest_by
        if not filtered and (is_cut or not scan.fields or self.inner.cache is None):
            yield from self._decode_result(query, columns, scan)
            return
        yield from EventsStream(scan.make_plan(), replace(query, columns=columns))
        if scan.is_merged:  # The faults have not all been counted.
            for source in start().make_plan().sources_in(query.span):
                deque(cast("ExtendedSource", source).scan_unordered(query.span), maxlen=0)

    def check_types(self, limit: Limit) -> None:
        """Decode the oldest events up to a limit. Raises: MisfitError."""
        readings = EdgeScan(self.reader.decoder, self.inner, self._span, limit, Order.TIME).read(self.fields)
        deque(map(_FieldScan(self, [*self.fields], ()).accept, readings), maxlen=0)

    def count_faults(self) -> None:
        """Count the faults of the whole time range, unless a scan has done so or the range is too large."""
        decoder, record_count = self.reader.decoder, self.estimate(self._span)

        def is_whole(names: KeysView[str], counts: FaultCounts) -> bool:
            return names >= self.fields.keys() and any(one.total >= record_count for one in [*counts.values()])

        is_counted = self._is_counted or any(is_whole(*scan) for scan in self.scans)
        if not is_counted and not COUNTED.is_reached(record_count, 0):
            whole = FaultCounts()
            for reading in EdgeScan(decoder, self.inner, self._span, UNLIMITED).read(self.fields):
                decoder.count_faults(reading.verdicts, whole)
            self.scans.append((self.fields.keys(), whole))
            self._is_counted = True
        for _, counts in [*self.scans]:
            decoder.keep_highest(counts)

    def aggregate(self, query: AggregateQuery, group_bytes_max: int | None) -> pa.Table:
        self._check_declared([] if self.may_compute else [*self.fields])
        scan = _FieldScan(self, [*query.by, *(one.attribute or "_ts" for one in query.measures)], query.conditions)
        plan = scan.make_plan() if scan.fields else self.inner
        return aggregate_table(msgspec.structs.replace(plan, group_bytes_max=group_bytes_max), query)

    def locate_times(self, name: str, values: TimeRange, span: TimeRange) -> tuple[Agreement, TimeRange]:
        return (Agreement.NONE, span) if name in self.fields else locate_times(self.inner, name, values, span)

    def estimate(self, span: TimeRange) -> int:
        return count_in(self.inner.sources, span)

    def _check_declared(self, names: Sequence[str]) -> None:
        if (name := next((one for one in names if one in self.fields), None)) is not None:
            raise InvalidQueryError(f"{name} is not an attribute")

    def _decode_result(self, query: EventsQuery, names: Sequence[str], scan: _FieldScan) -> Iterator[pa.RecordBatch]:
        """Run a query that needs no field to choose its events, and decode only those."""
        import pyarrow as pa

        columns = [*(one for one in names if one not in self.fields), *(PAYLOAD if scan.fields else ())]
        is_plain = self.inner.schema is None and not (query.newest_by or query.conditions)
        for batch in EventsStream(extend_plan(self.inner) if is_plain else self.inner, replace(query, columns=columns)):
            added = scan.accept(next(self.reader.read(batch, scan.fields))).columns if scan.fields else {}
            arrays = [*batch.columns, *map(to_arrow_array, added.values())]
            yield pa.RecordBatch.from_arrays(arrays, names=[*batch.schema.names, *added])


def get_filtered_plan(scan: ScanPlan) -> ScanPlan:
    """Return the plan that evaluates the conditions of a table's scans, with the columns that those may use."""
    if not isinstance(source := scan.remote, FieldSource):
        return scan
    return msgspec.structs.replace(source.inner, schema=source.schema) if source.may_compute else source.inner
