"""Reads from the page cache."""

import os
import subprocess
from pathlib import Path

import pytest

from store.limits.page_cache import read_cached


def test_a_read_returns_all_of_the_requested_bytes_or_none():
    command = ["findmnt", "--noheadings", "--output", "FSTYPE", "--target", __file__]
    file_system = subprocess.check_output(command, text=True).split()[-1]
    if file_system not in {"ext4", "xfs", "btrfs"}:
        pytest.skip(f"{file_system} may reject reads that must not wait.")
    with Path(__file__).open("rb") as file:
        content = file.read()
        assert read_cached(file.fileno(), 20, 7) == content[7:27]
        assert read_cached(file.fileno(), 0, 7) == b""
        assert read_cached(file.fileno(), 20, len(content) - 19) is None


def test_a_failed_read_returns_none(tmp_path):
    folder = os.open(tmp_path, os.O_RDONLY)
    try:
        assert read_cached(folder, 10, 0) is None
    finally:
        os.close(folder)
