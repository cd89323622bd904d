"""Runs and manifests as earlier data formats wrote them, for the tests of their readers.

The context managers also apply to in-process nodes, whose jobs run in threads, but not to worker processes.
"""

from collections.abc import Generator
from contextlib import contextmanager
from typing import Literal
from unittest.mock import patch

import numpy as np
import pyarrow as pa
from msgspec.structs import replace

from sharding.streams.runs.seal_runner import SealRunner
from store.decoding.attributes import AttributeDecoder
from store.decoding.faults import Fault, split_key
from store.jobs import run_merge_job, seal_job
from store.model.blocks import Column
from store.runs import writer
from store.runs.manifest import SplitManifest


@contextmanager
def writing_old_runs(*, unit: Literal["ms", "us"] = "us", is_guarded: bool = False) -> Generator[None]:
    """Write runs with timestamps in `unit`, and with the mark that `store.runs.timestamp_units` describes."""
    make_file_schema = writer.make_file_schema

    def make_old_schema(kind, schema, field_ids, wanted_unit):
        fields = make_file_schema(kind, schema, field_ids, wanted_unit if unit == "us" else "ms")
        return _add_guard(fields) if is_guarded else fields

    with (
        patch.object(writer, "make_file_schema", make_old_schema),
        patch.object(run_merge_job, "make_file_schema", make_old_schema),
    ):
        yield


def _add_guard(fields: pa.Schema) -> pa.Schema:
    timestamp = fields.field("_ts")
    timestamp = timestamp.with_metadata({**(timestamp.metadata or {}), b"timesplit.fixed_unit": b"false"})
    if timestamp.type.unit == "ms":
        timestamp = timestamp.with_type(pa.timestamp("ms", "+00:00"))
    return fields.set(fields.get_field_index("_ts"), timestamp)


class _UnconvertingDecoder(AttributeDecoder):
    """Makes converted values null, and counts them, markers and narrow numbers as mistyped."""

    def decode_parts(self, records, *, is_brief=False):
        decoded = super().decode_parts(records, is_brief=is_brief)
        for name, column in decoded.columns.items():
            decoded.faults.pop(Fault.NARROW + name, None)
            masks = [one[name] for one in (decoded.is_converted, decoded.is_marker, decoded.is_mistyped) if name in one]
            if masks:
                is_mistyped = decoded.faults[name] = np.logical_or.reduce(masks)
                column.values[is_mistyped] = 0
                is_null = is_mistyped if column.is_null is None else is_mistyped | column.is_null
                decoded.columns[name] = Column(column.values, is_null, column.dictionary)
        return decoded._replace(columns=self._complete(decoded.columns))


@contextmanager
def sealing_without_conversion() -> Generator[None]:
    """Seal runs as release 0.5 does."""
    with patch.object(writer, "AttributeDecoder", _UnconvertingDecoder), patch.object(seal_job, "DECODER_VERSION", 2):
        yield


def to_format_8(manifest: SplitManifest) -> SplitManifest:
    """Return the manifest without the counts of other faults than mistyped values, and without profiles of times."""
    runs = []
    for run in manifest.runs:
        mistyped = {key: count for key, count in run.mistyped.items() if split_key(key)[1] == key}
        runs.append(replace(run, mistyped=mistyped, counts_all_faults=False, times={}))
    return replace(manifest, runs=runs, parts=[replace(part, read_from=None) for part in manifest.parts])


def to_format_7(manifest: SplitManifest) -> SplitManifest:
    """Return the manifest without any counts of faults, and without the lists of writers."""
    manifest = to_format_8(manifest)
    return replace(manifest, runs=[replace(run, mistyped=None, writers=None) for run in manifest.runs])


def seal_old_runs(monkeypatch, convert):
    """Make in-process nodes seal runs whose manifests `convert` has turned into those of an earlier format."""
    merge = SealRunner._merge

    async def merge_and_convert(runner, job):
        return convert(await merge(runner, job))

    monkeypatch.setattr(SealRunner, "_merge", merge_and_convert)
