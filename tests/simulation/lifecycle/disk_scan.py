"""Searches every file of a simulated node for a key, without the product's own search."""

from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

from sharding.packs.upload_files import DOWNLOAD_NAME
from store.errors import DamagedPackError
from store.jobs.base import INPUT_SUFFIX
from store.packs.format import FILE_MAGIC
from store.packs.reader import PackFile
from tests.support.live_files import list_files, read_files

from ..process import NodeProcess


def find_key(process: NodeProcess, folder: Path, key: bytes) -> list[str]:
    """Return the files of a node that hold the key. `folder` has the real files of all nodes."""
    in_log = [path for path in process.disk.paths() if key in process.disk.content(path)]
    return [*in_log, *find_key_in_folder(folder / process.host_name, key)]


def find_key_in_folder(folder: Path, key: bytes) -> list[str]:
    found = read_files(folder, "**/*", lambda path: key in decompress(path))
    return [str(path.relative_to(folder.parent)) for path, has_key in found.items() if has_key]


def is_working_copy(path: Path, objects: list[bytes]) -> bool:
    """Return whether a file is the input of a rewrite and equals one of the objects."""
    is_input = path.name == DOWNLOAD_NAME or any(one.suffix == INPUT_SUFFIX for one in path.parents)
    return is_input and path.read_bytes() in objects


def find_runs(process: NodeProcess, folder: Path, topic_id: str) -> list[str]:
    paths = list_files(folder / process.host_name / "topics" / topic_id, "**/*.parquet")
    return sorted(str(path.relative_to(folder)) for path in paths)


def decompress(path: Path) -> bytes:
    """Return the bytes of a file followed by its decompressed content. The format is detected from the bytes."""
    parts = [raw := path.read_bytes()]
    try:
        if raw.startswith(b"PAR1"):
            table = pq.ParquetFile(pa.BufferReader(raw)).read(use_threads=False)
            parts.append(repr(table.to_pydict()).encode())
        elif raw.startswith(FILE_MAGIC):
            pack = PackFile(path)
            parts += [bytes(pack.read(row)) for partition in pack.partitions for row in pack.rows(partition)]
    except pa.ArrowException, OSError, DamagedPackError:
        pass  # A power cut has torn the file, so only its raw bytes can be searched.
    return b"".join(parts)
