"""The regular expressions of an option that may be repeated."""

import re

Patterns = tuple[re.Pattern[str], ...]


def matches_any(patterns: Patterns, name: str) -> bool:
    return any(pattern.fullmatch(name) for pattern in patterns)
