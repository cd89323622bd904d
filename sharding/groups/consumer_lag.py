"""Consumer lag: how many offsets a group has left to read in a partition."""


def consumer_lag(committed_offset: int, bounds: tuple[int, int]) -> int:
    """Count from the committed offset to the log end. Records below the log start are deleted and do not count."""
    log_start, log_end = bounds
    return max(0, log_end - max(committed_offset, log_start))


def expects_commits(group_id: str, assignor: str, topic: str) -> bool:
    """Return whether the lack of a commit in an assigned topic means that the group has yet to read it.

    Faust assigns its own changelogs and leader election topic along with its sources, and never commits in them.
    """
    is_own = assignor == "faust" and topic.startswith(f"{group_id}-")
    return not (is_own and topic.endswith(("-changelog", "-__assignor-__leader")))
