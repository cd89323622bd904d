"""Keeps a node out of a directory that has taken the place of the one that it locked (decision 0127).

A node opens files by path, but its lock belongs to a file. If the directory is removed, renamed or replaced, the same
paths lead to files that the node has not locked. An audit hook (PEP 578) therefore sees each call that opens, lists,
creates, renames or deletes a path. If a guarded thread names a path in its node's directory, the hook first checks that
the directory is still the locked one, and otherwise makes the call raise DirectoryReplacedError.

A guarded thread also cannot use the directory once it is unlocked, because a thread may outlive the task that waited
for it. The other threads of the process are not restricted: they belong to the program that embeds the database.
Native libraries bypass the hook, so give them an open file instead of a path to write to.
"""

import errno
import functools
import json
import logging
import os
import stat
import sys
import threading
import traceback
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

FileId = tuple[int, int]
"""A device and an inode number."""
_EventHandler = Callable[[tuple[Any, ...]], None]

_MISSING: Final = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ESTALE})
STOP_WAIT_S: Final = 5.0
"""How long a program that removes or renames a directory waits at most for its embedded node to stop."""
_NO_DESCRIPTOR: Final = -1


class DirectoryReplacedError(OSError):
    """The path of a data directory no longer leads to the directory that the node has locked."""

    def __init__(self, message: str) -> None:
        super().__init__(errno.ESTALE, message)

    def __str__(self) -> str:
        return str(self.strerror)


class DirectoryGuard:
    """The identity of a locked directory. Any thread may use it.

    The lock file must stay open, so that no other file can get its inode number.
    """

    def __init__(self, lock_path: str, lock_id: FileId, directory_id: FileId) -> None:
        self.lock_path = lock_path
        self.lock_id = lock_id
        self.directory_id = directory_id
        self.path = lock_path.rpartition("/")[0]
        self._prefix = f"{self.path}/"
        self._change = ""
        self._closed = threading.Event()
        self.observers: list[Callable[[], object]] = []

    @classmethod
    def register(cls, lock_path: str, lock_descriptor: int) -> "DirectoryGuard":
        """Identify the directory of an absolute lock path, and confine a guarded caller to it. Raises: OSError."""
        directory = lock_path.rpartition("/")[0]
        guard = cls(lock_path, _identify(lock_descriptor), _identify(directory))
        if (family := _get_family()) is not None:
            family.guard = guard
            _open_guards.append(guard)
        return guard

    def close(self) -> None:
        self._closed.set()
        if self in _open_guards:
            _open_guards.remove(self)

    def announce(self, change: str) -> None:
        """Treat the directory as gone, call the `observers`, and block until its node has noticed that and stopped."""
        self._change = self._change or change
        for observer in tuple(self.observers):
            observer()
        self._closed.wait(STOP_WAIT_S)

    def check_access(self, path: str) -> None:
        """Raise DirectoryReplacedError if the path is in the directory, and that is not in its place or not locked."""
        if path.startswith(self._prefix) or path == self.path:
            self.check()
            if self._closed.is_set():
                raise DirectoryReplacedError(f"Cannot use {path}, because the node has released its data directory.")

    def check(self) -> None:
        """Raise DirectoryReplacedError unless the directory is still in its place."""
        if (error := self.find_error()) is not None:
            raise error

    def find_error(self) -> DirectoryReplacedError | None:
        """Return the error of `check`. It is permanent, because the node may have missed files in the meantime."""
        if not self._change:
            change = self._find_change()
            if not change:
                return None
            self._change = change
        return DirectoryReplacedError(f"The data directory {self.path} {self._change} while it was in use.")

    def _find_change(self) -> str:
        # Neither check is enough: a mount point keeps its inode when it is emptied, and `cp -al` links the lock file.
        # The directory comes last, so that it is named as the cause if it is moved between the two.
        lock_change = _compare(
            self.lock_path, self.lock_id, "was emptied, or lost its lock file,", "had its contents replaced"
        )
        directory_change = _compare(
            self.path, self.directory_id, "was removed or renamed", "was replaced by another directory"
        )
        return directory_change or lock_change


@dataclass(slots=True)
class _ThreadFamily:
    """A thread and all threads that it has started, directly or through others. They work for one node."""

    guard: DirectoryGuard | None = None


class _CurrentThread(threading.local):
    family: _ThreadFamily | None = None


_current: Final = _CurrentThread()
_open_guards: list[DirectoryGuard] = []
os.register_at_fork(after_in_child=_open_guards.clear)


def guard_current_thread(guard: DirectoryGuard | None = None) -> None:
    """Confine this thread and the threads that it starts to `guard`, or to the directory that they lock next."""
    if _current.family is None:
        _current.family = _ThreadFamily()
    _current.family.guard = guard
    _install_hook()
    _track_new_threads()


def release_current_thread() -> None:
    """Undo `guard_current_thread` for this thread. The threads that it has started stay confined."""
    _current.family = None


def export_guard() -> bytes:
    """Describe this thread's guard in one line, which is empty if it has none, for `import_guard` in a worker."""
    family = _get_family()
    if family is None or family.guard is None:
        return b""
    return json.dumps([family.guard.lock_path, family.guard.lock_id, family.guard.directory_id]).encode()


def import_guard(exported: bytes) -> None:
    """Confine this thread like the one that called `export_guard`."""
    guard = None
    if exported:
        lock_path, lock_id, directory_id = json.loads(exported)
        guard = DirectoryGuard(lock_path, tuple(lock_id), tuple(directory_id))
    guard_current_thread(guard)


def _get_family() -> _ThreadFamily | None:
    return _current.family


def _identify(file: str | int) -> FileId:
    status = os.stat(file)  # noqa: PTH116 - this also takes a descriptor, and is faster
    return status.st_dev, status.st_ino


def _compare(path: str, expected: FileId, if_missing: str, if_different: str) -> str:
    """Return one of the two descriptions, or an empty string if the path still leads to the expected file."""
    try:
        found = _identify(path)
    except OSError as error:
        # Any other error says nothing about the file, and also fails the calls that use its path.
        return if_missing if error.errno in _MISSING else ""
    return "" if found == expected else if_different


def _check_path(arguments: tuple[Any, ...]) -> None:
    # An argument may also be a descriptor. It refers to a file that was checked when it was opened.
    if isinstance(arguments[0], int | None):
        return
    family = _get_family()
    if family is not None and family.guard is not None:
        family.guard.check_access(os.fsdecode(arguments[0]))


def _check_both_paths(arguments: tuple[Any, ...]) -> None:
    _check_path(arguments)
    _check_path(arguments[1:])


def _prepare_rename(arguments: tuple[Any, ...]) -> None:
    source, target, source_folder, target_folder = arguments
    _check_both_paths(arguments)
    if source_folder == _NO_DESCRIPTOR:
        if not _may_rename(source, target, target_folder):
            return
        _stop_nodes_below(source, "was renamed")
    # A rename can replace a link, but not a directory that has files.
    if target_folder == _NO_DESCRIPTOR and os.path.islink(target):  # noqa: PTH114 - this raises nothing
        _stop_nodes_below(target, "was replaced by another directory", successor=source)


def _may_rename(source: str | bytes, target: str | bytes, target_folder: int) -> bool:
    """Return False if a rename is bound to fail, so that no node is stopped for it."""
    if not os.path.lexists(source):
        return False
    if target_folder != _NO_DESCRIPTOR or not _open_guards or _get_family() is not None:
        return True
    source_path, target_path = Path(os.fsdecode(source)), Path(os.fsdecode(target))
    try:
        source_status = source_path.lstat()
        if target_path.parent.stat().st_dev != source_status.st_dev:
            return False
        if not stat.S_ISDIR(source_status.st_mode) or not os.path.lexists(target):
            return True
        # A directory can replace only an empty directory.
        return stat.S_ISDIR(target_path.lstat().st_mode) and not any(target_path.iterdir())
    except OSError:
        return False


def _prepare_removal(arguments: tuple[Any, ...]) -> None:
    path, folder = arguments
    try:
        # `rmtree` rejects a link.
        is_directory = folder is None and stat.S_ISDIR(os.lstat(path).st_mode)
    except (OSError, TypeError, ValueError):  # `rmtree` has not checked its argument yet, and may ignore the error.
        return
    if is_directory:
        _stop_nodes_below(path, "was removed")


def _stop_nodes_below(path: str | bytes, change: str, successor: str | bytes | None = None) -> None:
    """Stop this process's nodes before the program that embeds them takes their directories away.

    They might otherwise be between a check and its call. They would also create files in the folders that `rmtree` has
    already listed, which would then remain, so that the next node rejected the directory.

    `successor` is the link that will replace `path`. A node continues if that leads to the same data directory.
    """
    if not _open_guards or _get_family() is not None:
        return
    try:
        named = Path(os.fsdecode(path)).absolute()
        entry = named.parent.resolve() / named.name
        real_paths = {guard: Path(guard.path).resolve() for guard in tuple(_open_guards)}
    except (OSError, RuntimeError):  # The call reports an unusable path itself.
        return
    for guard, real_path in real_paths.items():
        if Path(guard.path).is_relative_to(named):
            if successor is None or not _leads_to(guard, successor, Path(guard.path).relative_to(named)):
                guard.announce(change)
        elif real_path.is_relative_to(entry):
            guard.announce(change)


def _leads_to(guard: DirectoryGuard, link: str | bytes, rest: Path) -> bool:
    """Return whether the path `rest` below a link is the guarded directory."""
    try:
        return _identify(f"{os.fsdecode(link)}/{rest}") == guard.directory_id
    except OSError:
        return False


_HANDLERS: Final[Mapping[str, _EventHandler]] = {
    "open": _check_path,
    "os.chmod": _check_path,
    "os.listdir": _check_path,
    "os.mkdir": _check_path,
    "os.remove": _check_path,
    "os.rmdir": _check_path,
    "os.scandir": _check_path,
    "os.truncate": _check_path,
    "os.utime": _check_path,
    "os.link": _check_both_paths,
    "os.rename": _prepare_rename,
    "os.symlink": _check_both_paths,
    "shutil.rmtree": _prepare_removal,
}


@functools.cache
def _install_hook() -> None:
    """Install the hook once. Python cannot remove it, so it also runs while the module's globals are being cleared."""
    handlers = _HANDLERS

    def handle_event(event: str, arguments: tuple[Any, ...]) -> None:
        if event in handlers:
            handlers[event](arguments)

    sys.addaudithook(handle_event)


@functools.cache
def _track_new_threads() -> None:
    """Make a thread join the family of the one that starts it. Python 3.11 has no reliable audit event for that."""
    start = threading.Thread.start

    @functools.wraps(start)
    def start_in_family(self: threading.Thread) -> None:
        family = _get_family()
        if family is not None and not _is_in_log_handler():
            _join_family_first(self, family)
        start(self)

    threading.Thread.start = start_in_family


def _join_family_first(thread: threading.Thread, family: _ThreadFamily) -> None:
    run = thread.run

    def run_in_family() -> None:
        _current.family = family
        # This ends the reference cycle through the thread.
        del vars(thread)["run"]
        run()

    vars(thread)["run"] = run_in_family


def _is_in_log_handler() -> bool:
    """Return whether the caller is a log handler. That is the embedding program's code, and so are its threads."""
    return any(frame.f_code is logging.Handler.handle.__code__ for frame, _ in traceback.walk_stack(None))
