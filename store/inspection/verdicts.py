"""Decides which warnings fail a query whose client has chosen neither `strict=true` nor `strict=false`.

The decision needs only a warning's fields, so the node that serves the client also makes it for other nodes' warnings.
"""

from typing import Final

from .topic_warnings import TopicWarning
from .warning_codes import Verdict, WarningCode

CHANGED_PRODUCER_RECORDS_MIN: Final = 10
STRAY_PERCENT_MAX: Final = 1

_VERDICTS: Final = {code.text: code.value.verdict for code in WarningCode}


def are_strays(count: int, total: int) -> bool:
    """Return whether `count` faulty records among `total` are too few to show that a producer has changed."""
    return count < CHANGED_PRODUCER_RECORDS_MIN or 100 * count <= STRAY_PERCENT_MAX * total


def fails_by_default(warning: TopicWarning) -> bool:
    """Return whether a warning is an error. One with a code of another release is none."""
    if not warning.affects_result:
        return False
    verdict = _VERDICTS.get(warning.code)
    if verdict is Verdict.ERROR_UNLESS_STRAY:
        return not are_strays(warning.count, warning.total)
    return verdict is Verdict.ERROR
