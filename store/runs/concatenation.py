"""Concatenates main runs by copying their encoded row groups (docs/decisions/0132).

The result is an ordinary run. Its footer and description are joined from those of the inputs. Only a series copy is
built again, because it has row numbers, and because longer sections need fewer reads.

No record is decoded, so the content digest is not computed again. Instead, the copied bytes must match the inputs'
SHA-256, and Arrow must find every column chunk and Bloom filter where its bytes were written.

Memory use is the footers, plus the attributes of one row group and one section for a series copy.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

import hashlib
import os
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final, cast

import numpy as np

from ..encoding.int_columns import pack_columns
from ..errors import DamagedRunError
from ..model import summaries as aggregates
from ..model.blocks import Block, Int64Array
from ..model.schema import Schema
from ..model.time_agreement import TimeProfile
from .format import (
    FOOTER_KEY,
    FORMAT,
    KEY_COLUMNS,
    TRAILER_BYTES,
    FooterGroup,
    RunFooter,
    arrow_to_column,
    encode_metadata,
    extract_keys,
    measure_footer,
    run_schema,
)
from .manifest import MistypedCount, RunDescription, RunKind, SeriesLocation
from .parquet_footers import MAGIC, FooterJoiner, UnjoinableFooterError
from .reader import RunFile
from .series_writer import SeriesWriter
from .writer import DIGEST_MASK, PIECE_BYTES, HashingFile, append_series, measure_fill, parquet_writer

if TYPE_CHECKING:
    import pyarrow as pa
    import pyarrow.parquet as pq

# Queries pay for each row group, and a copy keeps the short last one of each input. With this average fill, it has at
# most half as many again as a rewrite.
FILL_MIN: Final = 2 / 3
ARROW_SCHEMA_KEY: Final = b"ARROW:schema"


def plan_concatenation(
    runs: Sequence[RunFile], schema: Schema | None, file_schema: pa.Schema, metadata: Mapping[str, bytes]
) -> Concatenation | None:
    """Prepare to copy all rows of intact main runs, or return None if they must be encoded again.

    The runs must have the attribute definitions and the Bloom filters of `schema`. `file_schema` is the result of
    `writer.make_file_schema`, and `metadata` has additional footer entries. Raises DamagedRunError or OSError.
    """
    import pyarrow.parquet as pq

    # A rewrite gives a run from before data format 9 the summaries, counts and profiles that it lacks.
    if any(run.mistyped is None for run in runs) or not _are_row_groups_full(runs):
        return None

    footer = _join_run_footers(runs)
    entries = {key: encode_metadata(data) for key, data in metadata.items()}
    empty_file = BytesIO()
    with parquet_writer(empty_file, file_schema, ()) as writer:
        writer.add_key_value_metadata({FOOTER_KEY: footer.pack(), **entries})

    # Only the Arrow schema has the digests of definitions.
    arrow_schema = _get_arrow_schema(pq.read_metadata(empty_file))
    if any(_get_arrow_schema(run.parquet_metadata) != arrow_schema for run in runs):
        return None

    joiner = FooterJoiner(_read_parquet_footer(empty_file))
    try:
        for run in runs:
            with run.path.open("rb") as file:
                joiner.add(_read_parquet_footer(file))
    except UnjoinableFooterError:
        return None
    return Concatenation(runs, schema, footer, joiner)


@dataclass(frozen=True, slots=True)
class Concatenation:
    """The inputs and the footers of a run that is yet to be written."""

    runs: Sequence[RunFile]
    schema: Schema | None
    footer: RunFooter
    joiner: FooterJoiner

    def write(self, path: Path, attachment: Path | None) -> RunDescription:
        """Write, fsync and verify the run. Raises DamagedRunError or OSError, and then leaves the file to the caller.

        The bytes of `attachment` are put before the footer.
        """
        shifts: list[int] = []
        with closing(HashingFile(path)) as sink:
            sink.write(MAGIC)
            for run, body_bytes in zip(self.runs, self.joiner.body_sizes, strict=True):
                shifts.append(sink.tell() - len(MAGIC))
                _copy_body(run, body_bytes, sink)
            series = self._write_series(sink, path.parent)
            if attachment is not None:
                with attachment.open("rb") as file:
                    shutil.copyfileobj(file, sink)
            sink.write(self.joiner.finish())
            size_bytes, sha256 = sink.finish()

        inputs = [run.description for run in self.runs]
        description = RunDescription(
            name=path.name,
            kind=RunKind.MAIN,
            row_count=self.footer.row_count,
            size_bytes=size_bytes,
            sha256=sha256,
            first_ms=self.footer.groups[0].first[0],
            last_ms=self.footer.groups[-1].last[0],
            digest=self.footer.digest,
            packed_summary=aggregates.merge_all((run.summary for run in inputs), ()).pack(),
            mistyped=_add_fault_counts(inputs),
            times=_join_time_profiles(inputs),
            counts_all_faults=True,
            series=series,
        )
        self._verify(RunFile(path, description), shifts)
        return description

    def _write_series(self, sink: HashingFile, folder: Path) -> SeriesLocation | None:
        if self.schema is None or not self.schema.series:
            return None
        import pyarrow as pa

        types = self.schema.attributes
        names = list(dict.fromkeys([*KEY_COLUMNS, *types, *self.schema.series]))
        all_fields = run_schema(self.schema, is_late=False)
        fields = pa.schema([all_fields.field(name) for name in names])
        with closing(SeriesWriter(self.schema.series, folder)) as series:
            for run in self.runs:
                for stored in run.raw_groups(names):
                    rows = stored.select(names).cast(fields).combine_chunks()
                    keys = extract_keys(rows)
                    numbers = {name: arrow_to_column(rows.column(name)) for name in types if not types[name].is_text}
                    append_series(series, types, rows, Block(keys.timestamps, keys.partitions, keys.offsets, numbers))
                run.release_descriptors()
            return series.finish(cast("IO[bytes]", sink))

    def _verify(self, written: RunFile, shifts: Sequence[int]) -> None:
        """Read the file back, and compare its footer with those of the inputs, all as Arrow parses them."""
        written.check_bytes()
        # A sum that has overflowed may be NaN, which equals itself only when it is encoded.
        if written.footer.pack() != self.footer.pack():
            raise DamagedRunError(f"{written.path.name}: the footer differs from the one that was written.")
        first_group = 0
        for run, shift in zip(self.runs, shifts, strict=True):
            for group in range(run.group_count):
                original = run.parquet_metadata.row_group(group)
                copied = written.parquet_metadata.row_group(first_group + group)
                if list(_locate_chunks(copied, 0)) != list(_locate_chunks(original, shift)):
                    raise DamagedRunError(
                        f"{written.path.name}: row group {first_group + group} is not where its bytes were written."
                    )
            first_group += run.group_count


def _are_row_groups_full(runs: Sequence[RunFile]) -> bool:
    fills: list[float] = []
    for run in runs:
        for group in range(run.group_count):
            row_group = run.parquet_metadata.row_group(group)
            fills.append(measure_fill(row_group.num_rows, row_group.total_byte_size))
    return bool(fills) and sum(fills) >= FILL_MIN * len(fills)


def _get_arrow_schema(metadata: pq.FileMetaData) -> bytes | None:
    return (metadata.metadata or {}).get(ARROW_SCHEMA_KEY)


def _read_parquet_footer(file: IO[bytes]) -> bytes:
    file.seek(-TRAILER_BYTES, os.SEEK_END)
    footer_bytes = measure_footer(file.read(TRAILER_BYTES))
    file.seek(-footer_bytes, os.SEEK_END)
    return file.read(footer_bytes - TRAILER_BYTES)


def _join_run_footers(runs: Sequence[RunFile]) -> RunFooter:
    """Join Timesplit's footers. Raises DamagedRunError if the runs are not in event order."""
    groups: list[FooterGroup] = []
    interval_parts: list[Int64Array] = []
    for run in runs:
        added = run.footer.groups
        if groups and added and groups[-1].last >= added[0].first:
            raise DamagedRunError(
                f"Run {run.path.name} begins with the event {added[0].first}, but the previous run ends with"
                f" {groups[-1].last}."
            )
        renumbered = run.intervals().copy()
        renumbered[:, 0] += len(groups)
        interval_parts.append(renumbered)
        groups += added
    intervals = np.concatenate(interval_parts)
    return RunFooter(
        format=FORMAT,
        kind=RunKind.MAIN,
        row_count=sum(run.count for run in runs),
        digest=sum(run.description.digest for run in runs) & DIGEST_MASK,
        attributes=runs[-1].footer.attributes,
        groups=groups,
        interval_count=len(intervals),
        intervals=pack_columns(intervals),
    )


def _copy_body(run: RunFile, body_bytes: int, sink: HashingFile) -> None:
    """Copy a run's column chunks and Bloom filters. The SHA-256 is of the very bytes that are copied."""
    digest = hashlib.sha256()
    left_bytes = body_bytes
    with run.path.open("rb") as file:
        digest.update(file.read(len(MAGIC)))
        while piece := file.read(PIECE_BYTES):
            digest.update(piece)
            left_bytes -= sink.write(piece[:left_bytes])
    if left_bytes or digest.hexdigest() != run.description.sha256:
        raise DamagedRunError(f"The bytes copied from run {run.path.name} do not match the SHA-256 in its manifest.")


def _locate_chunks(row_group: pq.RowGroupMetaData, shift: int) -> Iterator[object]:
    """Yield the offsets plus `shift`, and the sizes, of each column chunk and its Bloom filter."""
    for column in range(row_group.num_columns):
        chunk = row_group.column(column)
        # pyarrow's stubs lack the fields of Bloom filters.
        filter_offset, filter_bytes = chunk.bloom_filter_offset, chunk.bloom_filter_length  # pyright: ignore[reportAttributeAccessIssue] - see above
        offsets = (chunk.dictionary_page_offset, chunk.data_page_offset, filter_offset)
        shifted = [None if offset is None else offset + shift for offset in offsets]
        yield shifted, chunk.num_values, chunk.total_compressed_size, filter_bytes


def _add_fault_counts(runs: Sequence[RunDescription]) -> dict[str, MistypedCount]:
    """Add up the faults of runs that are in event order."""
    totals: dict[str, MistypedCount] = {}
    for run in runs:
        for key, added in (run.mistyped or {}).items():
            before = totals.get(key, MistypedCount(0, added.first_ms, added.last_ms))
            totals[key] = MistypedCount(before.count + added.count, before.first_ms, added.last_ms)
    return totals


def _join_time_profiles(runs: Sequence[RunDescription]) -> dict[str, TimeProfile]:
    """Return the profile of each timestamp attribute for which all runs have one."""
    joined: dict[str, TimeProfile] = {}
    for name in runs[0].times:
        profiles = [run.times[name] for run in runs if name in run.times]
        if len(profiles) == len(runs):
            joined[name] = TimeProfile(
                agreement=min(profile.agreement for profile in profiles),
                first_ms=min(profile.first_ms for profile in profiles),
                last_ms=max(profile.last_ms for profile in profiles),
            )
    return joined
