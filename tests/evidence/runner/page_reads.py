"""Records which pages of the manual a test process opens (decision 0171)."""

import os
import sys
from collections import defaultdict
from pathlib import Path

from .journal import PAGE_SUFFIXES


class PageReads:
    """A test may depend on every page that its process has opened so far, because fixtures and caches are shared.

    The exception is a page that another test module opens while it is imported. pytest imports all modules of a
    group's folders, also those that have no test in the group.
    """

    def __init__(self, root: Path, digests: dict[str, str]) -> None:
        self._root = root.resolve()
        self._digests = digests
        self._pages_by_reader = defaultdict[Path | None, set[str]](set)
        sys.addaudithook(self._record_open)

    def get_digests(self, test_module: Path) -> dict[str, str]:
        pages = self._pages_by_reader[None] | self._pages_by_reader[test_module]
        return {page: self._digests[page] for page in sorted(pages)}

    def _record_open(self, event: str, arguments: tuple) -> None:
        if event != "open" or isinstance(arguments[0], int):
            return
        name = os.fsdecode(arguments[0])
        if name.endswith(PAGE_SUFFIXES):
            page = os.path.relpath(os.path.realpath(name), self._root)
            if page in self._digests:
                self._pages_by_reader[_find_importing_test_module()].add(page)


def _find_importing_test_module() -> Path | None:
    """Return the innermost module that is being imported, if that is a test module."""
    frame = sys._getframe()
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    if frame is None:
        return None
    module = Path(frame.f_code.co_filename)
    return module if module.match("test_*.py") else None
