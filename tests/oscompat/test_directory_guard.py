"""Guarded threads cannot use a directory that has taken the place of the locked one."""

import logging
import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from pathlib import Path

import pytest

from oscompat import directory_guard
from oscompat.directory_guard import DirectoryGuard, DirectoryReplacedError, guard_current_thread
from tests.support.replacements import REPLACEMENTS, list_files, make_linked_directory

CALLS: dict[str, Callable[[Path], object]] = {
    "read": lambda data: (data / "file").read_bytes(),
    "write": lambda data: (data / "file").write_bytes(b"new"),
    "create": lambda data: os.close(os.open(os.fsencode(data / "new"), os.O_CREAT)),
    "temporary file": lambda data: tempfile.TemporaryFile(dir=data).close(),
    "list": os.listdir,
    "scan": lambda data: list(os.scandir(data)),
    "make folders": lambda data: (data / "a" / "b").mkdir(parents=True),
    "delete": lambda data: (data / "file").unlink(),
    "delete folder": lambda data: (data / "folder").rmdir(),
    "delete tree": lambda data: shutil.rmtree(data / "folder"),
    "rename": lambda data: (data / "file").replace(data / "new"),
    "move in": lambda data: (data.parent / "outside").rename(data / "new"),
    "link": lambda data: (data / "new").hardlink_to(data.parent / "outside"),
    "truncate": lambda data: os.truncate(data / "file", 0),
    "touch": lambda data: (data / "file").touch(),
}


class LockedDirectory:
    """A directory, and the thread of a node that has locked it."""

    def __init__(self, data: Path, thread: ThreadPoolExecutor, lock_descriptor: int) -> None:
        self.data = data
        self.thread = thread
        thread.submit(guard_current_thread).result()
        self.guard = thread.submit(DirectoryGuard.register, str(data / "lock"), lock_descriptor).result()

    def call_in_new_thread(self, call: Callable[[Path], object]) -> None:
        def start_and_wait() -> None:
            with ThreadPoolExecutor(1) as child:
                child.submit(call, self.data).result()

        self.thread.submit(start_and_wait).result()


@pytest.fixture
def locked(tmp_path: Path) -> Iterator[LockedDirectory]:
    data = make_linked_directory(tmp_path)
    (data / "folder").mkdir()
    (data / "file").write_bytes(b"old")
    (tmp_path / "outside").write_bytes(b"outside")
    with (data / "lock").open("wb") as lock, ThreadPoolExecutor(1) as thread:
        directory = LockedDirectory(data, thread, lock.fileno())
        yield directory
        directory.guard.close()


@pytest.mark.parametrize("name", CALLS)
def test_a_call_works_in_the_locked_directory_and_fails_in_its_copy(locked, name, tmp_path):
    shutil.copytree(locked.data, tmp_path / "saved")
    locked.call_in_new_thread(CALLS[name])
    (tmp_path / "outside").touch()
    REPLACEMENTS["restored"](locked.data, tmp_path / "saved")
    before = list_files(locked.data)
    with pytest.raises(DirectoryReplacedError, match=str(locked.data)):
        locked.call_in_new_thread(CALLS[name])
    assert list_files(locked.data) == before
    CALLS[name](locked.data)  # The program's own threads may do what they like.


@pytest.mark.parametrize(
    ("name", "cause"),
    [
        ("removed", "removed"),
        ("renamed", "renamed"),
        ("restored", "replaced"),
        ("refilled", "contents replaced"),
        ("hard links", "replaced by another"),
        ("symlink", "replaced by another"),
    ],
)
def test_the_error_names_the_cause(locked, name, cause, tmp_path):
    shutil.copytree(locked.data, tmp_path / "saved")
    REPLACEMENTS[name](locked.data, tmp_path / "saved")
    with pytest.raises(DirectoryReplacedError, match=cause):
        locked.guard.check()


def test_paths_outside_the_directory_stay_usable(locked):
    REPLACEMENTS["removed"](locked.data, Path())
    locked.call_in_new_thread(lambda data: data.with_name(f"{data.name}-export").write_text("rows"))
    assert locked.data.with_name(f"{locked.data.name}-export").read_text() == "rows"


def test_a_thread_that_outlives_the_lock_cannot_write(locked):
    locked.guard.close()
    with pytest.raises(DirectoryReplacedError, match="released"):
        locked.call_in_new_thread(CALLS["write"])


def test_a_thread_that_a_log_handler_starts_belongs_to_the_program(locked):
    with ThreadPoolExecutor(1) as pool:
        handler = logging.Handler()
        handler.emit = lambda _record: pool.submit(int)
        locked.thread.submit(handler.handle, logging.makeLogRecord({})).result()
        locked.guard.close()
        pool.submit(CALLS["read"], locked.data).result()


@pytest.mark.parametrize("target", ["full", "outside", "missing/name"])
def test_a_rename_that_fails_does_not_stop_a_node(locked, tmp_path, target):
    (tmp_path / "full" / "child").mkdir(parents=True)
    with pytest.raises(OSError, match=target):
        locked.data.resolve().rename(tmp_path / target)
    assert locked.guard.find_error() is None


def test_changing_permissions_and_making_backups_does_not_stop_a_node(locked, tmp_path):
    (locked.data / "lock").chmod(0o600)
    (locked.data / "lock").touch()
    shutil.copytree(locked.data, tmp_path / "saved", copy_function=os.link)
    (tmp_path / "saved").rename(tmp_path / "older")
    shutil.rmtree(tmp_path / "older")
    shutil.rmtree(locked.data, ignore_errors=True)  # This deletes nothing, because the path is a symbolic link.
    with pytest.raises(IsADirectoryError):
        (tmp_path / "outside").rename(locked.data.resolve())
    assert locked.guard.find_error() is None


@pytest.mark.parametrize(
    "take_away", [shutil.rmtree, lambda path: path.rename(path.with_name("moved"))], ids=["remove", "rename"]
)
def test_the_program_waits_for_its_node_before_it_takes_the_directory_away(locked, take_away, monkeypatch):
    real = locked.data.resolve()
    seen = []

    def wait_for_stop(timeout_s: float) -> None:
        assert timeout_s == directory_guard.STOP_WAIT_S
        seen.append((locked.guard.find_error() is not None, (real / "file").exists()))

    monkeypatch.setattr(locked.guard._closed, "wait", wait_for_stop)
    take_away(real)
    assert seen == [(True, True)]


@pytest.mark.parametrize("path", ["", None, "a\0b/c"])
def test_an_unusable_path_neither_stops_a_node_nor_fails_a_removal_that_ignores_errors(locked, path, monkeypatch):
    monkeypatch.chdir(locked.data.parent)
    # Newer versions of `rmtree` ignore only an OSError.
    with suppress(TypeError, ValueError) if sys.version_info >= (3, 12) else nullcontext():
        shutil.rmtree(path, ignore_errors=True)
    with pytest.raises(FileNotFoundError):
        os.rename("", "other")  # noqa: PTH104 - `Path` would turn this into "."
    assert locked.guard.find_error() is None


@pytest.mark.parametrize(("destination", "is_stopped"), [("real", False), ("real/folder", True)])
def test_replacing_a_link_stops_a_node_only_if_it_leads_elsewhere(locked, destination, is_stopped, monkeypatch):
    waits = []
    monkeypatch.setattr(locked.guard._closed, "wait", waits.append)
    link = locked.data.with_name("next")
    link.symlink_to(destination)
    link.replace(locked.data)
    assert bool(waits) == is_stopped
    assert (locked.guard.find_error() is not None) == is_stopped
