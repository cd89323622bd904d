"""Builds a run's series copy (`series_format`) in an unnamed temporary file, with one section in memory at a time.

The content digest does not cover attributes, so every frame is decoded again and compared with the run's columns.
"""

import shutil
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any, Final

import numpy as np
from numpy.typing import NDArray

from ..encoding.int_columns import pack_columns
from ..errors import DamagedRunError
from ..limits.job_buffers import scale_buffer
from ..model.block_merge import concat_columns
from ..model.blocks import Block, Column, Int64Array
from ..model.dictionaries import StringTable, add_strings, make_table
from .format import KEY_COLUMNS, ROW_NUMBER, str_to_key
from .manifest import SeriesLocation
from .series_format import (
    ColumnLayout,
    Extent,
    SeriesDirectory,
    SeriesFrame,
    SeriesSection,
    StreamLayout,
    compute_ids,
    pack_checked,
)

SECTION_EVENTS_MAX: Final = 1 << 20
SECTION_BYTES_MAX: Final = 32 << 20
# A text column whose values are longer on average is left out, unless it is indexed.
TEXT_BYTES_MAX: Final = 64
# Bloom filters serve values with fewer events, and a scan serves those with a larger share.
SERIES_EVENTS_MIN: Final = 8
SERIES_SHARE_MAX: Final = 1 / 4
# Shorter series share a frame, and longer ones are divided into pieces of about this many values.
FRAME_EVENTS_MIN: Final = 512
PIECE_VALUES: Final = 1 << 15
VERIFIED_EVENTS: Final = 1 << 15
SAMPLE_COUNT: Final = 256
DECIMALS_MAX: Final = 8


class SeriesWriter:
    """Collects the row groups of one run. The methods raise DamagedRunError if a frame does not match its events."""

    def __init__(self, indexes: Sequence[str], folder: Path) -> None:
        self.indexes = indexes
        self._file = TemporaryFile(dir=folder)  # noqa: SIM115 - see `close`
        self._sections: list[SeriesSection] = []
        self._groups: list[dict[str, Column]] = []
        self._tables: dict[str, StringTable] = {}
        self._dtypes: dict[str, str] = {}
        self._first_row = self._end_row = self._buffered_bytes = 0

    def append(self, events: Block) -> None:
        """Add a row group. A section has the columns that all its row groups have."""
        rows = np.arange(self._end_row, self._end_row + len(events))
        keys = map(Column, (events.timestamps, events.partitions, events.offsets, rows))
        columns = {**dict(zip((*KEY_COLUMNS, ROW_NUMBER), keys, strict=True)), **events.columns}
        self._groups.append({name: self._buffer(name, column) for name, column in columns.items()})
        self._end_row += len(events)
        size_bytes = self._buffered_bytes + sum(table.size_bytes for table in self._tables.values())
        is_long = self._end_row - self._first_row >= scale_buffer(SECTION_EVENTS_MAX)
        if is_long or size_bytes >= scale_buffer(SECTION_BYTES_MAX):
            self._write_section()

    def finish(self, sink: IO[bytes]) -> SeriesLocation:
        if self._groups:
            self._write_section()
        copied = [name for name in self.indexes if any(name in one.directories for one in self._sections)]
        extent = self._write(pack_checked(self._sections) if copied else b"")
        location = SeriesLocation([*self.indexes], copied, sink.tell(), extent)
        self._file.seek(0)
        shutil.copyfileobj(self._file, sink)
        return location

    def close(self) -> None:
        self._file.close()

    def _buffer(self, name: str, column: Column) -> Column:
        """Return the column with the section's dictionary, and in the narrowest type."""
        values: NDArray[Any] = column.values
        self._dtypes[name] = values.dtype.name
        if column.dictionary is not None:
            if name not in self._tables:
                add_strings(self._tables.setdefault(name, make_table()), [""])  # A null has the code 0.
            values = add_strings(self._tables[name], column.dictionary, values, column.is_null)
        values = _narrow(values) if values.dtype.kind == "i" else values
        self._buffered_bytes += values.nbytes + (0 if column.is_null is None else len(values))
        return Column(values, column.is_null, self._tables.get(name))

    def _write_section(self) -> None:
        groups, first_group = self._groups, self._sections[-1].groups[1] if self._sections else 0
        names = [name for name in groups[0] if all(name in group for group in groups)]
        columns = {name: concat_columns([group.pop(name) for group in groups]) for name in names}
        directories = {name: extent for name in self.indexes if (extent := self._write_copy(columns, name))}
        times, numbers = columns["_ts"].values, (first_group, first_group + len(groups))
        self._sections.append(SeriesSection(int(times[0]), int(times[-1]), len(times), numbers, directories))
        self._groups, self._tables, self._first_row, self._buffered_bytes = [], {}, self._end_row, 0

    def _write_copy(self, columns: Mapping[str, Column], index: str) -> Extent | None:
        """Write a section's frames and directory for one index, unless few events are in series that would gain."""
        ids, counts, order = _sort_series(columns[index])
        is_kept = counts <= SERIES_SHARE_MAX * len(columns[index])
        order, counts = order if is_kept.all() else order[is_kept.repeat(counts)], counts[is_kept]
        if 2 * counts[counts >= SERIES_EVENTS_MIN].sum() <= len(order):
            return None
        encoder = _FrameEncoder(ids[is_kept], counts, max(FRAME_EVENTS_MIN, PIECE_VALUES // len(columns)))
        columns = {
            name: Column(one.values[order], None if one.is_null is None else one.is_null[order], one.dictionary)
            for name, one in columns.items()
        }
        layouts = {name: encoder.add_column(column, self._dtypes[name]) for name, column in columns.items()}
        entries: list[tuple[int, ...]] = []
        unverified: list[SeriesFrame] = []
        times: NDArray[Any] = columns["_ts"].values
        bounds = (one.reduceat(times, encoder.frame_starts).tolist() for one in (np.minimum, np.maximum))
        verified_count = 0
        for (frame, start, end), first_ms, last_ms in zip(encoder.iter_frames(), *bounds, strict=True):
            packed = frame.pack()
            entries.append((frame.ids[0], frame.ids[-1], first_ms, last_ms, end - start, *self._write(packed)))
            unverified.append(SeriesFrame.unpack(packed))
            if end - verified_count >= VERIFIED_EVENTS or end == len(order):
                self._verify(_join_frames(unverified, layouts), layouts, columns, slice(verified_count, end))
                unverified, verified_count = [], end
        frames = pack_columns(np.array(entries, np.int64))
        directory = SeriesDirectory(layouts, encoder.plane_count, ids[~is_kept].tolist(), len(entries), frames)
        return self._write(pack_checked(directory))

    def _verify(
        self, frame: SeriesFrame, layouts: Mapping[str, ColumnLayout], columns: Mapping[str, Column], rows: slice
    ) -> None:
        heads = frame._replace(counts=[1] * len(frame.counts))
        for name, column in columns.items():
            layout = layouts[name]
            # Most tags are constant within a series, so one row of each piece has all their values.
            is_tag = name in self._tables and not (layout.nulls or layout.values.plane_count or layout.values.bias)
            found, expected = (heads if is_tag else frame).decode(layout), column.values[rows]
            values: NDArray[Any] = found.values
            if found.dictionary is not None:
                values = add_strings(self._tables[name], found.dictionary).take(values)
                values = _narrow(values).repeat(frame.counts) if is_tag else values
            elif values.dtype == np.float64:
                values, expected = values.view(np.int64), expected.view(np.int64)
            is_null = False if column.is_null is None else column.is_null[rows]
            if np.any(values != expected) or np.any(is_null != (False if found.is_null is None else found.is_null)):
                raise DamagedRunError(f"The series copy of column {name} differs from the run's events.")

    def _write(self, packed: bytes) -> Extent:
        return self._file.tell(), self._file.write(packed)


class _FrameEncoder:
    """Encodes columns that have the rows of series with these ids and counts, in this order."""

    def __init__(self, ids: Int64Array, counts: Int64Array, piece_events: int) -> None:
        self._row_count = int(counts.sum())
        piece_counts = -(-counts // piece_events)
        self._ids = ids.repeat(piece_counts)
        self._counts = (counts // piece_counts).repeat(piece_counts)
        self._counts[piece_counts.cumsum() - 1] += counts % piece_counts
        self._starts = self._counts.cumsum() - self._counts
        is_long = (counts >= FRAME_EVENTS_MIN).repeat(piece_counts)
        begins_frame = is_long | np.roll(is_long, 1) | (np.diff(self._starts // FRAME_EVENTS_MIN, prepend=-1) > 0)
        self._first_pieces = np.flatnonzero(begins_frame)
        self.frame_starts = self._starts[begins_frame]
        self._firsts: list[Int64Array] = []
        self._planes = bytearray()
        self._dictionaries: list[list[list[bytes]]] = []

    @property
    def plane_count(self) -> int:
        return len(self._planes) // self._row_count

    def add_column(self, column: Column, dtype: str) -> ColumnLayout:
        values: NDArray[Any] = column.values
        nulls = None if column.is_null is None else self._add_stream(column.is_null)
        if column.dictionary is not None:
            codes = self._add_dictionaries(values, column.dictionary)
            return ColumnLayout(dtype, self._add_stream(codes), nulls, len(self._dictionaries) - 1)
        if values.dtype != np.float64:
            return ColumnLayout(dtype, self._add_stream(values), nulls)
        sample = _sample(values if column.is_null is None else values[~column.is_null])
        for scale in (10**decimals for decimals in range(DECIMALS_MAX + 1)):
            if np.count_nonzero(_scale(sample, scale)[1]) <= len(sample) // 32:
                scaled, errors = map(self._add_stream, _scale(values, scale))
                return ColumnLayout(dtype, scaled, nulls, None, scale, errors)
        return ColumnLayout(dtype, self._add_stream(values.view(np.int64)), nulls)

    def iter_frames(self) -> Iterator[tuple[SeriesFrame, int, int]]:
        """Yield each frame with its range of rows."""
        firsts, planes = np.stack(self._firsts), np.frombuffer(self._planes, np.uint8).reshape(-1, self._row_count)
        ids, counts, end = self._ids.tolist(), self._counts.tolist(), 0
        for number, pieces in enumerate(pairwise([*self._first_pieces.tolist(), len(ids)])):
            at, dictionaries = slice(*pieces), [one[number] for one in self._dictionaries]
            start, end = end, end + sum(counts[at])
            yield SeriesFrame(ids[at], counts[at], firsts[:, at], planes[:, start:end], dictionaries), start, end

    def _add_stream(self, values: NDArray[Any]) -> StreamLayout:
        self._firsts.append(values[self._starts].astype(np.int64))
        if values.itemsize == 1 and not values.any():
            return StreamLayout(len(self._firsts) - 1, self.plane_count, 0, 0)
        steps = np.zeros(len(values), f"<i{min(8, 4 * values.itemsize)}")
        np.subtract(values[1:], values[:-1], out=steps[1:], dtype=steps.dtype)
        sample = np.sort(_sample(steps))
        usual = steps[self._starts] = int(sample[len(sample) // 2])
        spread = max(int(steps.max()) - usual, usual - int(steps.min()))
        width = min(8, spread and spread.bit_length() // 8 + 1)
        # With 0x7F in each byte of the usual step, a small deviation in either direction changes only one plane.
        width += width < 8 and spread > int.from_bytes(b"\x7f" * width)
        bias = (usual - int.from_bytes(b"\x7f" * width) + 2**63) % 2**64 - 2**63
        layout = StreamLayout(len(self._firsts) - 1, self.plane_count, width, bias)
        steps -= bias
        for byte in range(width):
            self._planes += steps.view(np.uint8)[byte :: steps.itemsize].copy().data
        return layout

    def _add_dictionaries(self, codes: NDArray[Any], strings: Sequence[str]) -> NDArray[Any]:
        """Give each frame a dictionary of its own strings, and return the codes into those."""
        is_change = np.concatenate([[True], codes[1:] != codes[:-1]])
        is_change[self.frame_starts] = True
        changes = np.flatnonzero(is_change)
        frames = self.frame_starts.searchsorted(changes, "right") - 1
        pairs, ranks = _rank(frames * len(strings) + codes[changes])
        edges = pairs.searchsorted(np.arange(len(self.frame_starts) + 1) * len(strings))
        texts = np.array([*map(str_to_key, strings)], object)[pairs % len(strings)]
        self._dictionaries.append([texts[start:end].tolist() for start, end in pairwise(edges.tolist())])
        return _narrow(ranks - edges[frames]).repeat(np.diff(changes, append=len(codes)))


def _sort_series(column: Column) -> tuple[Int64Array, Int64Array, Int64Array]:
    """Return the ascending ids of a column's series, their numbers of events, and their rows. Nulls are in none."""
    rows = None if column.is_null is None else np.flatnonzero(~column.is_null)
    codes: NDArray[Any] = column.values if rows is None else column.values[rows]
    if (distinct := column.dictionary) is None:
        values, codes = _rank(codes)
        distinct = values.tolist()
    ids, numbers = np.unique(np.array(compute_ids(distinct), np.int64), return_inverse=True)
    series = _narrow(numbers)[codes]  # numpy has a radix sort for up to 16 bits.
    order = np.argsort(series, kind="stable")
    counts = np.bincount(series, minlength=len(ids))
    return ids[counts > 0], counts[counts > 0], order if rows is None else rows[order]


def _rank(values: NDArray[Any]) -> tuple[NDArray[Any], Int64Array]:
    """Return the distinct values in ascending order, and the index of each value in them."""
    if values.dtype.kind != "i" or not 0 <= values.min(initial=0) <= values.max(initial=0) < len(values):
        return np.unique(values, return_inverse=True)
    is_used = np.bincount(values) > 0
    return np.flatnonzero(is_used), (is_used.cumsum() - 1).take(values)


def _narrow(values: NDArray[Any]) -> NDArray[Any]:
    return values.astype(np.min_scalar_type(min(int(values.min(initial=0)), ~int(values.max(initial=0)))))


def _sample(values: NDArray[Any]) -> NDArray[Any]:
    return values[:: len(values) // SAMPLE_COUNT | 1]


def _scale(values: NDArray[np.float64], scale: int) -> tuple[Int64Array, Int64Array]:
    """Return the streams `values` and `errors` of doubles."""
    with np.errstate(all="ignore"):  # The errors correct any result of an overflow.
        work = values * scale
        scaled = np.rint(work, out=work).astype(np.int64)
    errors = np.divide(scaled, scale, out=work).view(np.int64)
    errors ^= values.view(np.int64)
    return _narrow(scaled), _narrow(errors.byteswap(inplace=True))


def _join_frames(frames: Sequence[SeriesFrame], layouts: Mapping[str, ColumnLayout]) -> SeriesFrame:
    """Concatenate frames, because decoding them one by one costs several times as much."""
    firsts, dictionaries = np.hstack([one.firsts for one in frames]), list[list[bytes]]()
    for layout in layouts.values():
        if layout.dictionary is not None:
            own = [one.dictionaries[layout.dictionary] for one in frames]
            firsts[layout.values.number] += np.cumsum([0, *map(len, own[:-1])]).repeat([len(one.ids) for one in frames])
            dictionaries.append([text for one in own for text in one])
    counts = [count for one in frames for count in one.counts]
    return SeriesFrame([], counts, firsts, np.hstack([one.planes for one in frames]), dictionaries)
