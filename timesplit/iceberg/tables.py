"""Bringing an Iceberg table up to date with the runs of a stream.

After an export the table holds exactly the visible rows of the runs that were given. The catalog takes the whole change
in one commit or not at all. If another export was faster, the difference is computed again, so no row is added twice.

One commit adds up to three snapshots (`changes`). If another engine has added delete files, a `replace` snapshot before
these removes them. One after them lists files again if the schema's change requires that (`find_misread`).
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from pyiceberg.catalog import Catalog
from pyiceberg.exceptions import (
    CommitFailedException,
    CommitStateUnknownException,
    NoSuchTableError,
    TableAlreadyExistsError,
)
from pyiceberg.table import Table, TableProperties, Transaction
from pyiceberg.table.snapshots import Operation

from sharding.streams.runs.exported_files import ExportedName

from .changes import ChangeWriter
from .cleanup import Cleanup, base_name
from .columns import READER_PROPERTIES, Run, read_run
from .data_files import TableDataFolder
from .errors import IcebergError
from .hidden_rows import NOTHING_HIDDEN, HiddenRows
from .progress import PROPERTY_OF, TIME, TOPIC_ID, advance, progress_properties, read_positions, read_progress
from .schemas import ExportedSchema, make_initial_schema
from .snapshots import SnapshotWriter, expired_snapshots, find_misread
from .uploaded_runs import UploadedRuns

ATTEMPTS_MAX: Final = 5
LOCAL: Final = "file:"
PROPERTIES: Final[Mapping[str, str]] = {
    # The export expires snapshots and deletes files itself.
    "gc.enabled": "false",
    # pyiceberg would append the same files again after another export had done so.
    TableProperties.COMMIT_NUM_RETRIES: "0",
    # Each export that changes the table writes another metadata file.
    TableProperties.METADATA_DELETE_AFTER_COMMIT_ENABLED: "true",
    TableProperties.METADATA_PREVIOUS_VERSIONS_MAX: "20",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class ExportSource:
    """The input of an export: a topic's current runs. `exports` is the topic's folder for data files."""

    topic: str
    topic_id: str
    runs: Sequence[Path]
    exports: Path
    hidden: HiddenRows = NOTHING_HIDDEN
    uploaded: UploadedRuns = field(default_factory=UploadedRuns)


@dataclass(frozen=True, slots=True, kw_only=True)
class ExportResult:
    """The result of an export. `metadata` locates the table's metadata file, for engines without a catalog."""

    added: int
    removed: int
    files: int
    rows: int
    metadata: str
    warnings: Sequence[str]


def export(catalog: Catalog, name: tuple[str, ...], stream: ExportSource) -> ExportResult:
    """Create or update the table `name`, retrying if another export commits first. Blocks.

    Raises IcebergError and the errors of the catalog.
    """
    for attempt in range(1, ATTEMPTS_MAX + 1):
        # If another export was faster, or the outcome of the commit is unknown, the next attempt rereads the table.
        with suppress(CommitFailedException, CommitStateUnknownException, TableAlreadyExistsError):
            try:
                return _export(catalog, name, stream)
            except FileNotFoundError:
                # A faster export or an erasure may have deleted a file of this attempt.
                if attempt == ATTEMPTS_MAX:
                    raise
    raise IcebergError(f"Table {'.'.join(name)} was modified concurrently {ATTEMPTS_MAX} times in a row. Try again.")


def _export(catalog: Catalog, name: tuple[str, ...], stream: ExportSource) -> ExportResult:
    if (loaded := _find_table(catalog, name, stream)) is not None:
        update = _TableUpdate(loaded.transaction(), stream)
    elif any(_read_runs([path], stream) for path in stream.runs):
        update = _TableUpdate(_create_table(catalog, name, stream), stream)
    else:
        raise IcebergError(f"Topic {stream.topic} has no events in sealed splits yet. See `timesplit splits`.")
    return update.run()


def _read_runs(paths: Sequence[Path], stream: ExportSource) -> list[Run]:
    """Return the runs that have visible rows."""
    runs = (read_run(stream.uploaded.open(path), stream.hidden) for path in paths)
    return [run for run in runs if run.footer.num_rows > run.hidden_count]


class _TableUpdate:
    """One attempt to bring a table up to date."""

    def __init__(self, changes: Transaction, stream: ExportSource) -> None:
        self._changes = changes
        self._schema = ExportedSchema(changes)
        self._warnings: list[str] = []
        self._stream = stream
        # For a new table, only the transaction has the credentials that a REST catalog may have sent.
        self._table = table = changes._table  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - see above
        new_location = table.location_provider().new_metadata_location
        self._snapshots = SnapshotWriter(changes, table.io, new_location)
        self._folder = TableDataFolder(stream.exports, table.location().rstrip("/"), stream.hidden, stream.uploaded)
        self._cleanup = Cleanup(table, new_location("").rstrip("/"), self._folder.location)
        self._progress = read_progress(table.properties)

    def run(self) -> ExportResult:
        try:
            added, removed = self._stage()
        except BaseException:
            self._folder.discard()
            raise
        table = self._table
        if self._snapshots.added_count:
            try:
                table = self._changes.commit_transaction()
            except CommitFailedException, TableAlreadyExistsError:
                self._folder.discard()
                raise
            self._cleanup.delete_unused(table.snapshots())
        files = self._snapshots.files.values()
        return ExportResult(
            added=added,
            removed=removed,
            files=len(files),
            rows=sum(file.record_count for file in files),
            metadata=table.metadata_location,
            warnings=[*self._warnings, *self._cleanup.warnings, *self._describe_local_files()],
        )

    def _describe_local_files(self) -> list[str]:
        if not self._stream.uploaded.locations:
            return []
        count = sum(location.startswith(LOCAL) for location in self._snapshots.files)
        warning = (
            f"{count} of the table's files are in {self._stream.exports} instead of the object store, because their"
            " runs are not uploaded yet or had to be copied. Readers need access to that folder too."
        )
        return [warning] if count else []

    def _stage(self) -> tuple[int, int]:
        """Create the data files and the snapshots; return how many runs are added and how many files removed."""
        current_files, metadata = self._snapshots.files, self._table.metadata
        if missing := {name: text for name, text in READER_PROPERTIES.items() if name not in metadata.properties}:
            self._changes.set_properties(missing)
        required = self._required_files()
        sources = {
            one: self._folder.identify(one)
            or (None if self._cleanup.is_missing(one) else ExportedName.parse(base_name(one)))
            for one in current_files
        }
        unchanged = {
            location: source
            for location, source in sources.items()
            if source is not None
            and source in required
            and not (location.startswith(LOCAL) and self._folder.is_outdated(base_name(location), required[source]))
        }
        obsolete = [file for location, file in current_files.items() if location not in unchanged]
        runs = _read_runs([required[source] for source in sorted(required.keys() - unchanged.values())], self._stream)
        if runs:
            runs = self._schema.add_runs(runs, read_run(self._stream.uploaded.open(self._stream.runs[-1])))
        if count := sum(run.has_other_ids for run in runs):
            self._warnings.append(
                f"{count} of the new runs had to be copied, because the table has other field ids. To avoid copies, run"
                f" `timesplit splits {self._stream.topic} --rewrite`, and then export to a new table."
            )
        # Releases up to data format 6 listed the node's own files, with bounds of all attributes and without progress.
        local = (file for file in obsolete if file.file_path.startswith(LOCAL))
        listed_runs = [file for file in local if f"/topics/{self._stream.topic_id}/" in file.file_path]
        is_legacy = bool(listed_runs or (metadata.snapshots and PROPERTY_OF[TIME] not in metadata.properties))
        self._progress = advance(self._progress, (read_positions(file, self._schema.ids) for file in listed_runs))
        writer = ChangeWriter(self._snapshots, self._schema.ids, self._progress, self._folder.add)
        if is_legacy:
            old_rows = [(run, file) for run in runs if (file := writer.make_file(run, writer.old_part(run)))]
            self._snapshots.restart([file for _, file in old_rows], obsolete)
            parts = [file for run, file in old_rows if writer.new_part(run)]
            writer.stage([run for run in runs if writer.new_part(run)], parts)
        else:
            expired = expired_snapshots(metadata, datetime.now(UTC))
            self._snapshots.expire(expired)
            if self._snapshots.had_delete_files:
                self._snapshots.add(Operation.REPLACE)
            writer.stage(runs, obsolete)
            kept = {location: current_files[location] for location in unchanged}
            if again := [kept[one] for one in sorted(find_misread(kept, metadata, self._changes.table_metadata))]:
                self._snapshots.add(Operation.REPLACE, again, again)
            retained = [one for one in metadata.snapshots if one.snapshot_id not in expired]
            if not self._snapshots.added_count and (missing or self._cleanup.is_due(retained)):
                self._snapshots.add(Operation.REPLACE)
        self._changes.set_properties(progress_properties(advance(self._progress, (run.positions for run in runs))))
        return len(runs), len(obsolete)

    def _required_files(self) -> dict[ExportedName, Path]:
        """Return the runs by the name that their data files must have. Runs are opened only if rows are hidden."""
        if not self._stream.hidden.end_offset:
            return {ExportedName.from_run(path): path for path in self._stream.runs}
        runs = ((path, run) for path in self._stream.runs for run in _read_runs([path], self._stream))
        return {self._folder.name_file(run): path for path, run in runs}


def _find_table(catalog: Catalog, name: tuple[str, ...], stream: ExportSource) -> Table | None:
    """Load the table, or return None if it does not exist. Raises IcebergError if it is not this topic's."""
    try:
        table = catalog.load_table(name)
    except NoSuchTableError:
        return None
    if (topic_id := table.properties.get(TOPIC_ID)) != stream.topic_id:
        problem = (
            "was not created by this command" if topic_id is None else f"has the runs of another topic, {topic_id}"
        )
        # A table without a topic id may belong to anyone, so dropping it is not suggested.
        remedy = "" if topic_id is None else ", or drop the table from the catalog if that topic is gone"
        raise IcebergError(
            f"Table {'.'.join(name)} {problem}, and topic {stream.topic} has the id {stream.topic_id}. Pass another"
            f" name to --table{remedy}."
        )
    return table


def _create_table(catalog: Catalog, name: tuple[str, ...], stream: ExportSource) -> Transaction:
    """Stage the creation of the table. It exists only once that is committed, together with its first files."""
    catalog.create_namespace_if_not_exists(name[:-1])
    properties = {**PROPERTIES, TOPIC_ID: stream.topic_id}
    return catalog.create_table_transaction(name, make_initial_schema(), properties=properties)
