"""The bytes that all shards of a node and their background jobs may write before free disk space is measured again."""

from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

UNBOUNDED: Final = 1 << 62


class DiskAllowance:
    """Records are rejected with `rejection_reason` while `remaining_bytes` is negative. A batch may overdraw it.

    A job that frees space may write `job_bytes_max` even into the reserve. Other jobs `claim` remaining bytes.
    Each byte of a record uses `record_cost` of them.
    """

    __slots__ = ("claimed_bytes", "job_bytes_max", "record_cost", "rejection_reason", "remaining_bytes")

    def __init__(self) -> None:
        self.remaining_bytes = UNBOUNDED
        self.job_bytes_max = UNBOUNDED
        self.claimed_bytes = 0
        self.record_cost = 1
        self.rejection_reason = ""

    @property
    def claimable_bytes(self) -> int:
        """The largest claim that rejects no records, although a job's output counts twice until the job ends."""
        return max(0, self.remaining_bytes // 2)

    @contextmanager
    def claim(self, size_bytes: int) -> Generator[None]:
        """Keep records from using this much space. It is available again after the next measurement."""
        self.claimed_bytes += size_bytes
        self.remaining_bytes -= size_bytes
        try:
            yield
        finally:
            self.claimed_bytes -= size_bytes
