"""Joined footers describe the copied row groups, and files with other references are rejected."""

from io import BytesIO

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from store.runs import thrift_values
from store.runs.format import TRAILER_BYTES, measure_footer
from store.runs.parquet_footers import MAGIC, FooterJoiner, UnjoinableFooterError
from store.runs.thrift_values import ThriftValue, join_struct, join_struct_list, split_struct, split_struct_list

ROWS = pa.table({"n": range(200), "word": [f"w{number % 7}" for number in range(200)]})


def write_file(rows: pa.Table, **options) -> bytes:
    file = BytesIO()
    with pq.ParquetWriter(file, rows.schema, **options) as writer:
        if len(rows):
            writer.write_table(rows, row_group_size=1)
    return file.getvalue()


def get_footer(content: bytes) -> bytes:
    return content[-measure_footer(content) : -TRAILER_BYTES]


def make_joiner() -> FooterJoiner:
    return FooterJoiner(get_footer(write_file(ROWS.slice(0, 0))))


# A list's header changes its form at 15 elements, and its length takes a second byte at 128.
@pytest.mark.parametrize("count", [2, 14, 15, 127, 128, 200])
def test_a_joined_file_has_the_bytes_that_arrow_writes_for_all_rows(count):
    files = [write_file(part) for part in (ROWS.slice(0, 1), ROWS.slice(0, 0), ROWS.slice(1, count - 1))]
    joiner = make_joiner()
    for content in files:
        joiner.add(get_footer(content))
    bodies = [content[len(MAGIC) :][:size] for content, size in zip(files, joiner.body_sizes, strict=True)]
    assert b"".join([MAGIC, *bodies, joiner.finish()]) == write_file(ROWS.slice(0, count))


@pytest.mark.parametrize(
    ("rows", "options"),
    [
        (ROWS, {"write_page_index": True}),
        (ROWS, {"sorting_columns": [pq.SortingColumn(0)]}),
        (ROWS, {"version": "1.0"}),
        (ROWS.rename_columns(["m", "word"]), {}),
    ],
)
def test_a_file_with_unknown_references_or_another_schema_is_rejected(rows, options):
    with pytest.raises(UnjoinableFooterError):
        make_joiner().add(get_footer(write_file(rows.slice(0, 2), **options)))


def test_a_file_of_another_writer_or_with_a_truncated_footer_is_rejected():
    footer = get_footer(write_file(ROWS.slice(0, 2)))
    for changed in (footer.replace(b"parquet-cpp", b"parquet-xyz"), footer[:-1], footer[: len(footer) // 2], b""):
        with pytest.raises(UnjoinableFooterError):
            make_joiner().add(changed)


def test_values_of_every_type_are_preserved_with_short_and_long_field_headers():
    encoded = bytes.fromhex("11 12 13ff 14ac02 170102030405060708 1802aabb 19210102 1c05500400 06c80103 00")
    fields = split_struct(encoded)
    assert [*fields] == [1, 2, 3, 4, 5, 6, 7, 8, 100]
    assert fields[7] == ThriftValue(thrift_values.LIST, bytes.fromhex("210102"))
    assert [thrift_values.decode_integer(fields[field_id]) for field_id in (4, 100)] == [150, -2]
    assert join_struct(fields) == encoded
    assert split_struct_list(join_struct_list([encoded] * 20)) == [encoded] * 20
