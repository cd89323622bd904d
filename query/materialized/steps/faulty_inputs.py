"""Decides which warnings of a step's query give its rows the warning `view_faulty_input`. Pure."""

from typing import Final

from store.inspection.topic_warnings import TopicWarning
from store.inspection.verdicts import fails_by_default
from store.inspection.warning_codes import Area, WarningCode

_INHERITED_CODES: Final = frozenset(code.text for code in WarningCode if code.value.area in {Area.VIEWS, Area.LATEST})
"""These say that rows of the input are wrong or missing, although a query of that input only gets a notice."""


def marks_rows(warning: TopicWarning) -> bool:
    """Return whether the rows are doubtful. Strays do not make them so, whatever the node's `strict_queries`."""
    return fails_by_default(warning) or (warning.affects_result and warning.code in _INHERITED_CODES)
