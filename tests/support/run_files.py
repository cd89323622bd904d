"""Writes a run in one call, for tests that need no seal job."""

from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import pyarrow as pa

from store.model.schema import Schema
from store.runs.format import compute_digest
from store.runs.manifest import RunDescription, RunKind
from store.runs.writer import DIGEST_MASK, RunWriter


def write_run(
    path: Path,
    kind: RunKind,
    schema: Schema | None,
    batches: Iterable[pa.RecordBatch],
    metadata: Mapping[str, bytes] | None = None,
    *,
    field_ids: Sequence[int] = (),
) -> RunDescription:
    """Write a run from batches in event order that have the columns of `format.record_schema`.

    `metadata` has additional footer entries, which are stored with `format.encode_metadata`.
    """
    digest = 0
    with RunWriter(path, kind, schema, field_ids=field_ids) as writer:
        for batch in batches:
            digest += compute_digest(batch)
            writer.append(batch)
        return writer.finish(digest & DIGEST_MASK, metadata)
