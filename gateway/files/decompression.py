"""Streaming decompression of gzip and zstd files, and conversion of their text from any encoding to UTF-8."""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

import codecs
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final, Literal, Self

import pyarrow as pa

from .errors import UNKNOWN_VALUE, FileError, FileTooLargeError
from .options import ReadOptions

Source = Path | bytes

CompressionName = Literal["gzip", "zstd"]
COMPRESSION_MAGIC: Final[Mapping[bytes, CompressionName]] = {b"\x1f\x8b": "gzip", b"\x28\xb5\x2f\xfd": "zstd"}
# Longer marks come first, because the UTF-32 mark begins with the UTF-16 mark.
BYTE_ORDER_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
HEAD_BYTES: Final = 4096
PIECE_BYTES: Final = 1 << 20
_LINE_END: Final = re.compile(rb"[\r\n]")


class DecompressingReader:
    """A file-like context manager that reads a file, decompressing it if necessary.

    Reading raises FileError if the file is damaged or decompresses to more than `ReadOptions.bytes_max`.
    """

    def __init__(self, source: Source, options: ReadOptions) -> None:
        plain = pa.BufferReader(source) if isinstance(source, bytes) else pa.OSFile(str(source), "r")
        head = plain.read(4)
        plain.seek(0)
        self._compression: CompressionName | None = next(
            (name for mark, name in COMPRESSION_MAGIC.items() if head.startswith(mark)), None
        )
        self._stream = plain if self._compression is None else pa.CompressedInputStream(plain, self._compression)
        self._plain = plain
        self._options = options
        self._count = 0
        # pyarrow requires this attribute of a file object.
        self.closed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def is_compressed(self) -> bool:
        return self._compression is not None

    def read(self, size: int = -1) -> bytes:
        if size < 0:
            return b"".join(iter(lambda: self.read(PIECE_BYTES), b""))
        try:
            found = self._stream.read(size)
        except OSError as error:
            raise FileError(f"the {self._compression or 'file'} data is damaged: {error}") from error
        self._count += len(found)
        bytes_max, on_position = self._options.bytes_max, self._options.on_position
        if self._compression is not None and bytes_max is not None and self._count > bytes_max:
            raise FileTooLargeError(f"the data decompresses to more than {bytes_max} bytes")
        if on_position is not None:
            on_position(self._plain.tell())
        return found

    def close(self) -> None:
        self.closed = True
        self._stream.close()


class Utf8Reader(DecompressingReader):
    """Reads a possibly compressed text file as UTF-8 without a byte order mark.

    An invalid byte raises a FileError that names its line.
    """

    def __init__(self, source: Source, options: ReadOptions) -> None:
        super().__init__(source, options)
        head = super().read(HEAD_BYTES)
        mark, self._encoding = detect_encoding(head, options.encoding)
        self._decoder = codecs.getincrementaldecoder(self._encoding)()
        codec = codecs.lookup(self._encoding).name
        self._is_utf8 = codec == "utf-8"
        position = find_zero_byte(head)
        # The name utf-16 leaves the byte order to a mark.
        if position is not None and codec in {"utf-8", "utf-16"}:
            example = "utf-16le" if position % 2 else "utf-16be"
            problem = "the text has zero bytes, as UTF-16 does, but no byte order mark"
            raise FileError(problem, "line 1", None, [("encoding", example), ("encoding", UNKNOWN_VALUE)])
        self._line = 1
        self._ready = self._transcode(head[len(mark) :])
        self._is_eof = False

    def read(self, size: int = -1) -> bytes:
        if size < 0:
            return super().read()
        # A chunk may contain only part of one character, and so decode to nothing.
        while not self._ready and not self._is_eof:
            piece = super().read(size)
            self._is_eof = not piece
            self._ready = self._transcode(piece)
        found, self._ready = self._ready[:size], self._ready[size:]
        return found

    def _transcode(self, piece: bytes) -> bytes:
        before = self._decoder.getstate()[0]
        if self._is_utf8 and not before and piece.isascii():
            self._line += piece.count(b"\n")
            return piece
        try:
            text = self._decoder.decode(piece, final=not piece)
        except UnicodeDecodeError as error:
            raise self._make_error(error) from error
        self._line += text.count("\n")
        return text.encode()

    def _make_error(self, error: UnicodeDecodeError) -> FileError:
        content = bytes(error.object)
        line = self._line + content.count(b"\n", 0, error.start)
        problem = f"byte 0x{content[error.start]:02X} is not valid {self._encoding.upper()}"
        examples = ["cp1252", UNKNOWN_VALUE] if self._is_utf8 else [UNKNOWN_VALUE]
        return FileError(problem, f"line {line}", None, [("encoding", example) for example in examples])


def detect_encoding(head: bytes, requested: str | None) -> tuple[bytes, str]:
    """Return the byte order mark and the encoding of a text. A mark overrides `requested`. Raises: FileError."""
    for mark, encoding in BYTE_ORDER_MARKS:
        if head.startswith(mark):
            return mark, encoding
    encoding = requested or "utf-8"
    try:
        "".encode(encoding)
    except LookupError as error:
        known = "known encodings include utf-8, cp1252, cp1251 and gbk"
        raise FileError(f"encoding {encoding!r} is unknown; {known}") from error
    return b"", encoding


def find_zero_byte(head: bytes) -> int | None:
    """Return the position of a zero byte in the first line of a text without a byte order mark, if it has one.

    Latin letters in UTF-16 are valid UTF-8, so decoding alone would not reject them.
    """
    mark, _ = detect_encoding(head, None)
    position = _LINE_END.split(head, maxsplit=1)[0].find(0)
    return None if mark or position < 0 else position
