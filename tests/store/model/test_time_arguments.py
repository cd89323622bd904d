"""The parser of typed times returns the time that was meant, or an error with the form that works."""

import re
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.errors import InvalidQueryError, InvalidTimeError
from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from store.model.fields import TimeUnit
from store.model.filter_times import parse_filter_time
from store.model.time_arguments import check_epoch_ms, format_time_ms, parse_deletion_bound_ms, parse_time_ms

EIGHTH_MS = 1_767_830_400_000  # 2026-01-08T00:00:00Z
HOUR_MS = 3_600_000
NOW_MS = 1_800_000_000_000
BERLIN = ZoneInfo("Europe/Berlin")
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    "text",
    [
        "2026-01-08",
        "2026-01-08 00:00",
        "2026-01-08t00:00:00z",
        "2026-01-08 00:00:00,0004 UTC",
        "2026-01-08T09:00+09:00",
        "2026-01-08T09:00:00 09:00",
        "2026-01-07T19:00-0500",
        "2026-01-08T00:53:28+00:53:28",
        "2026-01-07T23:59:30-00:00:30",
        "1767830400000",
        "ms:1767830400000",
    ],
)
def test_the_forms_of_a_time_agree(text: str) -> None:
    assert parse_time_ms(text, NOW_MS) == EIGHTH_MS


@pytest.mark.parametrize(
    ("text", "remedy", "meant_ms"),
    [
        ("2026", "2026-01-01", EIGHTH_MS - 7 * 24 * HOUR_MS),
        ("202601", "2026-01-01", EIGHTH_MS - 7 * 24 * HOUR_MS),
        ("20260108", "2026-01-08", EIGHTH_MS),
        ("2026010809", "2026-01-08T09:00:00", EIGHTH_MS + 9 * HOUR_MS),
        ("202601080900", "2026-01-08T09:00:00", EIGHTH_MS + 9 * HOUR_MS),
        ("20260108090001", "2026-01-08T09:00:01", EIGHTH_MS + 9 * HOUR_MS + 1_000),
        ("20260108T090000Z", "2026-01-08T09:00:00Z", EIGHTH_MS + 9 * HOUR_MS),
        ("08012026", "2026-01-08", EIGHTH_MS),
        ("2026-01-08+09:00", "2026-01-08T00:00+09:00", EIGHTH_MS - 9 * HOUR_MS),
        ("1767830400", "1767830400000", EIGHTH_MS),
        ("1767830400000000", "1767830400000", EIGHTH_MS),
        ("1767830400000000000", "1767830400000", EIGHTH_MS),
        ("1000", "ms:1000", 1_000),
        ("99999999999999", "ms:99999999999999", 99_999_999_999_999),
    ],
)
def test_a_time_that_could_be_misread_is_rejected_with_a_form_that_works(text: str, remedy: str, meant_ms: int) -> None:
    with pytest.raises(InvalidTimeError, match=rf" {re.escape(remedy)}[.?]"):
        parse_time_ms(text, NOW_MS)
    assert parse_time_ms(remedy, NOW_MS) == meant_ms


@pytest.mark.parametrize("text", ["2026-W02-4", "2026-01-08 08.30", "2026-01-08_08-15", "ms:", f"ms:{1 << 63}"])
def test_other_texts_are_rejected(text: str) -> None:
    with pytest.raises(InvalidTimeError, match="not a valid time"):
        parse_time_ms(text, NOW_MS)


@pytest.mark.parametrize("time_ms", [0, -1_000, 631_201_011_200, 202_613_010_000, TIMESTAMP_MS_MIN, TIMESTAMP_MS_MAX])
def test_numbers_that_spell_no_date_and_open_ends_are_milliseconds(time_ms: int) -> None:
    assert parse_time_ms(str(time_ms)) == time_ms


@given(st.integers(TIMESTAMP_MS_MIN, TIMESTAMP_MS_MAX))
def test_a_program_can_write_every_time(time_ms: int) -> None:
    assert parse_time_ms(format_time_ms(time_ms)) == time_ms
    assert parse_deletion_bound_ms(format_time_ms(time_ms), NOW_MS) == time_ms


def test_the_integer_timestamp_of_a_record_may_spell_a_date() -> None:
    assert check_epoch_ms(202_601_080_900) == 202_601_080_900


@given(st.datetimes(datetime(1880, 1, 1), datetime(2100, 1, 1), timezones=st.just(BERLIN)))  # noqa: DTZ001 - bounds
def test_local_times_agree_with_the_standard_library(time: datetime) -> None:
    expected_ms = (time - EPOCH) // timedelta(milliseconds=1)
    assert parse_time_ms(time.isoformat()) == expected_ms
    if time.replace(fold=0).utcoffset() == time.replace(fold=1).utcoffset():
        assert parse_time_ms(time.replace(tzinfo=None).isoformat(" "), zone=BERLIN) == expected_ms


@pytest.mark.parametrize("text", ["2025-10-26 02:30", "2026-03-29 02:30"])
def test_a_local_time_in_a_clock_change_needs_an_offset(text: str) -> None:
    with pytest.raises(InvalidTimeError) as caught:
        parse_time_ms(text, zone=BERLIN)
    first_ms, second_ms = (parse_time_ms(form, zone=BERLIN) for form in re.findall(r"\S+\+0\d:00", str(caught.value)))
    assert abs(first_ms - second_ms) == HOUR_MS


def test_a_day_without_a_midnight_begins_at_its_first_instant() -> None:
    assert parse_time_ms("2018-11-04", zone=ZoneInfo("America/Sao_Paulo")) == parse_time_ms("2018-11-04T01:00-02:00")


def test_a_deletion_needs_a_whole_millisecond_and_a_plausible_number() -> None:
    with pytest.raises(InvalidTimeError, match=r"2026-01-08T00:00:00Z or 2026-01-08T00:00:00\.001Z"):
        parse_deletion_bound_ms("2026-01-08T00:00:00.0008Z", NOW_MS)
    with pytest.raises(InvalidTimeError, match="ms:631152000000"):
        parse_deletion_bound_ms("631152000000", NOW_MS)
    assert parse_deletion_bound_ms("2026-01-08T00:00:00.001000Z", NOW_MS) == EIGHTH_MS + 1


def test_a_number_in_a_filter_is_in_the_unit_of_its_column() -> None:
    for text in ("2026-01-08", f"ms:{EIGHTH_MS}", str(EIGHTH_MS * 1_000)):
        assert parse_filter_time("at", text, TimeUnit.us) == EIGHTH_MS * 1_000
    with pytest.raises(InvalidQueryError, match="2026-01-08"):
        parse_filter_time("at", "20260108", TimeUnit.us)
