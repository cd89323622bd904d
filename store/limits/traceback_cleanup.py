"""Frees the memory that a rejected request would otherwise keep through its exception.

A traceback refers to the local variables of every frame that it passed. An exception that crosses from a worker thread
to the event loop becomes part of a reference cycle, so large buffers would stay until the next garbage collection.
"""

import traceback
from collections.abc import Generator
from contextlib import contextmanager


@contextmanager
def release_locals_on_error() -> Generator[None]:
    """Clear the local variables of the frames that an exception and its causes left. Works as a decorator, too."""
    try:
        yield
    except Exception as error:
        cause: BaseException | None = error
        while cause is not None:
            traceback.clear_frames(cause.__traceback__)
            cause = cause.__context__
        raise


def drop_traceback(error: Exception) -> Exception:
    """Return the error without its traceback and causes, so that a frame which stores it forms no reference cycle."""
    error.__cause__ = error.__context__ = None
    return error.with_traceback(None)
