"""Reads the runs of uploaded splits from the bucket. Its errors name the topic and the time range that is affected."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, NamedTuple

from store.closed_files import ClosedFile
from store.model.events import TimeRange
from store.runs.manifest import SplitManifest

from ...cluster.remote_catalog import RemoteObject
from ...errors import RemoteStorageError
from ...remote.service import RemoteService
from ..local_topics import LocalTopics

_EPOCH: Final = datetime.fromtimestamp(0, UTC)


class _RemoteRun(NamedTuple):
    file: ClosedFile
    topic_name: str
    manifest: SplitManifest

    def read(self, position: int, length: int) -> bytes:
        try:
            return self.file.read(position, length)
        except RemoteStorageError as error:
            raise type(error)(
                f"Cannot read split {self.manifest.number} of topic {self.topic_name!r}"
                f" ({_format_span(self.manifest.span)}), which only the object store has. {error}"
            ) from error


class RemoteRuns:
    """The event-time services' access to the bucket, which the node attaches when it starts them."""

    def __init__(self, topics: LocalTopics) -> None:
        self._topics = topics
        self._service: RemoteService | None = None

    def attach(self, service: RemoteService | None) -> None:
        self._service = service

    @property
    def service(self) -> RemoteService:
        assert self._service is not None, "The catalog lists objects, but the node has attached no remote storage."
        return self._service

    def open(self, manifest: SplitManifest, stored: RemoteObject) -> ClosedFile:
        """Return one run of a split as a closed file, without any I/O."""
        return _RemoteRun(self.service.storage.open(stored), self._topics.get(manifest.topic_id).name, manifest)

    async def download(self, stored: RemoteObject, path: Path) -> None:
        """Write a verified copy of a run, without syncing it. Raises: RemoteStorageError, OSError."""
        await self.service.storage.download(stored, path)


def _format_span(span: TimeRange) -> str:
    return "no events" if span.is_empty else f"{_format_time(span.first_ms)} to {_format_time(span.end_ms - 1)}"


def _format_time(timestamp_ms: int) -> str:
    try:
        return (_EPOCH + timedelta(milliseconds=timestamp_ms)).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    except OverflowError:
        return f"{timestamp_ms} ms"
