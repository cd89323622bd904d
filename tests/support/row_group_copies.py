"""Shows which merges in this process copy their row groups."""

from collections.abc import Generator
from contextlib import contextmanager
from unittest.mock import patch

from store.runs.concatenation import Concatenation
from store.runs.manifest import RunDescription


@contextmanager
def record_copies() -> Generator[list[RunDescription]]:
    """Yield a list that gets each run that is written by copying."""
    copies: list[RunDescription] = []
    write = Concatenation.write

    def write_and_record(concatenation, path, attachment):
        copies.append(write(concatenation, path, attachment))
        return copies[-1]

    with patch.object(Concatenation, "write", write_and_record):
        yield copies
