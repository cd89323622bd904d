"""Splitting a JSON text that arrives in chunks into its values."""

import re
from collections.abc import Iterator

import pytest

from gateway.files import json_values as module
from gateway.files.errors import FileError
from gateway.files.json_values import read_json_values
from gateway.files.options import ReadOptions

PIECE_BYTES = 100


class Scanner:
    """A wrapper of the token pattern that counts the bytes it scans."""

    def __init__(self, pattern: re.Pattern[bytes]) -> None:
        self._pattern = pattern
        self.scanned_bytes = 0

    def finditer(self, content: bytes, position: int = 0) -> Iterator[re.Match[bytes]]:
        self.scanned_bytes += len(content) - position
        return self._pattern.finditer(content, position)


def split_values(content: bytes) -> list[bytes]:
    return [value for values in read_json_values(content, ReadOptions()) for value in values.contents]


@pytest.mark.parametrize(
    ("content", "found"),
    [
        (b"[[" + b"0," * 5_000 + b"0],{}]", [b"[" + b"0," * 5_000 + b"0]", b"{}"]),
        (b'{\n"a":[' + b'"]",{},' * 2_000 + b"0]}\n{}", [b'{\n"a":[' + b'"]",{},' * 2_000 + b"0]}", b"{}"]),
    ],
)
def test_each_byte_of_a_long_value_is_scanned_once(
    content: bytes, found: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    scanner = Scanner(module._TOKEN)
    monkeypatch.setattr(module, "_TOKEN", scanner)
    monkeypatch.setattr(module, "PIECE_BYTES", PIECE_BYTES)
    assert split_values(content) == found
    assert scanner.scanned_bytes < 1.2 * len(content)


@pytest.mark.parametrize("content", [b"[" * 2_000, b"{\n" * 2_000, b'[{"a":' * 2_000])
def test_deep_nesting_is_rejected_before_the_value_ends(content: bytes) -> None:
    with pytest.raises(FileError, match="more than 512 levels"):
        split_values(content)


@pytest.mark.parametrize(
    "content",
    [
        b'{"records":[1]}\n{"records":[2]}',
        b'{\n"order":0,"rows":[]}\n{\n"order":1,"rows":[1]}',
        b'{\n"report":{"rows":[1]},"text":"%s}"}\n{}' % (b"x" * 3 * PIECE_BYTES),
    ],
)
def test_content_after_an_object_with_rows_is_rejected(content: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PIECE_BYTES", PIECE_BYTES)
    with pytest.raises(FileError, match="more content follows"):
        split_values(content)


def test_only_a_line_of_metadata_may_precede_the_object_that_wraps_the_rows() -> None:
    assert split_values(b'{"meta":{"a":1}}\n{"rows":[1,2]}') == [b"1", b"2"]
    assert split_values(b'{\n"data":{"rows":[1,2]},"cursor":{"at":"}"}}\n') == [b"1", b"2"]
    assert split_values(b'{\n"id":0}\n{\n"rows":[1]}') == [b'{\n"id":0}', b'{\n"rows":[1]}']


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b'{"id":0,"rows":[{"n":1}],"no\n{"id":1}\n{"id":2}', "not closed"),
        (b'{"rows":[{"n":1}]\n{"rows":[{"n":2}]}', "not closed"),
        (b'{\n"results":[{"rows":[1]},{"rows":[2]}]}', "several arrays"),
        (b'{\n"meta":{"rows":[9]},"rows":[1]}', "several arrays"),
    ],
)
def test_a_wrapper_that_hides_further_events_is_rejected(content: bytes, cause: str) -> None:
    with pytest.raises(FileError, match=cause):
        split_values(content)
