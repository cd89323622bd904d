"""A table's metadata files as pyiceberg's FileIO, read and written by requests to the node."""

import io
from collections.abc import Callable
from typing import cast

from pyiceberg.io import FileIO, InputFile, InputStream, OutputFile, OutputStream

from sharding.api.iceberg import FileRequest, ReadMetadata, WriteMetadata

from .cleanup import base_name

SendRequest = Callable[[FileRequest], bytes]


class NodeFileIO(FileIO):
    """The files of one job. It keeps their content, because they never change."""

    def __init__(self, send: SendRequest) -> None:
        super().__init__()
        self._send = send
        self._contents: dict[str, bytes] = {}

    def read(self, location: str) -> bytes:
        if location not in self._contents:
            self._contents[location] = self._send(ReadMetadata(base_name(location)))
        return self._contents[location]

    def write(self, location: str, content: bytes) -> None:
        self._send(WriteMetadata(base_name(location), content))
        self._contents[location] = content

    def new_input(self, location: str) -> InputFile:
        return _MetadataFile(self, location)

    def new_output(self, location: str) -> OutputFile:
        return _MetadataFile(self, location)

    def delete(self, location: str | InputFile | OutputFile) -> None:
        raise PermissionError(f"A job may not delete {location}, because only the node knows whether its commit won.")


class _MetadataFile(InputFile, OutputFile):
    def __init__(self, files: NodeFileIO, location: str) -> None:
        super().__init__(location)
        self._files = files

    def __len__(self) -> int:
        return len(self._files.read(self.location))

    def exists(self) -> bool:
        return len(self) > 0

    def open(self, seekable: bool = True) -> InputStream:
        return cast("InputStream", io.BytesIO(self._files.read(self.location)))

    def to_input_file(self) -> InputFile:
        return self

    def create(self, overwrite: bool = False) -> OutputStream:
        return cast("OutputStream", _Sink(lambda content: self._files.write(self.location, content)))


class _Sink(io.BytesIO):
    def __init__(self, write: Callable[[bytes], None]) -> None:
        super().__init__()
        self._write = write

    def close(self) -> None:
        if not self.closed:
            content = self.getvalue()
            super().close()
            self._write(content)

    def __del__(self) -> None:
        """Write nothing for a file that a failed job has left open."""
