"""The Parquet page reader, which decodes pages written by Arrow without using Arrow."""

import random
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import given
from hypothesis import strategies as st

from store import kernel
from store.errors import DamagedRunError
from store.limits.open_files import CachedFile
from store.runs.format import arrow_to_column
from store.runs.parquet_pages import CODES, PLAIN, NumericPageReader, list_pages
from tests.support.damage import damaged
from tests.support.kernel import built_kernel
from tests.support.packed_deltas import decode_page, packed
from tests.support.tiers import sampled

longs = st.integers(-(2**63), 2**63 - 1)
near = st.integers(-5, 300)


@pytest.fixture(autouse=True)
def _compiled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kernel, "compiled", built_kernel())


def write_parquet(folder: Path, columns: dict[str, pa.Array], **options: object) -> Path:
    """Write a Parquet file with the options of a run, but with only a few rows per page."""
    path = folder / "numbers.parquet"
    numbers = [name for name, column in columns.items() if pa.types.is_integer(column.type)]
    chosen = {"compression": "zstd", "use_dictionary": False, "max_rows_per_page": 100, "write_batch_size": 20}
    chosen["data_page_version"] = "1.0"
    encodings = dict.fromkeys(numbers, "DELTA_BINARY_PACKED") or None
    pq.write_table(pa.table(columns), path, column_encoding=encodings, **(chosen | options))
    return path


def open_pages(path: Path) -> tuple[NumericPageReader, pq.ParquetFile, CachedFile]:
    opened = CachedFile(path)
    file = pq.ParquetFile(path)
    return NumericPageReader(opened, file.metadata), file, opened


@given(
    st.lists(st.none() | longs | near, min_size=1, max_size=400),
    st.lists(st.none() | st.floats(allow_nan=False), min_size=400, max_size=400),
)
def test_the_pages_of_a_column_add_up_to_the_column(
    tmp_path_factory: pytest.TempPathFactory, whole: list[int | None], doubles: list[float | None]
) -> None:
    columns = {"n": pa.array(whole, pa.int64()), "d": pa.array(doubles[: len(whole)], pa.float64())}
    pages, file, opened = open_pages(write_parquet(tmp_path_factory.mktemp("pages"), columns))
    for name in columns:
        found = pages.pages(0, name)
        assert [page.first for page in found] == [0, *(page.end for page in found[:-1])]
        expected = arrow_to_column(file.read_row_group(0, [name]).column(name))
        read = [pages.read(0, name, page) for page in found]
        assert np.array_equal(np.concatenate([one.values for one in read]), expected.values)
        nulls = [np.zeros(len(one), np.bool_) if one.is_null is None else one.is_null for one in read]
        no_nulls = np.zeros(len(whole), np.bool_)
        assert np.array_equal(np.concatenate(nulls), no_nulls if expected.is_null is None else expected.is_null)
    opened.release()


@pytest.mark.parametrize(
    ("column", "options"),
    [
        (pa.array(["a", "b"]), {}),
        (pa.array([True, False]), {}),
        (pa.array([[1], [2]]), {}),
        (pa.array([1.5, 2.5]), {"compression": "snappy"}),
        (pa.array([1.5, 2.5]), {"data_page_version": "2.0"}),
        (pa.array([1.5, 2.5]), {"use_byte_stream_split": True}),
    ],
)
def test_formats_that_runs_do_not_use_are_left_to_arrow(
    tmp_path: Path, column: pa.Array, options: dict[str, object]
) -> None:
    path = tmp_path / "other.parquet"
    chosen = {"compression": "zstd", "use_dictionary": False} | options
    pq.write_table(pa.table({"x": column}), path, **({"data_page_version": "1.0"} | chosen))
    pages, _, opened = open_pages(path)
    assert pages.pages(0, "x") == ()
    assert pages.pages(0, "unknown") == ()
    opened.release()


@pytest.mark.parametrize("null_share", [0, 0.3, 1])
@pytest.mark.parametrize("distinct_count", [1, 2, 50, 5_000])
@pytest.mark.parametrize("kind", [pa.float64(), pa.int64()], ids=str)
def test_numbers_with_a_dictionary_are_read_bit_for_bit_also_if_it_overflows(
    tmp_path: Path, kind: pa.DataType, distinct_count: int, null_share: float
) -> None:
    rng = np.random.default_rng(distinct_count)
    bits = rng.choice(rng.integers(-(2**63), 2**63 - 1, distinct_count), 1_000)
    is_null = rng.random(len(bits)) < null_share
    path = tmp_path / "coded.parquet"
    options = {"max_rows_per_page": 100, "write_batch_size": 20, "dictionary_pagesize_limit": 2_000}
    table = pa.table({"x": pa.array(bits, mask=is_null).view(kind)})
    pq.write_table(table, path, compression="zstd", data_page_version="1.0", **options)
    pages, _, opened = open_pages(path)

    found = pages.pages(0, "x")
    has_overflow = distinct_count == 5_000 and null_share < 1
    assert {page.encoding for page in found} == ({CODES, PLAIN} if has_overflow else {CODES})
    parts = [(slice(page.first, page.end), pages.read(0, "x", page)) for page in found]
    for rows, column in [*parts, (slice(None), pages.read_all(0, "x"))]:
        assert np.array_equal(column.values.view(np.int64), np.where(is_null, 0, bits)[rows])
        assert np.array_equal(column.is_null, is_null[rows]) if null_share else column.is_null is None
    opened.release()


def test_without_the_kernel_arrow_reads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pages, _, opened = open_pages(write_parquet(tmp_path, {"n": pa.array([1, 2, 3])}))
    monkeypatch.setattr(kernel, "compiled", None)
    assert pages.pages(0, "n") == ()
    opened.release()


@pytest.mark.parametrize("seed", sampled(range(40), quick_count=12))
@pytest.mark.parametrize("has_dictionary", [False, True])
def test_a_damaged_page_raises_or_has_the_right_number_of_values(
    tmp_path: Path, seed: int, has_dictionary: bool
) -> None:
    rng = random.Random(seed)
    column = pa.array([rng.choice((None, rng.randrange(1000))) for _ in range(300)])
    column = column.cast(pa.float64()) if has_dictionary else column
    path = write_parquet(tmp_path, {"n": column}, use_dictionary=has_dictionary)
    chunk = pq.ParquetFile(path).metadata.row_group(0).column(0)
    start = chunk.dictionary_page_offset or chunk.data_page_offset
    data, end = path.read_bytes(), start + chunk.total_compressed_size
    body = damaged(rng, data[start:end], 0)[: chunk.total_compressed_size]
    broken = tmp_path / "broken.parquet"
    broken.write_bytes(data[:start] + body.ljust(chunk.total_compressed_size, b"\0") + data[end:])
    pages, _, opened = open_pages(broken)
    try:
        for page in pages.pages(0, "n"):
            assert len(pages.read(0, "n", page)) == page.end - page.first
        whole = pages.read_all(0, "n")
        assert whole is None or len(whole) == 300
    except DamagedRunError:
        pass
    opened.release()


@pytest.mark.parametrize("name", ["n", "d"])
def test_python_and_the_kernel_find_the_same_pages(tmp_path: Path, name: str) -> None:
    columns = {"n": pa.array([None, *range(-500, 500)]), "d": pa.array([1.5] * 1001)}
    path = write_parquet(tmp_path, columns)
    chunk = pq.ParquetFile(path).metadata.row_group(0).column([*columns].index(name))
    start, end = chunk.data_page_offset, chunk.data_page_offset + chunk.total_compressed_size
    data = path.read_bytes()[start:end]
    assert len(list_pages(data, start)) == 11
    assert built_kernel().pages(data, start) == list_pages(data, start)
    for seed in range(300):
        broken = damaged(random.Random(seed), data, 0)
        if (found := built_kernel().pages(broken, start)) is not None:
            assert found == list(list_pages(broken, start))


@given(st.lists(longs | near, max_size=300), st.sampled_from([(128, 4), (128, 1), (256, 2), (1024, 32)]))
def test_delta_encoding_is_read_with_any_block_size(values: list[int], sizes: tuple[int, int]) -> None:
    found = np.empty(len(values), np.int64)
    assert decode_page(built_kernel(), packed(values, block=sizes[0], part_count=sizes[1]), found)
    assert found.tolist() == values
    assert not decode_page(built_kernel(), packed(values), np.empty(len(values) + 1, np.int64))


def test_a_read_error_is_reported_as_damage(tmp_path: Path) -> None:
    pages, _, opened = open_pages(write_parquet(tmp_path, {"n": pa.array([1, 2, 3])}))
    (page,) = pages.pages(0, "n")
    opened.release()
    next(tmp_path.iterdir()).unlink()
    with pytest.raises(DamagedRunError, match="from disk"):
        pages.read(0, "n", page)


def test_deltas_of_every_width_are_read_as_written(tmp_path: Path) -> None:
    rng = random.Random(1)
    columns = {f"n{bits}": pa.array([rng.getrandbits(bits) for _ in range(333)]) for bits in range(64)}
    pages, _, _ = open_pages(write_parquet(tmp_path, columns))
    assert {name: pa.array(pages.read_all(0, name).values) for name in columns} == columns


def test_threads_decode_chunks_at_the_same_time(tmp_path: Path) -> None:
    values = np.random.default_rng(1).integers(0, 9_999, 50_000) / 4
    pages, _, _ = open_pages(write_parquet(tmp_path, {"d": pa.array(values)}, max_rows_per_page=8_192))
    with ThreadPoolExecutor(4) as pool:
        assert all(pool.map(lambda _: np.array_equal(pages.read_all(0, "d").values, values), range(100)))
