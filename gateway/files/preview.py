"""Previews the records and schema that a file would produce, using the same code that loads it.

Where `read_file` would fail for lack of an option, the preview assumes a value and records an `OpenDecision`, so that
the user sees all open decisions at once.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import PurePath
from typing import Final, NamedTuple, cast

import numpy as np
import orjson
from numpy.typing import NDArray

from .errors import UNKNOWN_VALUE, BadRowsError, FileError, FileTooLargeError
from .file_zones import DividedHourError
from .nested_attributes import propose_nested
from .options import NOW, ReadOptions, fold_name
from .parts import FilePart, find_first_part
from .reader import FileFormat, FileRecords, find_conventions, read_file
from .schema_proposal import list_text_numbers, propose_schema
from .skipped_rows import read_good_rows
from .time_remedies import suggest_for_untimed
from .topic_limits import TopicLimits, find_violation

OPEN_DECISIONS_MAX: Final = 20
CUTS_MAX: Final = 10
# The records whose nested fields are read, which is slower than reading columns.
NESTED_RECORDS_MAX: Final = 20_000
SAMPLE_ROWS: Final = 200
SAMPLES: Final = 3
SAMPLE_CHARACTERS: Final = 60
WINDOWS: Final = 120
NAME_CHARACTERS_MAX: Final = 60


class OpenDecision(NamedTuple):
    """A decision that the user must make before a file can be loaded.

    `remedies` is as in `FileError`. If it is empty, the file or the topic's schema must be changed.
    """

    detail: str
    column: str | None
    remedies: Sequence[tuple[str, str]]


class TimeHistogram(NamedTuple):
    """A histogram of event times: `counts` has the events in each window of `step_ms`, starting at `first_ms`."""

    first_ms: int
    last_ms: int
    step_ms: int
    counts: Sequence[int]


@dataclass(frozen=True, slots=True)
class Preview:
    """The result of previewing a file.

    `conventions` has the file's decimal mark and date order, and `samples` the first values of each column. `violation`
    gives the location of the first record that the topic would reject, and the reason. `text_numbers` names the
    attributes that are strings although their values are numbers.
    """

    file: FileRecords
    schema: Mapping[str, str]
    conventions: Mapping[str, str]
    open_decisions: Sequence[OpenDecision]
    samples: Mapping[str, Sequence[str]]
    times: TimeHistogram | None
    violation: str | None
    text_numbers: Sequence[str]


def preview(
    content: bytes,
    file_format: FileFormat,
    options: ReadOptions,
    *,
    seconds_max: float,
    limits: TopicLimits | None = None,
) -> Preview:
    """Preview a file. Raise FileError if it is unreadable, or FileTooLargeError after `seconds_max`."""
    ends_at = time.monotonic() + seconds_max

    def check_time(_: int) -> None:
        if time.monotonic() > ends_at:
            raise FileTooLargeError(f"scanning the file takes longer than {seconds_max:g} s")

    options = replace(options, on_count=check_time)
    open_decisions: list[OpenDecision] = []
    skips_bad_rows = False
    while True:
        try:
            if skips_bad_rows:
                file, _ = read_good_rows(content, options, form=file_format)
            else:
                file = read_file(content, options, form=file_format)
            times, samples, violation = _scan_records(file, check_time, limits)
            break
        except FileTooLargeError:
            raise
        except FileError as error:
            if not skips_bad_rows and _needs_correction(error, options):
                assumed, skips_bad_rows = options, True
            else:
                assumed = _assume_options(error, options, file_format)
            if assumed is None or len(open_decisions) == OPEN_DECISIONS_MAX:
                raise
            open_decisions.append(
                OpenDecision(error.cause, error.column, [one for one in error.remedies if one[1] != UNKNOWN_VALUE])
            )
            options = assumed
    if not file.is_timed and options.time is None and file.row_count:
        likely = [("time", column.name) for column in file.columns if column.has_times]
        for suggested in suggest_for_untimed(file.columns):
            # A decision sets one option, and a pattern finds its column itself.
            option = "time_format" if "time_format" in suggested else "time"
            likely.append((option, suggested[option]))
        open_decisions.append(OpenDecision("no event time column was detected", None, [*likely, ("time", NOW)]))
    flat, _ = propose_schema([file])
    nested = propose_nested([file], flat, options, check_time, records_max=NESTED_RECORDS_MAX)
    schema = {**flat, **nested.declarations}
    text_numbers = [*list_text_numbers([file], flat), *nested.text_numbers]
    return Preview(
        file, schema, find_conventions(file.columns), open_decisions, samples, times, violation, text_numbers
    )


def preview_first_part(
    content: bytes,
    file_format: FileFormat,
    options: ReadOptions,
    records_max: int,
    *,
    seconds_max: float,
    limits: TopicLimits | None = None,
) -> tuple[FilePart, Preview]:
    """Preview the first part of the content. Each part is loaded on its own, so it never ends in a repeated hour."""
    ends_at = time.monotonic() + seconds_max
    for _ in range(CUTS_MAX):
        part = find_first_part(content, file_format, records_max=records_max, has_more=options.has_more)
        part_options = replace(options, has_more=not part.is_last)
        try:
            return part, preview(
                part.extract(content), file_format, part_options, seconds_max=seconds_max, limits=limits
            )
        except DividedHourError as error:
            records_max = error.row_count
            seconds_max = ends_at - time.monotonic()
    raise FileError(
        "the file cannot be divided outside the hours that clock changes repeat: use timesplit load instead"
    )


def suggest_topic_name(file_name: str) -> str:
    """Suggest a topic name for a file name, such as `Trades-2026` for `Trades 2026.csv.gz`."""
    stem = PurePath(file_name).name.split(".", 1)[0]
    plain = "".join(letter if letter.isascii() and (letter.isalnum() or letter in "_-") else "-" for letter in stem)
    return "-".join(filter(None, plain.split("-")))[:NAME_CHARACTERS_MAX]


def _needs_correction(error: FileError, options: ReadOptions) -> bool:
    """Return whether a cell must be corrected in the file, so that the preview can only show the other rows."""
    return isinstance(error, BadRowsError) and not error.remedies and error.column not in {None, *options.types}


def _assume_options(error: FileError, options: ReadOptions, file_format: FileFormat) -> ReadOptions | None:
    """Return options that get past the error for the preview, or None if there are none.

    A remedy of the error is tried first. Otherwise the column is read in a way that always succeeds.
    """
    # Prefer `mixed`, because the column then still shows the type of most of its values.
    for option, value in sorted(error.remedies, key=lambda one: one[0] != "mixed"):
        if value != UNKNOWN_VALUE and (found := _with_option(options, option, value)) != options:
            return found
    if error.column is None:
        return None
    if error.column in options.types:
        return replace(options, types={name: kind for name, kind in options.types.items() if name != error.column})
    if file_format is not FileFormat.JSON and fold_name(error.column) not in map(fold_name, options.text):
        return replace(options, text=options.text | {error.column})
    return None if options.time == NOW else replace(options, time=NOW, time_format=None, unit=None)


def _with_option(options: ReadOptions, option: str, value: str) -> ReadOptions:
    match option:
        case "text":
            return replace(options, text=options.text | {value})
        case "mixed":
            return replace(options, mixed=options.mixed | {value})
        case "time" if value == NOW and options.time is None:
            return replace(options, time=NOW, time_format=None)
        case "time" | "time_format" | "tz" | "clock_change" | "unit" | "decimal" | "dates" | "sheet" | "encoding":
            return options if getattr(options, option) else replace(options, **{option: value})
        case _:
            return options


def _scan_records(
    file: FileRecords, check_time: Callable[[int], None], limits: TopicLimits | None
) -> tuple[TimeHistogram | None, dict[str, list[str]], str | None]:
    found: list[NDArray[np.int64]] = []
    samples = {column.name: list[str]() for column in file.columns}
    count, violation = 0, None
    for piece in file.records():
        if not count:
            for value in piece.values[:SAMPLE_ROWS]:
                _add_samples(value, samples)
        if violation is None and limits is not None and (first := find_violation(limits, piece)):
            violation = f"{file.locate_record(count + first.row)}: {first.cause}"
        count += len(piece.values)
        check_time(count)
        if file.is_timed:
            found.append(np.asarray(piece.times_ms, np.int64))
    return _make_histogram(np.concatenate(found)) if found else None, samples, violation


def _add_samples(value: bytes | None, samples: Mapping[str, list[str]]) -> None:
    try:
        row = None if value is None else orjson.loads(value)
    except orjson.JSONDecodeError:
        return
    if not isinstance(row, dict):
        return
    members = cast("dict[str, object]", row)
    for name, found in samples.items():
        if len(found) < SAMPLES and (member := members.get(name)) is not None:
            text = member if isinstance(member, str) else orjson.dumps(member).decode()
            found.append(text if len(text) <= SAMPLE_CHARACTERS else text[:SAMPLE_CHARACTERS] + "…")


def _make_histogram(times_ms: NDArray[np.int64]) -> TimeHistogram | None:
    if not len(times_ms):
        return None
    first_ms, last_ms = int(times_ms.min()), int(times_ms.max())
    step_ms = (last_ms - first_ms) // WINDOWS + 1
    counts: list[int] = np.bincount((times_ms - first_ms) // step_ms).tolist()
    return TimeHistogram(first_ms, last_ms, step_ms, counts)
