"""Decides where the records of an `insert` get their event time from."""
# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from collections.abc import Iterable, Mapping, Sequence
from datetime import date
from itertools import chain, islice
from typing import TYPE_CHECKING, Final, NamedTuple, cast

import numpy as np

from gateway.files.exports import SYSTEM_COLUMNS
from gateway.files.options import NOW

from ..errors import InvalidArgumentError
from .known_topics import KnownTopics
from .records import EVENT_COLUMNS, Record, Records, Row
from .tables import is_table, peek_table, try_to_table
from .time_index import use_time_index

if TYPE_CHECKING:
    import pyarrow as pa

CHOICES_MAX: Final = 1_000
_TIME_TYPES: Final = (date, np.datetime64)
# The patterns of dates that are written as one number, by their length. Ten digits are rejected as epoch seconds.
_DATE_DIGITS: Final = {8: "%Y%m%d", 12: "%Y%m%d%H%M", 14: "%Y%m%d%H%M%S"}


class TimedInput(NamedTuple):
    """The input of an insert, with the fields that have its event time and its key.

    `table` is the input in Arrow's form, if it has one. The columns in `omitted` are not stored in the values.
    """

    records: Records
    table: "pa.Table | None"
    time: str | None
    key: str | None
    omitted: frozenset[str] = frozenset()


class TimeChooser:
    def __init__(self, known_topics: KnownTopics) -> None:
        self._known_topics = known_topics
        # Choosing takes longer than a small insert, so a column is kept for further tables with the same columns.
        self._choices: dict[tuple[str | None, ...], str] = {}

    def choose(self, topic: str, records: Records, time: str | None, key: str | None) -> TimedInput:
        """Resolve the argument `time`. Raises InvalidArgumentError.

        An iterator or a stream of batches is read from, so only the result's `records` may be used afterwards.
        """
        if not is_table(records):
            return self._choose_for_rows(topic, records, time, key)
        if time is not None and time != NOW:
            table = try_to_table(records, time, key)
            if table is not None and time in table.schema.names:
                _check_no_durations(table, time)
                _check_no_date_digits(table, time)
            return TimedInput(records, table, time, key)

        index = None
        if time is None:
            records, index = use_time_index(records)
        table = try_to_table(records, index, key)
        sample = table
        if sample is None:
            peeked, sample = peek_table(records, index, key)
            records = cast("Records", peeked)

        names = {*sample.schema.names}
        is_events = key is None and names >= EVENT_COLUMNS
        if time == NOW and is_events:
            raise InvalidArgumentError(
                f"The table has whole records, which keep their timestamps. Remove time={NOW!r}, or select only the"
                " attributes."
            )
        if time == NOW:
            return TimedInput(records, table, NOW if NOW in names else None, key)
        if is_events or not len(sample):
            return TimedInput(records, table, index, key)
        if index is None and "_ts" in names and not self._sets_time(topic):
            # As in a file, the system columns of a query's result describe the record, and are not part of its value.
            key = key or ("_key" if "_key" in names else None)
            return TimedInput(records, table, "_ts", key, SYSTEM_COLUMNS)
        return TimedInput(records, table, self._choose_column(topic, sample, index), key)

    def _choose_column(self, topic: str, table: "pa.Table", index: str | None) -> str | None:
        from .frame_times import choose_time_column, may_have_time  # loads Arrow's compute functions

        layout = (index, *table.schema.names, *map(str, table.schema.types))
        known = self._choices.get(layout)
        if known is None and not may_have_time(table):
            return None
        if self._sets_time(topic):
            return index
        if known is not None:
            return known
        name = choose_time_column(table, index)
        if name is not None and not _may_state_zone(table, name):
            if len(self._choices) >= CHOICES_MAX:
                self._choices.clear()
            self._choices[layout] = name
        return name

    def _choose_for_rows(self, topic: str, records: Records, time: str | None, key: str | None) -> TimedInput:
        """Reject a batch of dicts with times unless `time` is given. Dicts have no column types to choose by."""
        if time is not None and time != NOW:
            return TimedInput(records, None, time, key)
        # A single record is an event that is sent as it happens, as with a writer.
        is_single = isinstance(records, Record | Mapping)
        records, first = (records, records) if is_single else _peek_row(records)
        row = cast("Row", first if isinstance(first, Mapping) else {})
        if time == NOW:
            return TimedInput(records, None, NOW if NOW in row else None, key)

        fields = [] if is_single else [name for name, value in row.items() if isinstance(value, _TIME_TYPES)]
        if fields and not row.keys() >= EVENT_COLUMNS and not self._sets_time(topic):
            choices = " or ".join(f"time={name!r}" for name in fields)
            raise InvalidArgumentError(
                f"The records have dates or times, and insert chooses the event time only for a table. Pass {choices}."
                f" To use the time of the insert, pass time={NOW!r}."
            )
        return TimedInput(records, None, None, key)

    def _sets_time(self, topic: str) -> bool:
        return self._known_topics.find(topic).sets_time


def _check_no_durations(table: "pa.Table", name: str) -> None:
    """Raise InvalidArgumentError for a column of durations, which would be counted from the time of the insert."""
    import pyarrow as pa

    if pa.types.is_duration(table[name].type):
        raise InvalidArgumentError(
            f"The column {name!r} has durations, which are not times. Add the time from which they count, as in"
            " pandas.Timestamp('2026-01-05', tz='UTC') + column."
        )


def _check_no_date_digits(table: "pa.Table", name: str) -> None:
    """Raise InvalidArgumentError for a column of numbers such as 20260105, which would be read as milliseconds."""
    import pyarrow as pa

    from gateway.files.calendar_digits import parse_digits
    from gateway.files.time_names import find_part

    cells = table[name]
    # One number may spell a date by chance.
    if not pa.types.is_integer(cells.type) or cells.null_count or len(cells) < 2:
        return
    first = str(cells[0])
    if len(first) == len("YYYY") and find_part(name) == "year":
        raise InvalidArgumentError(
            f"The numbers in {name!r}, such as {first}, look like years, but a number means milliseconds since 1970."
            " Convert them to timestamps, for example with pandas.to_datetime(column.astype(str), format='%Y')."
        )
    pattern = _DATE_DIGITS.get(len(first))
    if pattern is not None and parse_digits(cells.to_numpy().astype(np.int64), len(first))[1].all():
        raise InvalidArgumentError(
            f"The numbers in {name!r}, such as {first}, look like dates, but a number means milliseconds since 1970."
            f" Convert them to timestamps, for example with pandas.to_datetime(column.astype(str), format={pattern!r}),"
            " or with pandas.to_datetime(column, unit='ms') if they are milliseconds."
        )


def _may_state_zone(table: "pa.Table", time_name: str) -> bool:
    """Return whether another table with these columns could state a zone that its times lack."""
    from gateway.files.stated_zones import is_named_like_zone  # loads Arrow's compute functions

    if getattr(table[time_name].type, "tz", None) is not None:
        return False
    return any(is_named_like_zone(name, [time_name]) for name in table.schema.names)


def _peek_row(records: Records) -> tuple[Records, object]:
    """Return the same records, and the first of them if there is one."""
    if isinstance(records, Sequence):
        return records, next(iter(records), None)
    if not isinstance(records, Iterable):
        return records, None
    rest = iter(cast("Iterable[Record | Row]", records))
    head = list(islice(rest, 1))
    return chain(head, rest), next(iter(head), None)
