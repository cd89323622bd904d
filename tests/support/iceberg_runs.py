"""Writes run files like those of a node, without a node, for tests of the Iceberg export."""

from dataclasses import replace
from itertools import count
from pathlib import Path
from uuid import UUID, uuid4

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from pyiceberg.catalog import Catalog
from pyiceberg.manifest import DataFile
from pyiceberg.table import Table

from sharding.files.registry import exports_folder
from store.model.field_ids import FieldIds, select_ids
from store.model.schema import Schema
from store.runs.format import LATE_COLUMNS, record_schema
from store.runs.manifest import RunKind
from store.runs.timestamp_units import in_milliseconds
from tests.store.history import SCHEMA, in_order, make_trades, raw_batch
from tests.support.old_runs import writing_old_runs
from timesplit.iceberg import tables
from timesplit.iceberg.columns import StoredFile, read_run, to_data_file
from timesplit.iceberg.hidden_rows import NOTHING_HIDDEN
from timesplit.iceberg.schemas import ExportedSchema
from timesplit.iceberg.tables import ExportResult, ExportSource, export

from .run_files import write_run

NAME = ("timesplit", "trades")
EVENTS = 300
STEP_MS = 1_000


class Runs:
    """A stream's runs in a folder. `current` lists those that the node would report. Offsets are unique."""

    def __init__(self, folder: Path) -> None:
        self.id = str(uuid4())
        self.folder = folder / "a data directory" / "topics" / self.id
        self.exports = exports_folder(self.folder.parent, UUID(self.id).bytes)
        self.current: list[Path] = []
        self.hidden = NOTHING_HIDDEN
        self._numbers = count()
        self.field_ids = FieldIds.create(SCHEMA.declared())

    def add(
        self,
        schema: Schema | None = SCHEMA,
        *,
        after_ms: int = 0,
        is_old: bool = False,
        is_late: bool = False,
        has_ids: bool = True,
    ) -> Path:
        """Add a run that starts `EVENTS` seconds after the previous one. `is_old` selects data format 6.

        The events of a late run have the timestamps of the first run.
        """
        number = next(self._numbers)
        shift = 0 if is_late else number * EVENTS * STEP_MS + after_ms
        events = make_trades(EVENTS, seed=number, late_ms=0, step_ms=STEP_MS)
        moved = [
            replace(event, timestamp_ms=event.timestamp_ms + shift, offset=number * EVENTS + row)
            for row, event in enumerate(events)
        ]
        batch = raw_batch(in_order(moved))
        if is_late:
            ticks = [pa.array([number] * EVENTS)] * len(LATE_COLUMNS)
            batch = pa.RecordBatch.from_arrays([*batch.columns, *ticks], schema=record_schema(is_late=True))
        return self._write(self.folder / str(number), "", batch, schema, is_old=is_old, has_ids=has_ids)

    def merge(self, *paths: Path, without_key: bytes | None = None) -> Path:
        """Replace these runs with one merged run, and delete their files."""
        records = record_schema(is_late=paths[0].name.startswith("late"))
        rows = pa.concat_tables(in_milliseconds(pq.read_table(path, columns=records.names)) for path in paths)
        if without_key is not None:
            rows = rows.filter(pc.not_equal(rows["_key"], without_key).fill_null(True))
        rows = rows.sort_by([(name, "ascending") for name in ("_ts", "_partition", "_offset")])
        for path in paths:
            self.current.remove(path)
            path.unlink()
        (batch,) = rows.cast(records).combine_chunks().to_batches()
        return self._write(paths[-1].parent, f"-{uuid4().int % 10**9}", batch, SCHEMA, is_old=False)

    def export(self, catalog: Catalog, name: tuple[str, ...] = NAME) -> ExportResult:
        return export(catalog, name, self.stream())

    def stream(self) -> ExportSource:
        return ExportSource(
            topic="trades", topic_id=self.id, runs=self.current, exports=self.exports, hidden=self.hidden
        )

    def _write(
        self,
        folder: Path,
        suffix: str,
        batch: pa.RecordBatch,
        schema: Schema | None,
        *,
        is_old: bool,
        has_ids: bool = True,
    ) -> Path:
        kind = RunKind.LATE if "_tick" in batch.schema.names else RunKind.MAIN
        path = folder / f"{kind.value}{suffix}.parquet"
        folder.mkdir(parents=True, exist_ok=True)
        attributes = {} if schema is None else schema.declared()
        self.field_ids = self.field_ids.extend(attributes)
        ids = select_ids(self.field_ids, attributes) if has_ids and not is_old else []
        with writing_old_runs(unit="ms" if is_old else "us"):
            write_run(path, kind, schema, [batch], field_ids=ids)
        self.current.append(path)
        return path


def export_as_format_6(
    catalog: Catalog, stream: ExportSource, symbol_bound: bytes, name: tuple[str, ...] = NAME
) -> Table:
    """Create a table as releases up to data format 6 did: it names the node's runs, with bounds of attributes."""
    runs = [read_run(path) for path in stream.runs]
    schema = ExportedSchema(changes := tables._create_table(catalog, name, stream))
    schema.add_runs(runs, runs[-1])
    ids = schema.ids
    for run in runs:
        file: DataFile = to_data_file(StoredFile(f"file://{run.path}", run.path.stat().st_size, run.footer), ids)
        for bounds in (file.lower_bounds, file.upper_bounds):
            time_us = int.from_bytes(bounds[ids["_ts"]], "little") * 1_000
            bounds |= {ids["_ts"]: time_us.to_bytes(8, "little"), ids["symbol"]: symbol_bound}
        with changes.update_snapshot().merge_append() as files:
            files.append_data_file(file)
    return changes.commit_transaction()
