"""Seeded fuzz cases: corrupt record batches, JSON and line protocol, decoded by the C kernel and its Python twin."""

import random
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from types import ModuleType
from zlib import crc32

import numpy as np
import pytest

from store import kernel
from store.decoding.json_fields import JsonFieldReader
from store.errors import BatchError
from store.model.byte_spans import Spans, make_spans
from store.model.events import Record
from store.model.fields import Field
from store.model.schema import Schema
from store.model.segment_sums import sum_segments
from store.records import batches
from store.records.retiming import PRODUCED_HEADER, retime_batch
from store.runs.parquet_pages import list_pages
from tests.fuzz.batch_lists import listing_differences
from tests.fuzz.binary_values import binary_differences
from tests.fuzz.dictionary_pages import dictionary_differences
from tests.fuzz.fetches import fetch_differences
from tests.fuzz.gathered_rows import gather_differences
from tests.fuzz.group_folds import fold_differences, pass_invalid_arguments
from tests.fuzz.json_paths import random_document, random_fields
from tests.fuzz.line_protocol import line_differences
from tests.fuzz.masks import mask_differences
from tests.fuzz.postgres_rows import data_row_differences
from tests.fuzz.produce_messages import produce_differences
from tests.fuzz.record_digests import digest_differences
from tests.fuzz.result_rows import row_differences
from tests.fuzz.sealing import sealing_differences
from tests.fuzz.string_tables import table_differences
from tests.support.damage import INTERESTING, damaged
from tests.support.kernel import plan_member
from tests.support.packed_deltas import decode_page, packed, page_header

SCHEMA = Schema.of({
    "l": "long", "d": "double", "s": "string", "b": "boolean", "t": "timestamp", "lo.ng": "string", "m": "long",
    "w": "string",
})  # fmt: skip
FLAT_FIELDS = [SCHEMA.field(column) for column in SCHEMA.attributes]
NAMES = (
    '"l"',
    '"d"',
    '"s"',
    '"b"',
    '"t"',
    '"lo.ng"',
    '"m"',
    '"w"',
    '"\\u006c"',
    '"\\u0064"',
    '"lo\\u002eng"',
    '"x"',
    '"L"',
    '""',
    '"é"',
)
# The file lists valid JSON values, then an empty line, then invalid ones.
VALID_JSON, INVALID_JSON = (
    part.splitlines() for part in (Path(__file__).parent / "values.txt").read_text().split("\n\n")
)
BLANKS = ("", "", "", "", " ", "\n\t\r ")
JSON_BYTES = b'{}[]",:0123456789.eE+-\\u tfn\x00\x1f\x7f\x80\xbf\xc3\xe2\xed\xf0\xff'
SIX_BYTES = b"\x80\x80\x80\x80\x80\x00"
# Invalid UTF-8: overlong encodings, a surrogate, a code point above U+10FFFF, and a truncated sequence.
INVALID_UTF8 = (
    b"\xc0\x80",
    b"\xc1\xbf",
    b"\xe0\x9f\xbf",
    b"\xed\xa0\x80",
    b"\xf0\x8f\xbf\xbf",
    b"\xf4\x90\x80\x80",
    b"\xc3",
)


def differences(seed: int, compiled: ModuleType) -> Iterator[str]:
    """Yield the mismatches between C and Python on about 200 batches and a few thousand values."""
    rng = random.Random(seed)
    for _ in range(5):
        batch = _batch(rng)
        for _ in range(20):
            yield from _batch_differences(_damaged_batch(rng, batch), compiled)
            yield from _batch_differences(_overlong_batch(rng), compiled)
            yield from _retiming_differences(rng, _damaged_batch(rng, batch), compiled)
            yield from _retiming_differences(rng, _overlong_batch(rng), compiled)
        yield from _joined_differences([_damaged_batch(rng, batch), _overlong_batch(rng), batch], compiled)
        yield from _piece_differences(rng, batch, compiled)
        yield from _search_differences(rng, compiled)
        yield from _encoding_differences(rng, compiled)
        yield from _column_differences(rng, compiled)
        _pass_invalid_rows(rng, batch, compiled)
    yield from sealing_differences(rng, compiled)
    yield from fold_differences(rng, compiled)
    pass_invalid_arguments(rng, compiled)
    decoders = Decoders(compiled, FLAT_FIELDS)
    values = [_value(rng) for _ in range(100)]
    for _ in range(50):
        chosen = rng.choices(values, k=rng.randint(1, 40))
        yield from decoders.differences([_damaged_value(rng, value) for value in chosen])
    yield from Decoders(compiled, FLAT_FIELDS).differences(_words(rng))
    documents = [random_document(rng, _json) for _ in range(100)]
    for _ in range(10):
        intact = [document.encode() for document in rng.choices(documents, k=40)]
        broken = [_damaged_value(rng, document) for document in rng.choices(documents, k=20)]
        yield from Decoders(compiled, random_fields(rng)).differences([*intact, *broken])
    for _ in range(3):
        yield from binary_differences(rng, compiled, _copy_exact)
    yield from line_differences(rng, compiled, _copy_exact)
    yield from dictionary_differences(rng, compiled, _copy_exact)
    yield from table_differences(rng, compiled, _copy_exact)
    yield from row_differences(rng, compiled)
    yield from data_row_differences(rng, compiled)
    yield from gather_differences(rng, compiled)
    yield from mask_differences(rng, compiled)
    yield from produce_differences(rng, compiled, _copy_exact)
    yield from fetch_differences(rng, compiled, _copy_exact)
    yield from listing_differences(rng, compiled, _copy_exact)
    yield from digest_differences(rng, compiled, _copy_exact)


def _batch(rng: random.Random) -> bytes:
    first_ms = rng.choice((0, 10**12))
    rows = [
        Record(
            offset,
            first_ms + rng.randint(-5, 10 ** rng.randint(1, 9)),
            rng.choice((None, b"", b"k" * rng.randint(1, 200))),
            rng.choice((None, b"v" * rng.randint(0, 300))),
            tuple(("h" * rng.randint(0, 3), rng.choice((None, b"", b"x" * 130))) for _ in range(header_count)),
        )
        for offset, header_count in enumerate(rng.choices((0, 0, 0, 1, 3), k=rng.randint(1, 50)))
    ]
    return batches.encode_batch(rows, base_offset=0)


def _overlong_batch(rng: random.Random) -> bytes:
    """Build a batch of complete records whose varints may be overlong or have wrong values."""

    def number(value: int, bits: int = 32) -> bytes:
        if rng.random() < 0.01:
            value = rng.choice((-2, -1, 0, value + 1, value - 1))
        zigzag = (value << 1 ^ value >> 63) & ((1 << bits) - 1)
        if rng.random() < 0.7:
            count = max(1, -(-zigzag.bit_length() // 7))
        else:
            # Use the maximum length, or one byte more. Excess bits in the last byte are ignored.
            count = -(-bits // 7) + (rng.random() < 0.02)
            zigzag |= rng.choice((0, 1 << bits))
        groups = [zigzag >> 7 * shift & 0x7F for shift in range(count)]
        return bytes([*(group | 0x80 for group in groups[:-1]), groups[-1]])

    def text() -> bytes:
        data = b"x" * rng.choice((0, 0, 1, 70))
        return number(-1) if rng.random() < 0.2 else number(len(data)) + data

    count = rng.choice((1, 2, 5, 30))
    # Compaction leaves gaps.
    offsets = sorted(rng.sample(range(count + rng.choice((0, 0, 3, 200))), count))
    records = bytearray()
    for offset in offsets:
        header_count = rng.choice((0, 0, 0, 1, 2))
        headers = b"".join(number(1) + b"h" + text() for _ in range(header_count))
        body = b"\0" + number(rng.randint(-99, 2**40), 64) + number(offset) + text() + text()
        body += number(header_count) + headers
        records += number(len(body)) + body
    head = bytearray(batches.encode_batch([Record(offset, 0, None, None) for offset in offsets], base_offset=0))
    if rng.random() < 0.05:
        head[batches.HEADER_BYTES - 4 : batches.HEADER_BYTES] = (
            count + rng.choice((1, 1 if count == 1 else -1))
        ).to_bytes(4, "big")
    return bytes(head[: batches.HEADER_BYTES] + records)


def _damaged_batch(rng: random.Random, batch: bytes) -> bytes:
    """Corrupt the records of a batch and keep its header intact."""
    kind = rng.random()
    if kind < 0.1:
        return batch
    if kind < 0.3:
        return damaged(rng, batch, batches.HEADER_BYTES)
    data = bytearray(batch)
    for _ in range(rng.choice((1, 1, 2, 4))):
        # Overwrite instead of inserting, so that the following bytes keep their positions.
        replacement = rng.choice((*INTERESTING, SIX_BYTES, b"\x01", b"\x03", rng.randbytes(1), rng.randbytes(1)))
        at = rng.randrange(batches.HEADER_BYTES, len(data))
        data[at : at + len(replacement)] = replacement[: len(data) - at]
    return bytes(data)


def _batch_differences(batch: bytes, compiled: ModuleType) -> Iterator[str]:
    header = batches.read_header(batch)._replace(length_bytes=len(batch), base_timestamp_ms=0)
    count = header.record_count
    payload = _copy_exact(batch[batches.HEADER_BYTES :])
    rows = np.empty((8, count), np.int64)
    found = None if compiled.scan(payload, count, header.last_offset_delta, rows) is None else rows.tolist()
    checked = compiled.scan(payload, count, header.last_offset_delta, None)
    if checked != (None if found is None else (min(found[1]), max(found[1]))):
        yield f"batch {batch.hex()}: scan without rows returned {checked}"
    yield from _picking_differences(payload, found, compiled)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(kernel, "compiled", None)
        for few in (0, count):
            patch.setattr(batches, "FEW_RECORDS", few)
            expected, outcome = None, "valid"
            try:
                expected = [column.tolist() for column in batches.locate_records(batch, header)[1:]]
            except BatchError as error:
                outcome = str(error)
            if found != expected:
                yield f"batch {batch.hex()}, FEW_RECORDS={few}: Python's result differs: {outcome}"


def _picking_differences(payload: memoryview, rows: list[list[int]] | None, compiled: ModuleType) -> Iterator[str]:
    """Pick every second record. `rows` has the positions of all records, or is None if the batch is invalid."""
    offsets = np.array([0, 0, 2, 3] if rows is None else rows[0][::2], np.int64)
    data, ranges = bytearray(), np.empty((6, len(offsets)), np.int64)
    count = compiled.pick_records(payload, 0, offsets, 0, 7, data, ranges)
    for at in () if rows is None else (0, 2, 4):
        expected = Spans(payload, *np.array(rows[2 + at : 4 + at])[:, ::2]).to_list()
        if count != len(offsets) or Spans(bytes(data), *ranges[at : at + 2]).to_list() != expected:
            yield f"records {payload.hex()}: the picked parts differ"


def _joined_differences(some: Sequence[bytes], compiled: ModuleType) -> Iterator[str]:
    payloads, results = [], []
    for batch in some:
        with suppress(BatchError):
            header = batches.read_header(batch)
            payloads.append((_copy_exact(batches.read_payload(batch, header, 1 << 20)), header))
    for twin in (compiled, None):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(kernel, "compiled", twin)
            located = map(batches.locate_batches, (payloads, payloads[:1]))
            results.append([[one.tolist() for one in (*found[1:], headers)] for found, headers in located])
    if results[0] != results[1]:
        yield f"batches {some!r}: kernel {results[0]}, Python {results[1]}"


def _search_differences(rng: random.Random, compiled: ModuleType) -> Iterator[str]:
    for _ in range(20):
        text = bytes(rng.choices(b"a\xff", k=rng.randint(1, 6)))
        rows = [rng.choice((None, *[bytes(rng.choices(b"a\xffcc", k=rng.randrange(60)))] * 9)) for _ in range(4)]
        data, starts, ends = make_spans(rows)
        if [*compiled.find_text(_copy_exact(data), starts, ends, text)] != [text in (one or b"") for one in rows]:
            yield f"the search for {text} in {rows} differs"


def _encoding_differences(rng: random.Random, compiled: ModuleType) -> Iterator[str]:
    """Compare the encoding of random records, then pass columns with a wrong length or type to the kernel."""
    count = rng.randint(1, 30)
    offsets, timestamps = ([_number(rng) for _ in range(count)] for _ in range(2))
    keys, values = ([_random_bytes(rng) for _ in range(count)] for _ in range(2))
    base = _number(rng), _number(rng)
    headers = [[_random_bytes(rng) or b"\0" for _ in range(count)]] * rng.randrange(2)
    found = compiled.encode(*base, offsets, timestamps, keys, values, *headers)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(kernel, "compiled", None)
        if found != batches.encode_columns(*base, offsets, timestamps, keys, values, *headers):
            yield f"records {[*zip(offsets, timestamps, keys, values, strict=True)]} from {base}: the bytes differ"
    columns = [offsets, timestamps, keys, values, *headers]
    wrong = rng.randrange(len(columns))
    columns[wrong] = rng.choice((columns[wrong][:-1], [*columns[wrong][:-1], rng.choice((1.5, "a", 2**64))]))
    with suppress(TypeError, IndexError, OverflowError):
        compiled.encode(*base, *columns)


def _column_differences(rng: random.Random, compiled: ModuleType) -> Iterator[str]:
    """Check Parquet delta decoding and page headers, intact and corrupt, and sums over random ranges."""
    values = [_number(rng) for _ in range(rng.randint(1, 400))]
    found = np.empty(len(values), np.int64)
    data = packed(values, part_count=rng.choice((1, 2, 4)))
    if not decode_page(compiled, _copy_exact(data), found) or found.tolist() != values:
        yield f"deltas {data.hex()}: {found.tolist()}"
    for _ in range(10):
        decode_page(compiled, _copy_exact(damaged(rng, data, 0)), np.empty(rng.choice((0, 1, len(values))), np.int64))
    page = page_header(len(values), len(data), rng.choice((None, values[0]))) + data
    for one in (page * 3, *(damaged(rng, page * 3, 0) for _ in range(10))):
        pages = compiled.pages(_copy_exact(one), 0)
        if pages is not None and pages != list(list_pages(one, 0)):
            yield f"pages {one.hex()}: {pages}"
    starts = np.array(sorted({0, *(rng.randrange(len(values)) for _ in range(4))}))
    rows = sum_segments(found, starts)
    compiled.sum_up(found, False, starts, rows)
    expected = np.add.reduceat(found.astype(object), starts)
    if [(int(row["sum"]) << 32) + int(row["rest"]) for row in rows] != expected.tolist():
        yield f"sums of {values} from {starts.tolist()}: {rows}"
    with suppress(ValueError):
        compiled.sum_up(found, True, starts + rng.choice((-1, 1, 400)), rows)


def _number(rng: random.Random) -> int:
    return rng.randint(-(1 << (bits := rng.randint(0, 61))), 1 << bits)


def _random_bytes(rng: random.Random) -> bytes | None:
    return None if rng.random() < 0.2 else rng.randbytes(rng.choice((0, 1, 63, 64, 65, 8_191, 8_192)))


def _piece_differences(rng: random.Random, data: bytes, compiled: ModuleType) -> Iterator[str]:
    """Check the CRCs and the concatenation of rows that are null or lie anywhere in the data."""
    edges = np.sort(np.array([[rng.randint(0, len(data)) for _ in range(20)] for _ in range(4)]), axis=0)
    edges[:, [rng.randrange(20) for _ in range(3)]] = -1
    keys, values = (Spans(_copy_exact(data), *edges[row : row + 2].astype(np.int64)) for row in (0, 2))
    crcs = np.empty(20, np.uint32)
    compiled.row_crcs(*keys, *values, crcs)
    expected = [
        crc32(value or b"", crc32(key or b"")) for key, value in zip(keys.to_list(), values.to_list(), strict=True)
    ]
    if crcs.tolist() != expected:
        yield f"rows at {edges.tolist()} of {data.hex()}: the CRCs differ"
    if compiled.join(*values) != b"".join(filter(None, values.to_list())):
        yield f"rows at {edges[2:].tolist()} of {data.hex()}: the joined bytes differ"
    if compiled.split(*values) != [None if start < 0 else data[start:end] for start, end in edges[2:].T]:
        yield f"rows at {edges[2:].tolist()} of {data.hex()}: the listed bytes differ"


def _retiming_differences(rng: random.Random, batch: bytes, compiled: ModuleType) -> Iterator[str]:
    """Compare rewritten batches. The kernel also gets invalid records, which must not trip a sanitizer."""
    try:
        header = batches.read_header(batch)
    except BatchError:
        return
    if not 0 < header.record_count < 1_000 or header.attributes:
        return
    times = np.array([rng.getrandbits(rng.choice((0, 7, 41, 63))) for _ in range(header.record_count)], np.int64)
    name = rng.choice((b"", PRODUCED_HEADER.encode()))
    payload = _copy_exact(batch[batches.HEADER_BYTES : max(header.length_bytes, batches.HEADER_BYTES)])
    body = compiled.retime(payload, header.base_timestamp_ms, times, name, 1 << 20)
    with pytest.MonkeyPatch.context() as patch, suppress(BatchError):
        patch.setattr(kernel, "compiled", None)
        expected = retime_batch(header, batches.locate_records(batch, header), times, 0, keeps_produced=bool(name))
        if body != expected[batches.HEADER_BYTES :]:
            yield f"batch {batch.hex()} with timestamps {times.tolist()}: the retimed records differ"


def _pass_invalid_rows(rng: random.Random, data: bytes, compiled: ModuleType) -> None:
    """Pass rows that are mostly out of bounds. The kernel may raise ValueError, but must not trip a sanitizer."""
    positions = (-(2**63), -2, -1, 0, 1, len(data) // 2, len(data), len(data) + 1, 2**62, 2**63 - 1)
    for _ in range(10):
        starts, ends = np.sort(np.array([rng.choices(positions, k=3), rng.choices(positions, k=3)]), axis=0)
        rows = Spans(_copy_exact(data), starts, ends)
        with suppress(ValueError):
            compiled.extract(plan_member(compiled, "l", "long"), *rows, (None,), np.empty(3, np.int64))
        with suppress(ValueError):
            compiled.row_crcs(*rows, *rows, np.empty(rng.choice((3, 3, 2)), np.uint32))
        with suppress(ValueError):
            compiled.join(*rows)
        with suppress(ValueError):
            compiled.split(*rows)


def _value(rng: random.Random) -> str:
    members = ",".join(
        "".join((rng.choice(BLANKS), rng.choice(NAMES), rng.choice(BLANKS), ":", _json(rng)))
        for _ in range(rng.randint(0, 7))
    )
    return f"{rng.choice(BLANKS)}{{{members}{rng.choice(BLANKS)}}}{rng.choice(BLANKS)}"


def _words(rng: random.Random) -> list[bytes]:
    """Return values with far more distinct strings than the kernel caches, some of them escaped.

    Some seeds add values so large that the kernel pauses.
    """
    words = [f"{number:03x}" for number in range(1000)]
    found: list[bytes] = []
    for word in rng.choices(words, k=1500):
        text = word if rng.random() < 0.8 else f"\\u{ord(word[0]):04x}{word[1:]}"
        found.append(f'{{"{rng.choice("sw")}":"{text}"}}'.encode())
    if rng.random() < 0.2:
        found[700:700] = [b'{"l":1,"x":"%s","w":"behind"}' % (b"x" * (1 << 20))] * 2
    return found


def _json(rng: random.Random) -> str:
    kind = rng.random()
    if kind < 0.3:
        integer = rng.choice(("", "-")) + str(rng.randrange(10 ** rng.randint(1, 25)))
        fraction = rng.choice(("", f".{rng.randrange(10**9)}"))
        return integer + fraction + rng.choice(("", f"e{rng.randint(-330, 330)}"))
    if kind < 0.32:
        depth = rng.choice((3, 300, 510, 511, 512, 1500))
        return "[" * depth + rng.choice(("", "1", "{}")) + "]" * depth
    if kind < 0.38:
        year, month, day = (
            rng.choice((1, 1900, 1970, 2000, 2023, 2024, 9999)),
            rng.randint(0, 13),
            rng.randint(0, 32),
        )
        hour, minute, zone = rng.randint(0, 24), rng.randint(0, 60), rng.choice(("Z", "+01:30", "-23:59", ""))
        return f'"{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:59.{rng.randrange(10**5)}{zone}"'
    if kind < 0.42:
        return f'"{"word" * 11:.{rng.randint(0, 44)}}"'
    # Invalid values are rare because one of them hides all other values of its object.
    return rng.choice(INVALID_JSON if kind < 0.44 else VALID_JSON)


def _damaged_value(rng: random.Random, text: str) -> bytes | None:
    kind = rng.random()
    if kind < 0.5:
        return None if kind < 0.02 else text.encode()
    data = bytearray(text.encode())
    if rng.random() < 0.1:
        at = data.find(b'"', rng.randrange(len(data))) + 1
        data[at:at] = rng.choice(INVALID_UTF8)
        return bytes(data)
    for _ in range(rng.choice((1, 1, 2))):
        at = rng.randrange(len(data) + 1)
        data[at : at + rng.randint(0, 2)] = bytes(rng.choices(JSON_BYTES, k=rng.randint(0, 2)))
    return bytes(data)


class Decoders:
    """One decoder for the C kernel and one for Python. Their string dictionaries grow in the same way."""

    def __init__(self, compiled: ModuleType, fields: Sequence[Field]) -> None:
        self._fields = fields
        self._decoders = [(module, JsonFieldReader(fields)) for module in (compiled, None)]

    def differences(self, values: Sequence[bytes | None]) -> Iterator[str]:
        one, other = self._decoded(values)
        if one == other:
            return
        found = {value: self._decoded([value]) for value in values}
        alone = [
            f"value {value!r}: kernel {one}, Python {other}" for value, (one, other) in found.items() if one != other
        ]
        for difference in alone or [f"values {values!r} differ together, but none of them alone"]:
            yield f"{difference}; fields {self._fields}"

    def _decoded(self, values: Sequence[bytes | None]) -> list[str]:
        """Return each decoder's columns as text, so that 0.0 and -0.0 compare as different."""
        data, starts, ends = make_spans(values)
        spans = Spans(_copy_exact(data), starts, ends)
        return [repr(_decode(module, decoder, spans)) for module, decoder in self._decoders]


def _decode(compiled: ModuleType | None, decoder: JsonFieldReader, spans: Spans) -> tuple[list[object], int]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(kernel, "compiled", compiled)
        columns, is_mistyped, not_json_count, drops, readings = decoder.read(spans)
    found: list[object] = [None if mask is None else mask.tolist() for mask in is_mistyped]
    found.append({number: codes.tolist() for number, codes in drops.items()})
    found.append({number: codes.tolist() for number, codes in readings.items()})
    for column in columns:
        nulls = None if column.is_null is None else column.is_null.tolist()
        words = None if column.dictionary is None else column.dictionary[-60:]
        found.append((str(column.values.dtype), column.values.tolist(), nulls, words))
    return found, not_json_count


def _copy_exact(data: bytes | memoryview) -> memoryview:
    """Copy the data into a buffer of exactly its size.

    `bytes` has a trailing NUL, which would hide a one-byte overread from the sanitizer.
    """
    return memoryview(np.frombuffer(data, np.uint8).copy()) if len(data) else memoryview(b"")
