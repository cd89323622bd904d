"""The state of remote storage, as operators see it."""

from typing import NamedTuple


class UploadLag(NamedTuple):
    """The data of one topic that is ready for upload by this node, but is not in the bucket yet.

    `oldest_ms` is the time, on the clock for retention, since which the oldest of it has been ready, or None if nothing
    waits. `error` is the cause of the last attempt's failure, if it failed.
    """

    size_bytes: int = 0
    oldest_ms: int | None = None
    error: str = ""
