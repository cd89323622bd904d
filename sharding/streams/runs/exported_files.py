"""The data files of Iceberg tables: `exports/<topic id>/<table>/<split>-<run>.<token>.parquet` in the data directory.

`timesplit export iceberg` creates them as hard links or copies of runs, and deletes them when no snapshot needs them.
They are in the data directory so that the node can find them: it deletes a file that holds an erased record, and all
files of a topic that was deleted or moved to other nodes.

A copy is written under a temporary name, which exists before the run is opened. An erasure therefore sees either the
run or the copy, and never ends between the two.
"""

import re
from collections.abc import Iterable, Sequence
from pathlib import Path, PurePath
from typing import Final, NamedTuple
from uuid import UUID

from oscompat.folders import find_paths

UNFINISHED_SUFFIX: Final = ".tmp"
_NAME: Final = re.compile(r"(\d+)-([^.]+)\.(part-)?(?:without-(\d+)-)?[0-9a-f]{32}\.parquet(\.tmp)?")


class ExportedName(NamedTuple):
    """The run that an exported file was made from. `is_part`: the file has only a range of the run's rows.

    `hidden_count` rows of the run were deleted or being erased, and are left out. Hidden rows never become visible
    again, so their count identifies them.
    """

    split: str
    run_stem: str
    is_part: bool = False
    hidden_count: int = 0

    @staticmethod
    def from_run(run: PurePath, *, is_part: bool = False, hidden_count: int = 0) -> "ExportedName":
        return ExportedName(run.parent.name, run.stem, is_part, hidden_count)

    @staticmethod
    def parse(name: str) -> "ExportedName | None":
        """Parse an exported file's name. Return None for a file that no export has created."""
        found = _NAME.fullmatch(name)
        return None if found is None else ExportedName(found[1], found[2], found[3] is not None, int(found[4] or 0))

    def file_name(self, token: UUID) -> str:
        without = f"without-{self.hidden_count}-" if self.hidden_count else ""
        return f"{self.split}-{self.run_stem}.{'part-' if self.is_part else ''}{without}{token.hex}.parquet"


def files_to_search(folder: Path, runs: Sequence[Path]) -> list[Path]:
    """List a topic's exported files for an erasure, after its `runs` were listed. Blocks. Raises: OSError.

    A link to one of these runs is left out, because the run is searched. An unfinished copy cannot be searched, so it
    is deleted once its run is gone.
    """
    by_name = {ExportedName.from_run(run): run for run in runs}
    found: list[Path] = []
    for path in find_paths(folder, "*/*"):
        if (name := ExportedName.parse(path.name)) is None:
            continue
        run = by_name.get(ExportedName(name.split, name.run_stem))
        if path.suffix == UNFINISHED_SUFFIX:
            if run is None:
                path.unlink(missing_ok=True)
        elif run is None or not _is_same_file(path, run):
            found.append(path)
    return sorted(found)


def delete_files(paths: Iterable[Path]) -> None:
    """Delete these files, ignoring missing ones. Blocks. Raises: OSError."""
    for path in paths:
        path.unlink(missing_ok=True)


def _is_same_file(path: Path, run: Path) -> bool:
    try:
        return path.samefile(run)
    except FileNotFoundError:
        return False
