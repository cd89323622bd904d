"""The causes of data warnings, from which `docs/reference/warning-codes.md` is generated.

A member's name in lower case is the code that clients see, so it never changes. A new cause gets a new member with one
of the existing problems, because released clients decode only those.
"""

from enum import Enum, unique
from typing import Literal, NamedTuple

Problem = Literal[
    "mistyped", "unchecked", "missing", "sparse", "wrong_unit", "unreadable", "multiline", "event_time", "non_finite",
    "missed", "skipped", "blocked", "catching_up",
]  # fmt: skip


class Area(Enum):
    """The sections of the reference page."""

    VALUES = "Values and fields"
    EVENT_TIME = "Event time"
    STATEMENTS = "Statements and results"
    LATEST = "Latest rows"
    VIEWS = "Materialized views"
    DEFINITIONS = "Notices of CREATE and DROP MATERIALIZED VIEW"
    DELAYS = "Mirrors, standbys and transactions"


class Verdict(Enum):
    """What becomes of a query, under default settings, if it has a warning that affects its result."""

    ERROR = "Error"
    ERROR_UNLESS_STRAY = "Error, unless the records are strays"
    NOTICE = "Notice"


class Explanation(NamedTuple):
    """A code's verdict, and what the manual says about it. The texts are Markdown."""

    area: Area
    problem: Problem
    verdict: Verdict
    cause: str
    remedy: str


@unique
class WarningCode(Enum):
    MISTYPED_VALUE = Explanation(
        Area.VALUES,
        "mistyped",
        Verdict.ERROR_UNLESS_STRAY,
        "A value has no reading in the type of its attribute or field, such as `12 kg` or `Infinity` for a `double`."
        " It is read as null.",
        "Run the command in the message, if it has one. Otherwise accept the nulls with `TRY_CAST`, or limit `_ts`"
        " to a range without them.",
    )
    NARROW_TYPE = Explanation(
        Area.VALUES,
        "mistyped",
        Verdict.ERROR,
        "An attribute has a number that only a wider type would hold, such as 2.5 in a `long`. A guessed `long` widens"
        " by itself instead, unless a `double` would round one of its integers, or it is on a standby.",
        "Run the command in the message, which declares a type that fits, and corrects all history.",
    )
    UNREADABLE_VALUE = Explanation(
        Area.VALUES,
        "unreadable",
        Verdict.ERROR_UNLESS_STRAY,
        "A record's value cannot be decoded, so all its fields are null.",
        "Accept the loss with `TRY_CAST` of each column, read such records from `_value`, or limit `_ts` to a range"
        " without them.",
    )
    MULTILINE_VALUE = Explanation(
        Area.VALUES,
        "multiline",
        Verdict.ERROR_UNLESS_STRAY,
        "A record of line protocol has several lines, of which only the first is an event.",
        "Make the producer send one point in each record. For stored records, the remedies are those of"
        " `unreadable_value`.",
    )
    MISTYPED_PARENT = Explanation(
        Area.VALUES,
        "missing",
        Verdict.ERROR_UNLESS_STRAY,
        "A nested field is null because its parent is not an object.",
        "Accept the nulls with `TRY_CAST`, or read the member with `parent->>'name'`.",
    )
    SWITCHED_ENVELOPE = Explanation(
        Area.VALUES,
        "missing",
        Verdict.ERROR_UNLESS_STRAY,
        "Kafka Connect's envelope was switched on or off, which moves every field.",
        "Read the field with and without `payload.` in `coalesce()`.",
    )
    WRONG_UNIT = Explanation(
        Area.VALUES,
        "wrong_unit",
        Verdict.ERROR_UNLESS_STRAY,
        "A timestamp's number is plausible only in another unit, such as epoch seconds in an attribute that reads"
        " milliseconds. A time on a full or half hour in early 1970 may be a date of birth, and gets no warning.",
        "Run the warning's command. If the records use different units, declare a `double` and convert it."
        " `TRY_CAST` accepts the times as they are read.",
    )
    MISSING_FIELD = Explanation(
        Area.VALUES,
        "missing",
        Verdict.ERROR_UNLESS_STRAY,
        "Records in the queried range have a field under another spelling or path. If no record has it in any form,"
        " the warning is advice.",
        "Run the command in the message, and read both spellings with `coalesce()` if it says so.",
    )
    SPARSE_FIELD = Explanation(
        Area.VALUES,
        "sparse",
        Verdict.NOTICE,
        "Over half of the newest records lack an attribute's field. Only `timesplit topics describe` reports this.",
        "If the field is optional, nothing is wrong. Otherwise `timesplit topics propose` lists the actual fields.",
    )
    MISSING_WRITER_SCHEMAS = Explanation(
        Area.VALUES,
        "unreadable",
        Verdict.ERROR,
        "The schema registry has not delivered the schema of some Avro or Protobuf records. Errors and Python use"
        " this code, and other results list the ids under `missing_schemas`.",
        "Repeat the query when the registry is back, or list an id that is lost for good in the topic setting"
        " `schema.ids.skipped`.",
    )
    MIXED_TYPES = Explanation(
        Area.VALUES,
        "mistyped",
        Verdict.ERROR,
        "An undeclared field has many values of several types, so it is read as text. That affects only a statement"
        " that orders it or computes with it.",
        "Write `TRY_CAST(qty AS DOUBLE)` for its numbers, or `CAST(qty AS VARCHAR)` for the order of text.",
    )
    ROUNDED_NUMBERS = Explanation(
        Area.VALUES,
        "mistyped",
        Verdict.NOTICE,
        "An undeclared field has numbers with more digits than a double holds.",
        "Cast it to the type that the warning names.",
    )
    LOST_DIGITS = Explanation(
        Area.VALUES,
        "mistyped",
        Verdict.ERROR,
        "A guessed attribute rounds an integer or cuts a time.",
        "Run the warning's command to keep all digits, or declare the present type to accept the loss.",
    )
    EVOLVED_FIELD = Explanation(
        Area.VALUES,
        "missing",
        Verdict.ERROR,
        "Some Avro or Protobuf schemas lack an attribute's field, or have renamed it or its enum symbols. A field"
        " without a default that was only added or removed gives advice.",
        "Run the warning's command, which declares the attribute for all versions.",
    )
    EVOLVED_TYPE = Explanation(
        Area.VALUES,
        "mistyped",
        Verdict.ERROR,
        "An attribute's field is bytes in some Avro or Protobuf schemas, and text in others.",
        "Run the warning's command, which declares the attribute for all versions.",
    )
    EVOLVED_CONTENTS = Explanation(
        Area.VALUES,
        "mistyped",
        Verdict.ERROR,
        "A `json` attribute has fields or enum symbols that a later schema has renamed. A query that names no"
        " columns gets advice.",
        "Declare the inner field as an attribute of its own, and query that.",
    )

    UNUSABLE_EVENT_TIME = Explanation(
        Area.EVENT_TIME,
        "event_time",
        Verdict.ERROR_UNLESS_STRAY,
        "The time field of a record in the queried range is absent, cannot be read, or is outside the topic's bounds."
        " Or it has another unit in over 1% of the range. It affects only a query that depends on `_ts`.",
        "Leave such records out with the condition `_headers->>'timesplit.borrowed' IS NULL`. If the message has a"
        " command, it copies the records to a new topic with the right times.",
    )
    DIFFERENT_EVENT_TIME = Explanation(
        Area.EVENT_TIME,
        "event_time",
        Verdict.ERROR_UNLESS_STRAY,
        "In over 1% of the queried range, the time field differs from the stored timestamp by over 2 seconds. Only a"
        " query that depends on `_ts` gets this warning.",
        "Run the command in the message, which copies the records to a new topic with the right times, and query"
        " that. Or limit `_ts` to later records.",
    )

    HIDDEN_FIELD = Explanation(
        Area.STATEMENTS,
        "missing",
        Verdict.ERROR,
        "A name could mean both a field, and an alias or a column of another table.",
        "Qualify the name, or rename the alias.",
    )
    UNCHECKED_SPELLING = Explanation(
        Area.STATEMENTS,
        "unchecked",
        Verdict.ERROR,
        "The node could not find out whether the records have a field that differs from an attribute only in case.",
        "Write the attribute's name in its own case.",
    )
    SLOW_FIELDS = Explanation(
        Area.STATEMENTS,
        "missing",
        Verdict.NOTICE,
        "Undeclared fields must be decoded from many records. The result is not affected.",
        "Run the warning's command, which stores them as attributes.",
    )
    LOST_NANOSECONDS = Explanation(
        Area.STATEMENTS,
        "mistyped",
        Verdict.ERROR,
        "A field with nanoseconds is combined with a time outside the years 1677 to 2262, so it loses them.",
        "Cast the field to `timestamptz` to accept microseconds, or write `'infinity'` or `'-infinity'` for the"
        " other time.",
    )
    UNDECLARED_DIVISION = Explanation(
        Area.STATEMENTS,
        "mistyped",
        Verdict.NOTICE,
        "In the dialect `postgresql`, the division of an undeclared field keeps its fraction.",
        "Cast the field to `bigint` to truncate the result, or to `numeric` to keep the fraction.",
    )
    INEXACT_RANGE_FRAME = Explanation(
        Area.STATEMENTS,
        "mistyped",
        Verdict.ERROR,
        "A `RANGE` frame of days or months may have other rows than in PostgreSQL.",
        "Name the columns instead of using `COLUMNS` or a star in an expression, or compute the window function in a"
        " subquery of its own.",
    )
    NULL_COMPARISON = Explanation(
        Area.STATEMENTS,
        "mistyped",
        Verdict.ERROR,
        "A pattern compares a value with null, which is never true.",
        "Write `is null` or `is not null`.",
    )

    KEYLESS_RECORDS = Explanation(
        Area.LATEST,
        "missing",
        Verdict.NOTICE,
        "`__latest` omits the records that have no key.",
        "Produce each record with a key.",
    )
    MIXED_KEY_SCHEMAS = Explanation(
        Area.LATEST,
        "unchecked",
        Verdict.NOTICE,
        "The keys have different schemas, and are compared as bytes.",
        "If the key's type has changed, delete the topic and take a new snapshot.",
    )
    MIXED_KEY_SPELLINGS = Explanation(
        Area.LATEST,
        "unchecked",
        Verdict.NOTICE,
        "Some keys have several spellings, each of which has a row.",
        "Give all producers the same key serializer, and write the current rows to a new topic.",
    )
    SCATTERED_KEYS = Explanation(
        Area.LATEST,
        "unchecked",
        Verdict.NOTICE,
        "Some keys are in several partitions, so the order of their records is unknown.",
        "Give all producers the same partitioner, and write the current rows to a new topic.",
    )
    EXPIRED_KEYS = Explanation(
        Area.LATEST,
        "unchecked",
        Verdict.NOTICE,
        "Retention has removed the oldest records, so keys that have not changed since then are missing.",
        "Limit `_ts` as the warning says, or keep the rows in a compacted topic.",
    )
    OUTDATED_KEYS = Explanation(
        Area.LATEST,
        "unchecked",
        Verdict.NOTICE,
        "Some keys have their last record in a range that was deleted or refreshed, although they have newer records.",
        "Wait for each key's next record, or write the newest records again as the warning says.",
    )
    LATEST_OF_VIEW = Explanation(
        Area.LATEST,
        "unchecked",
        Verdict.NOTICE,
        "A materialized view passes on neither tombstones nor the updates that its query omits.",
        "Query `__latest` of the original topic.",
    )
    MISSING_TOMBSTONE = Explanation(
        Area.LATEST,
        "unchecked",
        Verdict.NOTICE,
        "No tombstone has followed the event of a deleted row, so that event is the key's row.",
        "Filter such events out, and set the connector's `tombstones.on.delete=true`.",
    )
    CHANGED_SOURCE_TABLE = Explanation(
        Area.LATEST,
        "missing",
        Verdict.NOTICE,
        "Some rows lack a column, because the source table's columns have changed.",
        "Read both names with `coalesce()`, or make the connector send these rows again.",
    )
    UNAVAILABLE_VALUE = Explanation(
        Area.LATEST,
        "missing",
        Verdict.NOTICE,
        "Some rows have Debezium's placeholder for a large value that an update left unchanged.",
        "Set `REPLICA IDENTITY FULL` on the source table, and make the connector send these rows again.",
    )

    VIEW_MISSED_EVENTS = Explanation(
        Area.VIEWS,
        "missed",
        Verdict.NOTICE,
        "The view lacks events that arrived after their rows were final.",
        "Query `__current`, which includes them, or store them with `REFRESH MATERIALIZED VIEW`. Replace the view with"
        " a higher `delay.ms` to wait for such events.",
    )
    VIEW_INHERITED_MISSES = Explanation(
        Area.VIEWS,
        "missed",
        Verdict.NOTICE,
        "The view has rows from another view that had missed late events.",
        "Query `__current`, which includes them, or refresh the views, the lowest first.",
    )
    VIEW_DELETED_EVENTS = Explanation(
        Area.VIEWS,
        "skipped",
        Verdict.NOTICE,
        "The view has rows that were computed from events that have been deleted since, or from rows that a refresh"
        " has replaced.",
        "Load any corrected events, and run the `REFRESH MATERIALIZED VIEW` statement that the warning names.",
    )
    VIEW_SKIPPED_EVENTS = Explanation(
        Area.VIEWS,
        "skipped",
        Verdict.NOTICE,
        "The source's events expired, or were replaced or restored, before the view had computed them. Or a standby was"
        " promoted before it had all of them.",
        "Limit `_ts` to the time from `skipped_before` in `information_schema.materialized_views`.",
    )
    VIEW_FAR_EVENTS = Explanation(
        Area.VIEWS,
        "skipped",
        Verdict.NOTICE,
        "`__current` omits the events whose times are after the year 9999.",
        "Add `_ts < '9999-01-01'`. Their producer may send microseconds instead of milliseconds.",
    )
    VIEW_FAULTY_INPUT = Explanation(
        Area.VIEWS,
        "mistyped",
        Verdict.NOTICE,
        "When the view computed these rows, its own query had a warning that affects the result, or it had the"
        " warning `view_widened_input`.",
        "Run its query for that time to see the cause. After you have corrected that, refresh that range of the view.",
    )
    VIEW_WIDENED_INPUT = Explanation(
        Area.VIEWS,
        "mistyped",
        Verdict.NOTICE,
        "An input has widened from `long` to `double`, and the view now makes other text of its whole values.",
        "Replace the view with the cast that the warning names.",
    )
    VIEW_NON_FINITE = Explanation(
        Area.VIEWS,
        "non_finite",
        Verdict.NOTICE,
        "The view has stored null for values that were NaN or infinite.",
        "Handle them in its query, for example with `nullif()` or `isfinite()`.",
    )
    VIEW_COLUMN_GAP = Explanation(
        Area.VIEWS,
        "missing",
        Verdict.NOTICE,
        "The query filters, joins, groups or aggregates by a column that is null before `OR REPLACE` added it.",
        "Limit `_ts` as the warning says, or run the `REFRESH MATERIALIZED VIEW` statement that it names.",
    )
    VIEW_BLOCKED = Explanation(
        Area.VIEWS,
        "blocked",
        Verdict.NOTICE,
        "The view is blocked, and lacks newer rows.",
        "Follow the column `error` of `information_schema.materialized_views`.",
    )
    VIEW_CATCHING_UP = Explanation(
        Area.VIEWS,
        "catching_up",
        Verdict.NOTICE,
        "The view has not caught up with its source yet.",
        "Wait, or limit `_ts` to the time before `complete_before` in `information_schema.materialized_views`.",
    )
    VIEW_LOOKUP_BEHIND = Explanation(
        Area.VIEWS,
        "catching_up",
        Verdict.NOTICE,
        "`__current` has joined a lookup table for which the view's steps still wait.",
        "Follow the column `waiting_for` of `information_schema.materialized_views`.",
    )

    DECLARED_ATTRIBUTES = Explanation(
        Area.DEFINITIONS,
        "missing",
        Verdict.NOTICE,
        "The statement has declared attributes in a topic, or has made that a stream.",
        "Check the types. If the warning has a command, it keeps the topic's history for good.",
    )
    ADDED_COLUMN = Explanation(
        Area.DEFINITIONS,
        "missing",
        Verdict.NOTICE,
        "`OR REPLACE` has added a column, which is null in the earlier rows.",
        "To compute those too, run the `REFRESH MATERIALIZED VIEW` statement that the notice names.",
    )
    BLOCKED_DEPENDENT = Explanation(
        Area.DEFINITIONS,
        "blocked",
        Verdict.NOTICE,
        "Another materialized view reads the one that was replaced, and cannot follow the new types.",
        "Replace or drop that view.",
    )
    DROPPED_DEPENDENT = Explanation(
        Area.DEFINITIONS,
        "missing",
        Verdict.NOTICE,
        "`DROP … CASCADE` has also dropped a materialized view that depended on the named one.",
        "If you still need that view, create it again.",
    )
    EXPIRING_LOOKUP_TABLE = Explanation(
        Area.DEFINITIONS,
        "unchecked",
        Verdict.NOTICE,
        "A lookup table has lost records to retention, or the rows of a table that the replaced view already had can"
        " expire. `CREATE` fails if those of a new table can.",
        "Run the warning's command, which keeps them, and produce any missing row again.",
    )
    CORRECTED_LOOKUP_TABLE = Explanation(
        Area.DEFINITIONS,
        "unchecked",
        Verdict.NOTICE,
        "Materialized views join the topic whose range is deleted or refreshed, and keep the values that they joined.",
        "When the table is correct, run `REFRESH MATERIALIZED VIEW` for the rows that should join it again.",
    )

    MIRROR_STOPPED = Explanation(
        Area.DELAYS,
        "blocked",
        Verdict.ERROR,
        "A problem has stopped a standby's copy, a mirror, or the mirror on which a materialized view depends.",
        "Resolve the problem that the message or `timesplit standby status` names. If the source is gone for good,"
        " promote the copy with `--force`.",
    )
    MIRROR_BEHIND = Explanation(
        Area.DELAYS,
        "catching_up",
        Verdict.NOTICE,
        "Such a copy is at least 15 seconds behind its source, or has never caught up. Strict mode accepts the result.",
        "Check that `timesplit mirror run` or `timesplit standby run` is running, and read its output.",
    )
    OPEN_TRANSACTION = Explanation(
        Area.DELAYS,
        "blocked",
        Verdict.NOTICE,
        "An open transaction has hidden acknowledged records of other writers for over 10 seconds. After a restart, any"
        " transaction that stays open that long can cause this. Strict mode accepts the result, because it is what a"
        " `read_committed` consumer sees.",
        "Make its producer commit or abort it, or wait until it times out.",
    )

    @property
    def text(self) -> str:
        """The value of a warning's field `code`."""
        return self.name.lower()

    @property
    def problem(self) -> Problem:
        return self.value.problem
