"""Text is decoded by its byte order mark or by the option, and never by a guess."""

import pytest

from gateway.files.errors import FileError
from gateway.files.options import ReadOptions
from gateway.files.reader import read_file
from tests.gateway.files.test_skipped_rows import read_values

TEXTS = ["city,qty\nKöln,3\n", "都市,qty\n東京,3\n", '{"city": "Köln"}\n', "sales,city=Köln qty=3i 1767605400\n"]


@pytest.mark.parametrize("text", TEXTS)
@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("given", [None, "utf-16"])
def test_utf16_without_a_mark_is_rejected_with_the_option_that_reads_it(text, encoding, given):
    with pytest.raises(FileError) as rejected:
        read_file(text.encode(encoding), ReadOptions(encoding=given))
    option, value = rejected.value.remedies[0]
    assert option == "encoding"
    file = read_file(text.encode(encoding), ReadOptions(encoding=value))
    assert read_values(file) == read_values(read_file(text.encode()))


def test_a_zero_byte_in_a_value_is_kept():
    assert read_values(read_file(b"name,qty\na\0b,3\n")) == [{"name": "a\0b", "qty": 3}]


def test_an_unknown_encoding_is_reported_for_a_file_without_a_suffix():
    with pytest.raises(FileError, match="klingon"):
        read_file(b"name,qty\na,3\n", ReadOptions(encoding="klingon"))
