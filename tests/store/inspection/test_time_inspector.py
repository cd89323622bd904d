"""Surveys of a time field in sampled records, and the warnings about it."""

import json

import pytest

from store.inspection.located_records import SampledRecord
from store.inspection.samples import Sample
from store.inspection.time_inspector import TimeInspector
from store.inspection.time_survey import TimeSurvey
from store.model.events import Record
from store.model.field_paths import FieldPath
from store.model.time_formats import TimeFormat
from store.records.batches import TimeBounds

T = 1_767_605_400_000
NOW = T + 3_600_000


def inspect(values, time_format=None, partition_count=1, timestamp_ms=NOW):
    records = [
        SampledRecord(
            at % partition_count, Record(at, timestamp_ms, None, None if one is None else json.dumps(one).encode())
        )
        for at, one in enumerate(values)
    ]
    return TimeInspector(
        Sample(records), FieldPath(("ts",)), time_format and TimeFormat(time_format), TimeBounds(0, NOW)
    )


def test_a_survey_finds_the_format_and_the_disorder_within_partitions():
    times = [{"ts": one} for one in (T, NOW, T - 7_000, NOW)]
    expected = {"sampled": 5, "usable": 4, "matching": 2, "latest_ms": NOW, "latest_timestamp_ms": NOW}
    found = inspect([*times, {}, None], partition_count=2).survey()
    assert found == TimeSurvey(**expected, format=TimeFormat.MILLISECONDS, lateness_ms=10_000)
    assert inspect(times).survey().lateness_ms == 7_200_000
    assert inspect([]).survey() == TimeSurvey(sampled=0)


def test_no_format_is_inferred_if_it_would_misread_a_record():
    assert inspect([{"ts": T // 1000}, *[{"ts": T}] * 50]).survey().format is None


def test_tombstones_and_up_to_one_percent_of_bad_records_give_no_warning():
    assert inspect([None] * 5).find_warning("t") is None
    assert inspect([{"ts": NOW}, None] * 99 + [{}]).find_warning("t") is None
    warning = inspect([{"ts": T}] * 98 + [{}]).find_warning("t")
    assert (warning.problem, warning.count, warning.total, warning.offset) == ("event_time", 1, 99, 98)


@pytest.mark.parametrize(
    ("value", "time_format", "fact", "options"),
    [
        ({"meta": {"ts": T}}, None, "meta.ts", "--time meta.ts"),
        ({"at": T}, None, "at looks like", "--time at --time-format ms"),
        ({"ts": "a", "at": T}, None, "at looks like", "--time at --time-format ms"),
        (
            {"a": {"ts": {"x": "y"}}, "source": {"ts_ms": T}},
            None,
            "no field ts",
            "--time source.ts_ms --time-format ms",
        ),
        ({"other": 1}, None, "no field ts", None),
        ({"ts": T // 1000}, "ms", "format s", "--time ts --time-format s"),
        ({"ts": T}, "s", "format ms", "--time ts --time-format ms"),
        ({"ts": T}, "rfc3339", "format ms", "--time ts --time-format ms"),
        ({"ts": 12345}, None, "--time-format", None),
        ({"ts": NOW + 1}, None, "after.max.ms", None),
        ({"ts": "5 Jan\x1b"}, None, "5 Jan", None),
    ],
)
def test_a_warning_names_the_cause_and_the_fix(value, time_format, fact, options):
    warning = inspect([value], time_format).find_warning("t")
    assert fact in warning.cause
    assert warning.command == (options and f"timesplit topics alter t {options}")
    assert warning.message.isprintable()


def test_records_that_were_stored_with_a_wrong_unit_are_reported_after_the_unit_is_corrected():
    warning = inspect([{"ts": T // 1000}], "s", timestamp_ms=T // 1000).find_warning("t")
    assert "1970-01-21" in warning.cause
    assert warning.command == "timesplit topics copy t t-timed --time ts --time-format s"
    assert inspect([{"ts": T // 1000}], "s", timestamp_ms=T + 2_000).find_warning("t") is None
