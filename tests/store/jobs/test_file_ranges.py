"""Reading many ranges at once gives the same bytes as reading each of them."""

import os
import random
from unittest.mock import Mock

import numpy as np
import pytest

from store.jobs import file_ranges
from store.jobs.file_ranges import GAP_BYTES_MAX, READ_BYTES_MAX, READ_RANGES_MAX, count_next_read, read_ranges
from store.limits.open_files import CachedFile


@pytest.mark.parametrize("gap_bytes", [0, 20, GAP_BYTES_MAX])
def test_ranges_may_be_unordered_overlap_and_exceed_their_file(tmp_path, monkeypatch, gap_bytes):
    monkeypatch.setattr(file_ranges, "GAP_BYTES_MAX", gap_bytes)
    rng = random.Random(gap_bytes)
    contents = {3: rng.randbytes(1000), 8: rng.randbytes(400), 9: b""}
    for number, content in contents.items():
        (tmp_path / str(number)).write_bytes(content)
    files = {number: CachedFile(tmp_path / str(number)) for number in contents}
    for _ in range(100):
        ranges = [
            (rng.choice([*files]), rng.randrange(1100), rng.choice((0, 1, 30, 300))) for _ in range(rng.randint(1, 20))
        ]
        expected = [contents[number][position : position + length] for number, position, length in ranges]
        assert read_ranges(files, *np.array(ranges).T).to_list() == expected


def test_only_near_ranges_share_a_system_call(tmp_path, monkeypatch):
    (tmp_path / "log").write_bytes(bytes(100_000))
    pread = Mock(wraps=os.pread)
    monkeypatch.setattr(os, "pread", pread)
    read_ranges({0: CachedFile(tmp_path / "log")}, *np.array([(0, 90_000, 10), (0, 100, 10), (0, 0, 10)]).T)
    assert [call.args[1:] for call in pread.call_args_list] == [(110, 0), (10, 90_000)]


def test_a_read_is_limited_by_ranges_and_bytes_but_never_empty():
    assert count_next_read(np.ones(2 * READ_RANGES_MAX, np.int64)) == READ_RANGES_MAX
    assert count_next_read(np.full(9, READ_BYTES_MAX // 2)) == 2
    assert count_next_read(np.full(9, READ_BYTES_MAX + 1)) == 1
