"""Listing folders that change during the scan."""

import errno
import os
import shutil

import pytest

from oscompat.folders import find_paths


@pytest.fixture
def tree(tmp_path):
    for name in ("0/main.parquet", "0/.job/1", "1/main.parquet", "1/late.parquet", "lock"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    return tmp_path


def before_scan(monkeypatch, folder, action):
    scandir = os.scandir

    def scan(path):
        if path == folder:
            monkeypatch.setattr(os, "scandir", scandir)
            action()
        return scandir(path)

    monkeypatch.setattr(os, "scandir", scan)


@pytest.mark.parametrize("pattern", ["*", "*/*", "*/main*.parquet", "**/*", "**/.*", "*/**/1", "0/*", "2/*"])
def test_an_unchanging_folder_is_listed_as_glob_lists_it(tree, pattern):
    assert find_paths(tree, pattern) == sorted(tree.glob(pattern))


@pytest.mark.parametrize("pattern", ["*/*.parquet", "**/*.parquet"])
def test_a_folder_that_is_deleted_during_the_scan_hides_no_other(tree, monkeypatch, pattern):
    before_scan(monkeypatch, tree / "0", lambda: shutil.rmtree(tree / "0"))
    assert find_paths(tree, pattern) == [tree / "1/late.parquet", tree / "1/main.parquet"]


def test_an_unreadable_folder_is_not_mistaken_for_an_empty_one(tree, monkeypatch):
    def deny():
        raise PermissionError(errno.EACCES, "Permission denied")

    before_scan(monkeypatch, tree / "1", deny)
    with pytest.raises(PermissionError):
        find_paths(tree, "*/*.parquet")
