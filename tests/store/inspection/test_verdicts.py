"""Which warnings fail a query under default settings."""

import msgspec
import pytest

from store.inspection.topic_warnings import make_warning
from store.inspection.verdicts import fails_by_default
from store.inspection.warning_codes import WarningCode


def warn(code, count=1, total=1):
    return make_warning(code, topic="sales", cause="", message="", count=count, total=total)


@pytest.mark.parametrize(
    ("count", "total", "is_error"),
    [(9, 9, False), (10, 10, True), (10, 999, True), (10, 1_000, False), (1_001, 100_000, True)],
)
def test_unreadable_values_fail_a_query_if_they_are_at_least_ten_and_over_one_percent(count, total, is_error):
    assert fails_by_default(warn(WarningCode.MISTYPED_VALUE, count, total)) is is_error


def test_one_number_that_needs_a_wider_type_fails_a_query():
    assert fails_by_default(warn(WarningCode.NARROW_TYPE, 1, 1_000_000))


def test_advice_notices_and_unknown_codes_fail_no_query():
    error = warn(WarningCode.HIDDEN_FIELD)
    assert fails_by_default(error)
    assert not fails_by_default(error.to_advice())
    assert not fails_by_default(warn(WarningCode.UNDECLARED_DIVISION))
    assert not fails_by_default(msgspec.structs.replace(error, code="of_another_release"))
