"""Uploads files: records their keys as pending, sends each with one PUT, and verifies it by reading it back.

Multipart uploads are not used, because their abandoned parts could hide erased records from listings.
"""

import hashlib
import mmap
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

import anyio
import anyio.to_thread
import msgspec

from store.errors import DamagedRunError

from ..cluster.remote_catalog import ObjectState, RemoteObject
from ..cluster.remote_commands import AbortUpload, BeginUpload
from ..errors import RemoteStorageError, ShardingError
from .guarded_bucket import RequestKind
from .storage import RemoteStorage

OBJECT_BYTES_MAX: Final = 5 << 30
"""S3's limit for a single PUT."""
# An upload may take this base time, plus the time for its bytes at the assumed rate. Each timeout halves the rate.
BASE_TIMEOUT_S: Final = 30.0
ASSUMED_BYTES_PER_S: Final = 4 << 20
ASSUMED_BYTES_PER_S_MIN: Final = 32 << 10
# The time that a PUT may still be in the network after its client has given up.
LINGER_MS: Final = 10_000
ABORTED_MAX: Final = 1_000
"""Uploads pause while the catalog has this many objects of failed uploads that are not deleted yet."""


class UploadRejectedError(ShardingError):
    """The catalog no longer wants the upload, for example because its input was replaced."""


class Upload:
    """The pending objects of one upload. See `Uploader.begin`."""

    def __init__(self, storage: RemoteStorage, keys: dict[str, str], deadline_s: float) -> None:
        self._storage = storage
        self._keys = keys
        self.deadline_s = deadline_s
        self.has_put_in_flight = False

    async def put(self, name: str, path: Path, sha256: str | None = None) -> RemoteObject:
        """Upload and verify a file that is not empty.

        Raises DamagedRunError if it lacks the expected `sha256`, UploadRejectedError, RemoteStorageError or OSError.
        """
        storage, key = self._storage, self._keys[name]
        data, found_sha256 = await anyio.to_thread.run_sync(_map_file, path, limiter=storage.limiter)
        if sha256 not in {None, found_sha256}:
            raise DamagedRunError(f"{path.name} does not have the SHA-256 in its manifest.")
        timeout_s = self.deadline_s - anyio.current_time()
        if timeout_s <= 0 or not storage.records.has_state(key, ObjectState.PENDING):
            raise UploadRejectedError(f"The upload of {name} was aborted, or did not start in time.")
        self.has_put_in_flight = True
        version = await storage.bucket.put(key, data, timeout_s=timeout_s)
        self.has_put_in_flight = False
        stored = RemoteObject(key, len(data), found_sha256)
        del data
        async for _ in storage.read_verified(stored):
            pass
        return msgspec.structs.replace(stored, is_versioned=version is not None)


class Uploader:
    """Starts the uploads of a node, within its bandwidth limit."""

    def __init__(self, storage: RemoteStorage) -> None:
        self._storage = storage
        self._assumed_bytes_per_s = ASSUMED_BYTES_PER_S

    @asynccontextmanager
    async def begin(
        self,
        topic_id: bytes,
        names: Sequence[str],
        size_bytes: int,
        *,
        split: tuple[int, int] | None = None,
        is_rewrite: bool = False,
    ) -> AsyncGenerator[Upload]:
        """Commit a pending key for each name. See `BeginUpload` for the last two arguments.

        The caller opens its input only after this, and lists the objects before it leaves the block. Those that it has
        not listed are aborted. Raises: UploadRejectedError, RemoteStorageError, ShardingError.
        """
        storage = self._storage
        bucket = await storage.prepare_write()
        bucket.check(RequestKind.WRITE)
        aborted = (one for one in storage.records.objects.values() if one.state is ObjectState.RETIRED)
        if sum(one.stored is None for one in aborted) >= ABORTED_MAX:
            cause = bucket.errors.get(RequestKind.DELETE) or bucket.errors.get(RequestKind.WRITE, "")
            raise RemoteStorageError(f"Uploads wait until the objects of failed uploads are deleted. {cause}".strip())
        await storage.copy_limit.reserve(size_bytes)
        timeout_s = BASE_TIMEOUT_S + size_bytes / self._assumed_bytes_per_s
        keys = {name: storage.records.make_key(topic_id, storage.make_token(), name) for name in names}
        upload = Upload(storage, keys, anyio.current_time() + timeout_s)
        deadline_ms = storage.now_ms() + int(1000 * timeout_s) + LINGER_MS
        command = BeginUpload(bucket.url, topic_id, tuple(keys.values()), deadline_ms, split, is_rewrite)
        if await storage.submit(command) is not True:
            raise UploadRejectedError(f"The catalog rejected the upload of {names[0]}, which is no longer needed.")
        try:
            yield upload
        except Exception:
            if anyio.current_time() >= upload.deadline_s:
                self._assumed_bytes_per_s = max(ASSUMED_BYTES_PER_S_MIN, self._assumed_bytes_per_s // 2)
            await self._abort(command.keys, upload)
            raise
        self._assumed_bytes_per_s = min(ASSUMED_BYTES_PER_S, self._assumed_bytes_per_s * 9 // 8)
        await self._abort(command.keys, upload)

    async def _abort(self, keys: Sequence[str], upload: Upload) -> None:
        """Retire the keys that were not listed. If that fails, the catalog's leader does it after their deadline."""
        objects = self._storage.records.objects
        if unlisted := tuple(key for key in keys if key in objects and objects[key].stored is None):
            with suppress(ShardingError):
                await self._storage.submit(AbortUpload(unlisted, has_ended=not upload.has_put_in_flight))


def _map_file(path: Path) -> tuple[memoryview, str]:
    """Map a file, and compute its SHA-256 with ordinary reads, which report disk errors instead of crashing."""
    with path.open("rb") as file:
        sha256 = hashlib.file_digest(file, "sha256").hexdigest()
        return memoryview(mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)), sha256
