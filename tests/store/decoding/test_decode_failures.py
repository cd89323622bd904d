import numpy as np
import pytest

from store.decoding.attributes import AttributeDecoder
from store.decoding.decode_failures import (
    EXAMINED_MAX,
    FAILURES_MAX,
    DecodeFailure,
    FailureCause,
    diagnose_value,
    find_decode_failures,
)
from store.model.byte_spans import make_spans
from store.model.schema import Schema
from tests.support.decoding import decode_spans, decode_values

pytestmark = pytest.mark.usefixtures("twin")


@pytest.mark.parametrize(
    ("value", "cause"),
    [
        (None, "no value"),
        (b"", "empty"),
        (b"\xef\xbb\xbf \r\n", "empty"),
        (b"[1]", "JSON, but a list instead of an object"),
        (b"1e999", "JSON, but a number instead of an object"),
        (b"null", "JSON, but null instead of an object"),
        (b'"x"', "JSON, but a string instead of an object"),
        (b"symbol;price", "not JSON: Expecting value at character 1"),
        (b"\xef\xbb\xbf{'a': 1}", "not JSON: Expecting property name enclosed in double quotes at character 5"),
        (b'{"a": 1', "not JSON: Expecting ',' delimiter at character 8"),
        (b"\x00\x00\x00\x01\x02\x06foo", "not JSON, and written with schema 258 of a schema registry"),
        (b"[" * 1100 + b"]" * 1100, "JSON nested more than 512 levels deep"),
        (b"{}", None),
        (b'{"a": NaN}', None),
        (b'\x00\x00\x00\x01\x02{"a": 1}', None),
    ],
)
def test_the_cause_of_a_decode_failure_is_described(value: bytes | None, cause: str | None) -> None:
    found = diagnose_value(value)
    assert (None if found is None else found.text) == cause
    _, not_json_count = decode_values(AttributeDecoder(Schema.of({"a": "long"})), [value])
    assert not_json_count == (cause is not None)


def test_the_latest_undecodable_records_are_found_among_valid_ones() -> None:
    values = [b'{"a": 1}', b"x", b"{}", None] * 300
    parts = [make_spans(values[:7]), make_spans(values[7:])]
    columns, _ = decode_spans(AttributeDecoder(Schema.of({"a": "long"})), parts)
    offsets = np.arange(50, 50 + len(values))
    found = find_decode_failures(parts, offsets * 10, offsets, columns)
    assert found[-1] == DecodeFailure(1249, 12490, FailureCause("no value"))
    assert found[-2].offset == 1247
    assert len(found) == FAILURES_MAX < EXAMINED_MAX * 2 // 3
