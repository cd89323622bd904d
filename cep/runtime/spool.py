"""A temporary database on disk, which sorts more records than fit in memory."""

from collections.abc import Generator
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING

from ..errors import BufferFullError

if TYPE_CHECKING:
    import sqlite3


@contextmanager
def open_spool(tables: str) -> Generator["sqlite3.Connection"]:
    """Create a database with these tables. SQLite unlinks its file at once, so even a kill leaves no records behind."""
    import sqlite3  # Python can be built without it.

    try:
        with closing(sqlite3.connect("")) as database:
            database.executescript(f"PRAGMA temp_store = FILE; PRAGMA journal_mode = OFF; {tables}")
            yield database
    except sqlite3.OperationalError as error:
        raise BufferFullError(
            f"Cannot sort the records in a temporary file: {error}. Set TMPDIR to a folder with more space, or choose a"
            " shorter time range."
        ) from error
