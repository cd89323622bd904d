"""Parses the body of POST /topics/{t}/records: the API's JSON envelope, or any format that `gateway.files` reads.

The envelope format is `{"records": [{"value": …, "key": …}, …]}`, or one such record per line. Text is UTF-8 unless the
`charset` of the Content-Type says otherwise. An error names the record, line or row that caused it.
"""

import re
import sys
from codecs import BOM_UTF8
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace
from itertools import chain, islice
from typing import Final, cast

import msgspec
import orjson
from starlette.datastructures import Headers, QueryParams

from sharding.api.buffers import ACKS, Ack
from sharding.errors import ShardingError
from sharding.topics.batch_builder import Headers as RecordHeaders
from sharding.topics.batch_builder import NewRecord, RecordColumns
from store.limits.traceback_cleanup import release_locals_on_error
from store.model.identifiers import split_at_commas, unquote_name
from store.model.schema import Schema

from ..files.envelopes import FIELDS, parse_envelope, try_make_strict
from ..files.errors import FileError, FileTooLargeError
from ..files.options import (
    AFTER,
    BEFORE,
    DAY_FIRST,
    MONTH_FIRST,
    UNITS,
    YEAR_FIRST,
    ReadOptions,
    list_stored_types,
    required_types,
)
from ..files.records import FileRecordBatch
from ..files.sizes.budget import SizeBudget
from ..files.sizes.json_text import check_json_text
from ..files.topic_limits import TopicLimits, find_violation
from .problems import HttpError

RECORDS_MAX: Final = 100_000
OBJECT_BYTES: Final = 64
EXPECTED: Final = 'Expected {"records": [{"value": …}]}'
SINGLE_LINE_HINT: Final = "the body is a single line (curl's -d removes line breaks, and --data-binary keeps them)"
_COMPRESSION_MAGICS: Final = (b"\x1f\x8b", b"\x28\xb5\x2f\xfd")
_LINE_END = re.compile(rb"[\r\n]")
_NONBLANK_LINE = re.compile(rb"\S[^\n]*")
_OBJECT_START = re.compile(rb"\s*\{")
_CHARSET = re.compile(r'charset\s*=\s*"?([\w.:-]+)', re.IGNORECASE | re.ASCII)
_UTF8: Final = frozenset(("", "utf-8", "utf8", "us-ascii"))
_CONTENT_ENCODINGS: Final = frozenset(("", "identity", "gzip", "x-gzip", "zstd"))
# Maps media types to format names of `gateway.files`. "lines" is one record per line, and "" means that the format is
# detected from the content.
_MEDIA_TYPES: Final = {
    **dict.fromkeys(("application/json", "text/json"), "json"),
    **dict.fromkeys(
        ("application/x-ndjson", "application/ndjson", "application/jsonl", "application/x-jsonl",
         "application/jsonlines", "application/x-jsonlines", "text/x-ndjson"),
        "lines",
    ),
    **dict.fromkeys(("text/csv", "application/csv", "text/tab-separated-values"), "table"),
    **dict.fromkeys(("application/vnd.apache.parquet", "application/parquet", "application/x-parquet"), "parquet"),
    **dict.fromkeys(("application/vnd.apache.arrow.stream", "application/vnd.apache.arrow.file"), "arrow"),
    **dict.fromkeys(
        ("application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
         "application/vnd.oasis.opendocument.spreadsheet"),
        "workbook",
    ),
    # Generic types that curl, browsers and (for CSV) Windows send by default.
    **dict.fromkeys(
        ("", "application/x-www-form-urlencoded", "application/octet-stream", "text/plain", "application/gzip",
         "application/x-gzip", "application/zstd", "application/vnd.ms-excel"),
        "",
    ),
}  # fmt: skip
FILE_MEDIA_TYPES: Final = (
    "application/x-ndjson",
    "text/csv",
    "application/vnd.apache.parquet",
    "application/vnd.apache.arrow.stream",
    "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
    "application/vnd.oasis.opendocument.spreadsheet",
    "application/octet-stream",
)
"""The best-known media type of each supported format, as listed in the OpenAPI document."""
FILE_CHOICES: Final = {
    "decimal": (".", ","),
    "dates": (DAY_FIRST, MONTH_FIRST, YEAR_FIRST),
    "unit": tuple(UNITS),
    "clock_change": (BEFORE, AFTER),
}
FILE_PARAMETERS: Final = frozenset(
    ("time", "time_format", "tz", "clock_change", "key", "text", "mixed", "unit", "decimal", "dates", "sheet")
)
RECORDS_NAMES: Final = FILE_PARAMETERS | {"rows", "ack", "positions"}
_ROWS = re.compile(r"(\d{1,9})-(\d{1,9})", re.ASCII)


class FileRejectedError(Exception):
    """The topic would reject a record of a file, so none of the file's `record_count` records is stored."""

    def __init__(self, reason: ShardingError, record_count: int) -> None:
        super().__init__(str(reason))
        self.reason = reason
        self.record_count = record_count


@dataclass(frozen=True, slots=True)
class BodySpec:
    """How to read a request body, according to its headers and query parameters.

    `is_plain` means that the body is cheap to parse. `rows` selects a range of rows, or all if it is None.
    `has_positions` means that the response lists the position of each record.
    """

    form: str
    options: ReadOptions
    is_plain: bool
    rows: slice | None = None
    ack: Ack = "quorum"
    has_positions: bool = True


def parse_body_spec(  # noqa: PLR0913 - the request, its limits and the topic's settings
    headers: Headers,
    parameters: QueryParams,
    schema: Schema | None,
    bytes_max: int,
    decoded_bytes_max: int | None = None,
    *,
    keeps_lines: bool = False,
    text_numbers: frozenset[str] = frozenset(),
    guessed: frozenset[str] = frozenset(),
) -> BodySpec:
    """Determine how to read a request body. `bytes_max` limits its size after decompression.

    Raises: HttpError 400, 415.
    """
    media, _, details = headers.get("content-type", "").partition(";")
    media = media.strip()
    form = _MEDIA_TYPES.get(media.lower(), "json" if media.lower().endswith("+json") else None)
    if form is None:
        raise HttpError(
            415,
            f"Content-Type {media!r} is not supported. Use one of {', '.join(name for name in _MEDIA_TYPES if name)}.",
        )
    content_encoding = headers.get("content-encoding", "").strip().lower()
    if content_encoding not in _CONTENT_ENCODINGS:
        raise HttpError(415, f"Content-Encoding {content_encoding!r} is not supported. Use gzip or zstd.")
    charset_match = _CHARSET.search(details)
    charset = charset_match[1].lower() if charset_match else ""
    given = read_file_parameters(parameters, RECORDS_NAMES)
    rows = _parse_row_range(given)
    options = replace(
        file_options(given),
        encoding=None if charset in _UTF8 else charset,
        types=required_types(schema),
        stored_types=list_stored_types(schema),
        text_numbers=text_numbers,
        guessed=guessed,
        keeps_lines=keeps_lines,
        bytes_max=bytes_max,
        decoded_bytes_max=decoded_bytes_max,
        rows_max=RECORDS_MAX if rows is None else None,
    )
    is_plain = form in {"json", "lines"} and not content_encoding and options.encoding is None and rows is None
    if (ack := given.get("ack", "quorum")) not in ACKS:
        raise HttpError(400, f"ack: {ack!r} must be one of {', '.join(ACKS)}.")
    if (positions := given.get("positions", "true")) not in {"true", "false"}:
        raise HttpError(400, f"positions: {positions!r} must be true or false.")
    return BodySpec(form, options, is_plain, rows, ack, has_positions=positions == "true")


def file_options(given: Mapping[str, str]) -> ReadOptions:
    """Convert query parameters into options for the file reader."""
    return ReadOptions(
        time=given.get("time"),
        time_format=given.get("time_format"),
        tz=_restore_plus(given.get("tz")),
        clock_change=given.get("clock_change"),
        key=given.get("key"),
        text=_parse_column_names(given.get("text", "")),
        mixed=_parse_column_names(given.get("mixed", "")),
        unit=given.get("unit"),
        decimal=given.get("decimal"),
        dates=given.get("dates"),
        sheet=given.get("sheet"),
    )


def _restore_plus(zone: str | None) -> str | None:
    """Restore the sign of an offset such as +02:00, which becomes a space unless it is escaped in the URL."""
    if not zone:
        return None
    return re.sub(r"^(UTC|GMT|) (?=\d)", r"\1+", zone)


def _parse_column_names(text: str) -> frozenset[str]:
    return frozenset(unquote_name(name.strip()) for name in split_at_commas(text) if name.strip())


def read_file_parameters(parameters: QueryParams, known: AbstractSet[str]) -> dict[str, str]:
    """Return the query parameters as strings. Raise HttpError 400 for an unknown, repeated or invalid one."""
    found = dict(parameters.multi_items())
    for name, text in found.items():
        if name not in known:
            raise HttpError(400, f"Unknown parameter {name!r}. Valid parameters: {', '.join(sorted(known))}.")
        if len(parameters.getlist(name)) > 1:
            raise HttpError(
                400, f"The {name} parameter is given {len(parameters.getlist(name))} times, but is allowed only once."
            )
        if text not in FILE_CHOICES.get(name, (text,)):
            raise HttpError(400, f"{name}: {text!r} must be one of {', '.join(map(repr, FILE_CHOICES[name]))}.")
    return found


def _parse_row_range(given: Mapping[str, str]) -> slice | None:
    """Parse `rows=first-end` into a slice, or return None if it is absent. Raises: HttpError 400."""
    if (text := given.get("rows")) is None:
        return None
    if (matched := _ROWS.fullmatch(text)) is None or not 0 < int(matched[2]) - int(matched[1]) <= RECORDS_MAX:
        raise HttpError(400, f"rows: {text!r} must be a range such as 0-{RECORDS_MAX}, with 1 to {RECORDS_MAX} rows.")
    return slice(int(matched[1]), int(matched[2]))


def is_compressed(body: bytes) -> bool:
    return body.startswith(_COMPRESSION_MAGICS)


def records_bytes(records: Sequence[NewRecord]) -> int:
    """Estimate the memory that the records take."""
    if isinstance(records, RecordColumns):
        return _columns_bytes(records.values, records.keys or (), ())
    return _columns_bytes(
        [one.value for one in records], [one.key for one in records], (one.headers for one in records)
    )


def _columns_bytes(
    values: Sequence[bytes | None], keys: Sequence[bytes | None], headers: Iterable[RecordHeaders]
) -> int:
    header_bytes = sum(
        OBJECT_BYTES + len(name) + len(value or b"") for name, value in chain.from_iterable(filter(None, headers))
    )
    return OBJECT_BYTES * len(values) + sum(map(len, filter(None, chain(values, keys)))) + header_bytes


@release_locals_on_error()
def parse_records(
    body: bytes,
    spec: BodySpec,
    limits: TopicLimits | None = None,
    on_warnings: Callable[[Sequence[str]], None] | None = None,
) -> Sequence[NewRecord]:
    """Parse a request body into records. `on_warnings` receives the warnings about a file.

    Raises HttpError if the body is invalid, and FileRejectedError if a record of a file violates the `limits`.
    """
    try:
        if spec.form in {"json", "lines", ""} and spec.rows is None:
            body = _as_utf8(body, spec.options)
            if spec.form or _OBJECT_START.match(body):
                check_json_text(body, spec.options.decoded_bytes_max)
                if b"\n" not in body:
                    # The lines may end with CR, which JSON allows only as whitespace.
                    body = body.replace(b"\r", b"\n")
            if (found := _try_parse_envelopes(body, is_lines=spec.form == "lines")) is not None:
                if spec.options.key or spec.options.time or spec.options.time_format:
                    raise HttpError(
                        400, "These records already have keys and timestamps. Omit the time and key parameters."
                    )
                if spec.options.tz:
                    raise HttpError(400, "tz applies only to files. Write the offset into each timestamp instead.")
                return found
            spec = replace(spec, options=replace(spec.options, encoding=None))
        return _read_file(body, spec, limits, on_warnings)
    except FileError as error:
        raise file_error_to_http(error) from error


def file_error_to_http(error: FileError) -> HttpError:
    # Over HTTP, the file reader's `encoding` option is the `charset` of the Content-Type.
    remedies = [("charset" if name == "encoding" else name, value) for name, value in error.remedies]
    suffix = " in Content-Type" if "charset" in dict(remedies) else ""
    status = 413 if isinstance(error, FileTooLargeError) else 400
    return HttpError(status, FileError(error.cause, remedies=remedies).format_message("{}={}") + suffix)


def _as_utf8(body: bytes, options: ReadOptions) -> bytes:
    """Decompress a JSON body and convert it to UTF-8 without a byte order mark. Raises: FileError."""
    if is_compressed(body):
        from ..files.decompression import DecompressingReader

        with DecompressingReader(body, options) as unpacked:
            body = unpacked.read()
    # In UTF-16 and UTF-32, the first character of JSON has a zero byte, with or without a mark.
    if options.encoding is None and 0 not in body[:4]:
        return body.removeprefix(BOM_UTF8)
    from ..files.decompression import Utf8Reader

    with Utf8Reader(body, options) as text:
        return text.read()


def _try_parse_envelopes(body: bytes, *, is_lines: bool, is_strict: bool = False) -> Sequence[NewRecord] | None:
    """Parse a body in the API's envelope format, or return None if it has another format. Raises: HttpError.

    `is_strict` means that the body has already been rewritten from lenient into strict JSON.
    """
    if is_lines:
        lines = list(islice(_numbered_lines(body), RECORDS_MAX + 1))
        if lines and not _is_envelope_line(lines[0][1]):
            return None
        _check_count(len(lines))
        return [parse_record_envelope(line, f"line {number}") for number, line in lines]
    if body.lstrip()[:1] != b"{":
        # The body is an array, a table or unreadable. The file reader parses it or reports the error.
        return None
    try:
        found = msgspec.json.decode(body, type=dict[str, msgspec.Raw])
        if {"meta", "rows"} <= found.keys():
            return None
        if found.keys() != {"records"}:
            got = ", ".join(list(found)[:5]) or "no fields"
            raise HttpError(
                400,
                f"{EXPECTED}, but got {got} instead of records. To send events without this envelope, put them in a"
                " JSON array.",
            )
        records = msgspec.json.decode(found["records"], type=list[msgspec.Raw])
    except msgspec.ValidationError as error:
        raise HttpError(400, f"{EXPECTED}: {error}") from error
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        if not _is_single_json_value(body):
            return _try_parse_envelopes(body, is_lines=True)
        if is_strict or (strict := try_make_strict(body)) is None:
            raise HttpError(400, str(error)) from error
        return _try_parse_envelopes(strict, is_lines=False, is_strict=True)
    _check_count(len(records))
    return [parse_record_envelope(one, f"record {number}") for number, one in enumerate(records, 1)]


def _numbered_lines(body: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the lines that are not blank one by one, because a body may have millions."""
    number, position = 1, 0
    for line in _NONBLANK_LINE.finditer(body):
        number += body.count(b"\n", position, line.start())
        position = line.end()
        yield number, line[0]


def _is_single_json_value(body: bytes) -> bool:
    """Return whether a body is a single JSON value. It is JSON lines if a complete object precedes further lines."""
    first, _, rest = body.strip().partition(b"\n")
    try:
        return not (rest and isinstance(orjson.loads(try_make_strict(first) or first), dict))
    except orjson.JSONDecodeError:
        return True


def _is_envelope_line(line: bytes) -> bool:
    """Return whether a line is meant as a record envelope, even an invalid one, rather than as a bare event."""
    try:
        row = orjson.loads(try_make_strict(line) or line)
    except orjson.JSONDecodeError:
        return line.lstrip()[:1] != b"["
    if not isinstance(row, dict):
        return True
    names = cast("dict[str, object]", row)
    return names.keys() <= FIELDS or isinstance(names.get("value"), dict)


def parse_record_envelope(content: bytes | msgspec.Raw, location: str) -> NewRecord:
    """Parse one record envelope. Raises HttpError 400 with a message that starts with `location`."""
    try:
        found = parse_envelope(content)
        if found.value is not None and not found.value.isascii():
            found.value.decode()
    except UnicodeDecodeError as error:
        problem = f"byte 0x{error.object[error.start]:02X} is not valid UTF-8"
        raise HttpError(
            400, f"{location}: {problem}. Specify the encoding in Content-Type, such as charset=cp1252."
        ) from error
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise HttpError(400, f"{location}: {error}") from error
    return found


def _read_file(
    body: bytes, spec: BodySpec, limits: TopicLimits | None, on_warnings: Callable[[Sequence[str]], None] | None
) -> Sequence[NewRecord]:
    """Read the records of a body with `gateway.files`. Raises: HttpError, FileError, FileRejectedError."""
    from ..files.reader import ExportedTable, FileFormat, read_file

    form: FileFormat | None = None
    if spec.form:
        form = FileFormat.JSON if spec.form == "lines" else FileFormat(spec.form)
    is_line = spec.form in {"", "table"} and body[:1] not in {b"", b"[", b"{"} and not _LINE_END.search(body)
    try:
        found = read_file(body, spec.options, form=form)
    except FileTooLargeError:
        raise
    except FileError as error:
        if not is_line:
            raise
        raise FileError(f"{error.cause}; {SINGLE_LINE_HINT}", remedies=error.remedies) from error
    # A header row that ends with a line break is a valid empty table.
    if is_line and not found.row_count:
        raise HttpError(400, f"No records were found; {SINGLE_LINE_HINT}.")
    if on_warnings is not None:
        on_warnings(found.warnings())
    pieces = _collect_pieces(found.records() if spec.rows is None else _slice_pieces(found.records(), spec.rows), spec)
    if form is FileFormat.ARROW and isinstance(found, ExportedTable):
        # This is how `insert` sends records. As with the JSON envelope, each record gets its own outcome.
        limits = None
    first = 0 if spec.rows is None else spec.rows.start
    for piece in pieces:
        if limits is not None and (violation := find_violation(limits, piece)):
            reason = violation.error_type(f"{found.locate_record(first + violation.row)}: {violation.cause}")
            raise FileRejectedError(reason, sum(len(one.values) for one in pieces))
        first += len(piece.values)
    if spec.rows is None and (columns := _try_to_columns(pieces)) is not None:
        return columns
    records = (record for piece in pieces for record in zip(*piece, strict=True))
    return [NewRecord(value, key, time_ms, partition, headers) for value, key, time_ms, headers, partition in records]


def _collect_pieces(pieces: Iterable[FileRecordBatch], spec: BodySpec) -> list[FileRecordBatch]:
    """Collect the pieces within the limit on decoded bytes. Raises: FileTooLargeError."""
    budget, collected = SizeBudget(spec.options.decoded_bytes_max or sys.maxsize), list[FileRecordBatch]()
    for piece in pieces:
        budget.charge(_columns_bytes(piece.values, piece.keys, piece.headers))
        collected.append(piece)
    return collected


def _slice_pieces(pieces: Iterable[FileRecordBatch], rows: slice) -> Iterator[FileRecordBatch]:
    first = 0
    for piece in pieces:
        part = slice(max(0, rows.start - first), rows.stop - first)
        if values := piece.values[part]:
            yield FileRecordBatch(
                values, piece.keys[part], piece.times_ms[part], piece.headers[part], piece.partitions[part]
            )
        first += len(piece.values)
        if first >= rows.stop:
            return


def _try_to_columns(pieces: Sequence[FileRecordBatch]) -> RecordColumns | None:
    """Convert records to columnar form, or return None if they do not fit it.

    They do not fit if there are none, if any has headers or a partition, or if only some have a timestamp.
    """
    values, keys, times_ms = list[bytes | None](), list[bytes | None](), list[int | None]()
    for piece in pieces:
        if any(piece.headers) or {*piece.partitions} - {None}:
            return None
        values += piece.values
        keys += piece.keys
        times_ms += piece.times_ms
    untimed_count = times_ms.count(None)
    if not values or 0 < untimed_count < len(values):
        return None
    has_keys = keys.count(None) < len(keys)
    return RecordColumns(values, keys if has_keys else None, None if untimed_count else cast("list[int]", times_ms))


def _check_count(count: int) -> None:
    if count > RECORDS_MAX:
        raise HttpError(413, f"The request has more than {RECORDS_MAX} records. Send them in several requests.")
