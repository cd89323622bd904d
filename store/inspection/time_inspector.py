"""Examines a field as a source of event time: its format, its disorder, and the records that have no usable time."""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec
import numpy as np

from ..decoding.untimed import UNTIMED
from ..model.blocks import BoolArray, Int64Array
from ..model.field_paths import FieldPath
from ..model.fields import AttributeType, Field, TimeUnit
from ..model.time_formats import UNITS_PER_SECOND, TimeFormat, infer_time_format
from ..records.batches import TimeBounds
from ..records.digests import BORROWED_HEADER, find_own_time
from .causes import CauseKind, diagnose
from .documents import as_number, parse_number, show_value, to_printable
from .fix_commands import POINT_TIME, choose_time_format, copy_command, topics_command
from .proposal import propose_time
from .range_findings import Example, SampledFault
from .samples import Sample
from .time_survey import TimeSurvey
from .topic_warnings import TopicWarning, format_share, make_warning
from .verdicts import CHANGED_PRODUCER_RECORDS_MIN, are_strays
from .warning_codes import WarningCode

UNUSABLE_SHARE_MAX: Final = 0.01
EXAMPLES_MAX: Final = 20
INFERRED_RECORDS_MAX: Final = 200
# The suggested lateness covers this share of the records, and is rounded up to one of the steps or to whole hours.
IN_ORDER_SHARE: Final = 0.999
LATENESS_STEPS_MS: Final = (2_000, 5_000, 10_000, 30_000, 60_000, 120_000, 300_000, 600_000, 1_800_000)
HOUR_MS: Final = 3_600_000
BORROWED: Final = "Such a record has the highest timestamp before it in its partition."


class TimeInspector:
    """Reads the times at a path in a sample. Times outside `bounds` are unusable.

    It ignores the records in the mask `is_counted`, whose faults the caller knows already.
    """

    def __init__(
        self,
        sample: Sample,
        path: FieldPath,
        time_format: TimeFormat | None,
        bounds: TimeBounds,
        is_counted: BoolArray | None = None,
    ) -> None:
        self._sample = sample
        self._path = path
        self._format = time_format
        self._times = sample.read_event_times(path, time_format)
        self._timestamps = sample.timestamps
        self._has_value = sample.has_value if is_counted is None else sample.has_value & ~is_counted
        # The bounds move with the clock, so a time that became the record's timestamp was within them.
        is_in_bounds = (self._times >= bounds.least_ms) & (self._times <= bounds.greatest_ms)
        self._is_usable = self._has_value & (self._times >= 0) & (is_in_bounds | (self._times == self._timestamps))

    def survey(self) -> TimeSurvey:
        sampled, usable = int(self._has_value.sum()), self._times[self._is_usable]
        if not len(usable):
            return TimeSurvey(sampled=sampled)
        partitions = np.array([one.partition for one in self._sample.records], np.int64)[self._is_usable]
        return TimeSurvey(
            sampled=sampled,
            usable=len(usable),
            matching=int((usable == self._timestamps[self._is_usable]).sum()),
            format=self._infer_format(),
            lateness_ms=suggest_lateness(usable, partitions),
            latest_ms=int(usable.max()),
            latest_timestamp_ms=int(self._timestamps.max()),
        )

    def find_warning(self, topic: str) -> TopicWarning | None:
        """Return a warning if over 1% of the newest records have no usable time, another unit or another timestamp."""
        total = int(self._has_value.sum())
        subject, is_faulty = self._find_unusable()
        count = int(is_faulty.sum())
        if count > UNUSABLE_SHARE_MAX * total:
            code = WarningCode.UNUSABLE_EVENT_TIME
            row, cause, options = self._diagnose(is_faulty, is_all=count == total)
            example = self._make_example(row, cause)
            command = topics_command("alter", topic, options) if options else None
            advice = BORROWED if command is None else f"To fix this for new records, run: {command}"
        else:
            fault = self._find_mistimed(topic)
            if fault is None:
                return None
            code, subject, count = WarningCode.DIFFERENT_EVENT_TIME, fault.detail, fault.found_count
            example = fault.example
            command, advice = advise_time(fault, may_replace=False)
        warning = make_warning(
            code,
            topic=topic,
            count=count,
            total=total,
            partition=example.partition,
            offset=example.offset,
            cause=example.cause,
            command=command,
            message=f"{subject} in {format_share(count, total)} of topic {topic}. At offset {example.offset} of"
            f" partition {example.partition}: {example.cause}. {advice}",
        )
        stalled_ms = self._find_stall() if code is WarningCode.UNUSABLE_EVENT_TIME else None
        return warning if stalled_ms is None else msgspec.structs.replace(warning, stalled_ms=stalled_ms)

    def list_faults(self, topic: str) -> list[SampledFault]:
        """Return the faults that over 1% of the records have. Their commands copy the topic with the right times."""
        mistimed = self._find_mistimed(topic)
        faults = [] if mistimed is None else [mistimed]
        total = int(self._has_value.sum())
        subject, is_faulty = self._find_unusable()
        count = int(is_faulty.sum())
        if count <= UNUSABLE_SHARE_MAX * total:
            return faults

        row, cause, options = self._diagnose(is_faulty, is_all=False)
        # A copy with the same settings marks the records, so that a query can leave them out.
        widening = _make_copy_command(topic, options) or self._make_plain_copy_command(topic)
        replacement = None
        if count == total:
            row, cause, options = self._diagnose(is_faulty, is_all=True)
            replacement = _make_copy_command(topic, options)
        example = self._make_example(row, cause, widening, replacement)
        return [*faults, SampledFault(WarningCode.UNUSABLE_EVENT_TIME.text, "", subject, count, count, example)]

    def explain_untimed(self, topic: str) -> Example:
        """Diagnose a sample that has only untimed records. The commands copy the topic with the right times."""
        if self._is_usable.any():
            row = int(np.flatnonzero(self._is_usable)[-1])
            cause = f"{self._path.text} is usable now, but was not with the settings or the clock at its arrival"
            return self._make_example(row, cause, self._make_plain_copy_command(topic))
        row, cause, options = self._diagnose(self._has_value, is_all=False)
        _, cause_of_all, options_for_all = self._diagnose(self._has_value, is_all=True)
        widening, replacement = _make_copy_command(topic, options), _make_copy_command(topic, options_for_all)
        return self._make_example(row, cause_of_all if replacement else cause, widening, replacement)

    def _find_unusable(self) -> tuple[str, BoolArray]:
        """Return the records whose time is unusable or in another unit, after the words that describe them."""
        is_unusable = self._has_value & ~self._is_usable
        if self._format is not None:
            detected = self._detect_times()
            is_misread = self._has_value & (detected >= 0) & (detected != self._times)
            if is_misread.sum() > max(UNUSABLE_SHARE_MAX * self._has_value.sum(), is_unusable.sum()):
                return f"The event time {self._path.text} seems to have the wrong unit", is_misread
        return f"The event time {self._path.text} is unusable", is_unusable

    def _find_stall(self) -> tuple[int, int] | None:
        """Return `TopicWarning.stalled_ms` for the partitions that end in more untimed records than strays would be."""
        records, is_untimed = self._sample.records, self._sample.is_untimed
        runs: dict[int, list[int]] = {}
        for row in np.flatnonzero(self._has_value).tolist():
            run = runs.setdefault(records[row].partition, [])
            if is_untimed[row]:
                run.append(row)
            else:
                run.clear()

        stalls: list[tuple[int, int]] = []
        for run in runs.values():
            if len(run) >= CHANGED_PRODUCER_RECORDS_MIN:
                last = records[run[-1]].record
                sent_ms = find_own_time(dict(last.headers).get(BORROWED_HEADER), last.timestamp_ms)
                stalls.append((last.timestamp_ms, sent_ms))
        if not stalls:
            return None
        return min(stored_ms for stored_ms, _ in stalls), max(sent_ms for _, sent_ms in stalls)

    def _find_mistimed(self, topic: str) -> SampledFault | None:
        """Count the records that were stored before the topic had its present path or format."""
        is_mistimed = self._is_usable & self._sample.find_mistimed(self._times)
        # A copy with the present format would store wrong times for the records that it misreads.
        is_mistimed &= ~self._find_unusable()[1]
        rows: list[int] = np.flatnonzero(is_mistimed).tolist()
        if len(rows) <= UNUSABLE_SHARE_MAX * self._has_value.sum():
            return None
        row, path = rows[-1], self._path.text
        stored, actual = (np.datetime64(int(one), "ms") for one in (self._timestamps[row], self._times[row]))
        command = self._make_plain_copy_command(topic)
        example = self._make_example(row, f"the timestamp is {stored}Z, but {path} is {actual}Z", command)
        subject = f"The stored timestamp differs from the event time {path}"
        return SampledFault(WarningCode.DIFFERENT_EVENT_TIME.text, "", subject, len(rows), len(rows), example)

    def _make_plain_copy_command(self, topic: str) -> str:
        """Return the command that copies the topic with its present settings, and so applies them to all records."""
        return copy_command(topic, self._path.text, None if self._format is None else self._format.value)

    def _make_example(
        self, row: int, cause: str, widening: str | None = None, replacement: str | None = None
    ) -> Example:
        partition, record = self._sample.records[row]
        return Example(record.timestamp_ms, partition, record.offset, to_printable(cause), widening, replacement)

    def _suggest_path(self, cause: str) -> tuple[str, list[str]]:
        """Extend a cause with the field that `topics propose` would choose, and return the options that select it."""
        chosen = propose_time(self._sample, range(len(self._sample))[-INFERRED_RECORDS_MAX:])
        if chosen is None or chosen[0] == self._path:
            return cause, []
        path, time_format = chosen[0].text, choose_time_format(*chosen, reads_lines=self._sample.reads_lines)
        return f"{cause}; {path} looks like the event time", ["--time", path, "--time-format", time_format]

    def _detect_times(self) -> Int64Array:
        return self._times if self._format is None else self._sample.read_event_times(self._path, None)

    def _infer_format(self) -> TimeFormat | None:
        detected = self._detect_times()
        rows: list[int] = np.flatnonzero(detected >= 0)[-INFERRED_RECORDS_MAX:].tolist()
        if (found := infer_time_format(map(self._find_value, rows))) is None:
            return None
        if choose_time_format(self._path, found, reads_lines=self._sample.reads_lines) != found:
            return None
        is_same = self._sample.read_event_times(self._path, found) == detected
        return found if is_same[detected >= 0].all() else None

    def _diagnose(self, is_faulty: BoolArray, *, is_all: bool) -> tuple[int, str, list[str]]:
        """Return an example row, its cause, and the options of `topics alter` that would fix it, if any."""
        rows: list[int] = np.flatnonzero(is_faulty)[-EXAMPLES_MAX:][::-1].tolist()
        row, value = rows[0], self._find_value(rows[0])
        if value is None or not isinstance(value, str | int | float):
            field = Field(AttributeType.TIMESTAMP, self._path, TimeUnit.ms)
            documents = [self._sample.read_for(one, self._path) for one in rows]
            index, cause = diagnose(field, documents, has_values=not is_all)
            fix = cause.fix if is_all and cause.kind is not CauseKind.WRONG_UNIT else None
            if fix is not None and fix.kind is AttributeType.TIMESTAMP and fix.path != self._path:
                return rows[index], cause.text, ["--time", fix.path.text]
            if not is_all:
                return rows[index], cause.text, []
            # A field with a similar name is of no use if it is not a time.
            is_similar = cause.kind in {CauseKind.OTHER_PATH, CauseKind.OTHER_SPELLING}
            text = f"the record has no field {self._path.text}" if is_similar else cause.text
            return rows[index], *self._suggest_path(text)
        shown, actual = show_value(value), infer_time_format([value])
        if self._format is not None and actual is not None and actual in UNITS_PER_SECOND and actual != self._format:
            return row, *self._explain_unit(shown, actual, is_all=is_all)
        if self._times[row] >= 0:
            return row, f"{shown} is outside message.timestamp.before.max.ms or message.timestamp.after.max.ms", []
        number = parse_number(value) if isinstance(value, str) else as_number(value)
        if number is not None and number >= 0 and self._format not in UNITS_PER_SECOND:
            return row, f"the unit of {shown} is unknown; if it is a time, declare the unit with --time-format", []
        text = f"{shown} is not RFC 3339 text or a number of units since 1970"
        return (row, *self._suggest_path(text)) if is_all else (row, text, [])

    def _explain_unit(self, shown: str, actual: TimeFormat, *, is_all: bool) -> tuple[str, list[str]]:
        text = f"{shown} looks like the format {actual}, but event.time.format is {self._format}"
        if self._sample.reads_lines and self._path == POINT_TIME and self._format is TimeFormat.NANOSECONDS:
            text += f"; a client of the InfluxDB API should send the parameter precision={actual}"
        time_format = choose_time_format(self._path, actual, reads_lines=self._sample.reads_lines)
        return text, ["--time", self._path.text, "--time-format", time_format if is_all else "auto"]

    def _find_value(self, row: int) -> object:
        return self._path.find(self._sample.read_for(row, self._path))


def advise_time(fault: SampledFault, *, may_replace: bool) -> tuple[str, str]:
    """Return the command and the remedy for stored records. With `may_replace`, nearly all of them have the fault."""
    command = (fault.example.replacement if may_replace else None) or fault.example.widening
    assert command is not None, "A copy corrects or marks any sampled record."
    return command, advise_copy(command, fault.code)


def advise_copy(command: str, code: str) -> str:
    advice = "Stored records keep their timestamps, so limit _ts to a range without them, or query a copy."
    if code == WarningCode.UNUSABLE_EVENT_TIME.text:
        advice += " For new records, pass the same time options to `topics alter`."
    return f"{advice} To copy the records to a new topic with the right times, run: {command}"


def _make_copy_command(topic: str, options: Sequence[str]) -> str | None:
    """Return the command that copies a topic with these options of `topics alter`, if there are any."""
    values = dict(zip(options[::2], options[1::2], strict=True))
    # Without a format, the copy would inherit the one that the topic has.
    return copy_command(topic, values["--time"], values.get("--time-format", "auto")) if values else None


def omit_mistimed(warnings: Iterable[TopicWarning]) -> list[TopicWarning]:
    """Adapt the warnings about the event time to a query that does not use timestamps.

    The one about many records without a usable time becomes advice, and the others are omitted.
    """
    kept: list[TopicWarning] = []
    for warning in warnings:
        if warning.problem != "event_time":
            kept.append(warning)
        elif warning.code == WarningCode.UNUSABLE_EVENT_TIME.text and not _are_untimed_strays(warning):
            kept.append(warning.to_advice())
    return kept


def omit_untimed(warnings: Iterable[TopicWarning]) -> list[TopicWarning]:
    """Omit the warnings about untimed records, for a statement that reads their mark and so decides about them."""
    return [warning for warning in warnings if not counts_untimed_records(warning)]


def counts_untimed_records(warning: TopicWarning) -> bool:
    return warning.code == WarningCode.UNUSABLE_EVENT_TIME.text and UNTIMED in warning.columns


def _are_untimed_strays(warning: TopicWarning) -> bool:
    return counts_untimed_records(warning) and are_strays(warning.count, warning.total)


def suggest_lateness(times_ms: Int64Array, partitions: Int64Array) -> int:
    """Return a round `lateness.ms` that covers how far records lag behind earlier ones of their partition."""
    by_partition = (times_ms[partitions == one] for one in np.unique(partitions))
    lags_ms = np.concatenate([np.maximum.accumulate(times) - times for times in by_partition])
    lag_ms = int(np.quantile(lags_ms, IN_ORDER_SHARE, method="higher"))
    return next((step for step in LATENESS_STEPS_MS if step > lag_ms), (lag_ms // HOUR_MS + 1) * HOUR_MS)
