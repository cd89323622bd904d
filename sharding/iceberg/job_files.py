"""Serves the file requests of a table's job, so that only the node needs the bucket's credentials."""

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import anyio
import msgspec

from ..api.iceberg import BeginCopy, CopySource, FileRequest, ReadMetadata, ReadRange, UploadCopy, WriteMetadata
from ..cluster.iceberg_commands import ListCopy
from ..cluster.remote_catalog import RunCopy, TableRecord
from ..errors import MissingObjectError, StorageFullError
from ..remote.service import RemoteService
from ..remote.storage import RemoteStorage
from ..remote.uploads import UploadRejectedError

COPY_NAME: Final = "iceberg-copy.parquet"


class LostMetadataError(MissingObjectError):
    """A metadata file of a table is not in the bucket, as after a rollback of the catalog."""


class _Snapshot(msgspec.Struct, rename="kebab"):
    manifest_list: str


class _Metadata(msgspec.Struct):
    snapshots: list[_Snapshot] = []


class JobFiles:
    """The files of one job. `copies` are those that it has uploaded. A node runs one job at a time."""

    def __init__(
        self, remote: RemoteService, topic_id: bytes, table: TableRecord, *, has_space: Callable[[], bool]
    ) -> None:
        self._storage = remote.storage
        self._uploader = remote.uploader
        self._topic_id = topic_id
        self._table = table
        self._has_space = has_space
        self._path: anyio.Path | None = None
        self._tracking = ExitStack()
        self.copies: list[RunCopy] = []

    async def serve(self, request: FileRequest) -> bytes:
        """Raise UploadRejectedError if the table has changed since the job began, or another ShardingError."""
        storage = self._storage
        if storage.records.tables.get(self._topic_id) != self._table:
            raise UploadRejectedError("The table was updated by another node, or removed.")
        match request:
            case ReadRange(key, position, length):
                await storage.fetch_limit.reserve(length)
                return bytes(await storage.bucket.read(key, position, length))
            case ReadMetadata(name):
                return await read_metadata(storage, self._table.make_key(name))
            case WriteMetadata(name, content):
                await (await storage.prepare_write()).put(self._table.make_key(name), memoryview(content))
                return b""
            case BeginCopy():
                return await self._begin_copy()
            case UploadCopy(source):
                return await self._upload_copy(source)

    async def delete_local_copy(self) -> None:
        if self._path is not None:
            with anyio.CancelScope(shield=True):
                with self._tracking:
                    await self._path.unlink(missing_ok=True)

    async def _begin_copy(self) -> bytes:
        # The cache's folder is emptied at each start, so a crash leaves no records there.
        folder = self._storage.settings.cache_folder
        if folder is None or not self._has_space():
            raise StorageFullError("A run must be converted for the table, but the node's disk has no space for that.")
        await anyio.Path(folder).mkdir(parents=True, exist_ok=True)
        self._tracking.enter_context(self._storage.track_copy(self._topic_id))
        self._path = anyio.Path(folder.absolute() / COPY_NAME)
        return bytes(self._path)

    async def _upload_copy(self, source: CopySource) -> bytes:
        assert self._path is not None, "The copy was not begun."
        splits = self._storage.records.get_topic(self._topic_id).splits.items()
        owners = ((number, one.version) for number, one in splits if any(run.key == source.key for run in one.objects))
        # With the split, the catalog rejects the upload once an erasure has replaced the run.
        if (split := next(owners, None)) is not None:
            size_bytes = (await self._path.stat()).st_size
            async with self._uploader.begin(
                self._topic_id, [COPY_NAME], size_bytes, split=split, is_rewrite=True
            ) as upload:
                copy = RunCopy(source, await upload.put(COPY_NAME, Path(self._path)))
                await self.delete_local_copy()
                if await self._storage.submit(ListCopy(self._topic_id, copy)) is True:
                    self.copies.append(copy)
                    return copy.stored.key.encode()
        raise UploadRejectedError("A run was replaced while it was converted for the table.")


async def check_metadata(storage: RemoteStorage, table: TableRecord) -> None:
    """Check that a table's metadata file and its newest snapshot exist. Raises: LostMetadataError, RemoteStorageError.

    A metadata file can outlive its snapshots, so after a rollback of the catalog it proves nothing by itself.
    """
    key = table.make_key(table.metadata_name)
    try:
        metadata = msgspec.json.decode(await read_metadata(storage, key), type=_Metadata)
    except msgspec.DecodeError as error:
        raise LostMetadataError(f"The object {storage.records.url}/{key} is damaged: {error}") from error
    for snapshot in metadata.snapshots[-1:]:
        await read_metadata(storage, table.make_key(snapshot.manifest_list.rpartition("/")[2]))


async def read_metadata(storage: RemoteStorage, key: str) -> bytes:
    """Read a metadata file. Raises: LostMetadataError, RemoteStorageError."""
    try:
        if size_bytes := await storage.bucket.head(key):
            return bytes(await storage.bucket.read(key, 0, size_bytes))
    except MissingObjectError as error:
        raise LostMetadataError(str(error)) from error
    raise LostMetadataError(f"The object {storage.records.url}/{key} is empty.")
