"""Searches the files of a data directory for a byte string, including the compressed data of packs and runs."""

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import cramjam
import pyarrow.parquet as pq

from store.packs.names import PACK_SUFFIX
from store.packs.reader import PackFile
from store.records.batches import locate_records, split_batches
from tests.support.live_files import read_files


def files_with(folder: Path, needle: bytes) -> list[str]:
    """Return the files that contain `needle`. The search restarts if a running node renames or deletes a file."""
    found = read_files(folder, "**/*", lambda path: any(needle in part for part in _contents(path)))
    return [str(path.relative_to(folder)) for path, has_needle in found.items() if has_needle]


def _contents(path: Path) -> Iterator[bytes]:
    yield path.read_bytes()
    if path.name.endswith(PACK_SUFFIX):
        pack = PackFile(path)
        for row in range(len(pack.footer.heads)):
            raw = pack.read(row)
            for at, header in split_batches(raw):
                yield bytes(locate_records(raw[at : at + header.length_bytes]).payload)
    if path.name.endswith(".parquet"):
        for column in pq.read_table(path).itercolumns():
            yield repr(column.to_pylist()).encode()
        yield from iter_series_frames(path)


def iter_series_frames(path: Path) -> Iterator[bytes]:
    """Decompress the frames and directories of a series copy without a manifest. A CRC and a frame follow each."""
    for part in re.split(b"(?=\\x28\xb5\x2f\xfd)", path.read_bytes()):
        with suppress(cramjam.DecompressionError):
            yield bytes(cramjam.zstd.decompress(part[:-4]))
