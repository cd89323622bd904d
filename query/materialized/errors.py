"""The errors of materialized views."""

from store.errors import InvalidQueryError


class UnsupportedQueryError(InvalidQueryError):
    """A valid query that cannot be computed one time range at a time."""

    def __init__(self, feature: str, reason: str, advice: str) -> None:
        super().__init__(f"A materialized view cannot use {feature}, because {reason}. {advice}")


class DependentViewsError(InvalidQueryError):
    """A view cannot be dropped without CASCADE, because other views read it."""


class BlockedError(Exception):
    """No step can succeed until the cause is repaired."""


class WidenedError(BlockedError):
    """An attribute has been widened, so the definition must be built again from its text."""


class StaleSnapshotError(Exception):
    """The source changed between the reads of a step, which must be repeated."""


class RefreshRejectedError(Exception):
    """A refresh cannot succeed. The message gives the cause and the remedy."""
