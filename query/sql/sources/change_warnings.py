"""The warnings about rows of `__latest` that differ from their source table, each with its remedy. Pure."""

from typing import Final

from store.decoding.change_marks import PLACEHOLDER
from store.inspection.column_changes import ChangeKind, ColumnChange
from store.inspection.documents import to_printable
from store.inspection.topic_warnings import TopicWarning, make_warning
from store.inspection.warning_codes import WarningCode
from store.model.field_paths import FieldPath, Step

from ..binding.table_names import LATEST_SUFFIX
from .change_inspector import AffectedRows, ChangeInspector

SOURCE_CHANGED: Final = "the source table's columns have changed"
_RESEND: Final = "make the connector send these rows again, with a new snapshot or by updating them in the source table"


def describe_missing(
    inspector: ChangeInspector, column: str, change: ColumnChange, root: tuple[Step, ...], rows: AffectedRows
) -> TopicWarning:
    def name_field(name: str) -> str:
        return FieldPath((*root, name)).text

    if change.kind is ChangeKind.REUSED:
        reason = "A column seems to have been renamed, and its former name now belongs to another column."
        remedy = f"If the source table no longer has this name, omit it from the statement. Otherwise {_RESEND}."
    elif change.is_filled:
        reason = "These rows read the default in another version's schema instead, also inside coalesce."
        remedy = f"If the source table no longer has that column, omit it from the statement. Otherwise {_RESEND}."
    elif change.renaming is not None:
        new_name, former_name = change.renaming
        reason = f"The source table's column {former_name!r} seems to have been renamed to {new_name!r}."
        remedy = f"Read coalesce({name_field(new_name)}, {name_field(former_name)}), or {_RESEND}."
    elif change.kind is ChangeKind.RENAMED:
        reason = "The column has taken the place of one that the source table no longer has."
        remedy = f"If it was renamed, read coalesce({name_field(change.name)}, FORMER_NAME). Otherwise {_RESEND}."
    elif change.kind is ChangeKind.ADDED:
        reason = "The column was added after these records, with values for which the connector has sent no events."
        remedy = f"To get the values, {_RESEND}."
    else:
        reason = "The source table no longer has that column, or it is generated, so that only a snapshot has it."
        remedy = f"Omit or compute it. If it was renamed, read coalesce(NEW_NAME, {name_field(change.name)})."
    state = f"lacks the column {change.name!r}"
    return _make_warning(
        inspector, WarningCode.CHANGED_SOURCE_TABLE, column, rows, SOURCE_CHANGED, state, f"{reason} {remedy}"
    )


def describe_placeholders(inspector: ChangeInspector, column: str, rows: AffectedRows) -> TopicWarning:
    cause = "an update has left a large value unchanged"
    state = f"has Debezium's placeholder {PLACEHOLDER} in {column!r}"
    advice = (
        "PostgreSQL does not log a large value that an update leaves unchanged. Run ALTER TABLE ... REPLICA IDENTITY"
        f" FULL on the source table, and then {_RESEND}."
    )
    return _make_warning(inspector, WarningCode.UNAVAILABLE_VALUE, column, rows, cause, state, advice)


def describe_deletion_events(inspector: ChangeInspector, op_field: str, rows: AffectedRows) -> TopicWarning:
    cause = "no tombstone has followed a deletion"
    state = "has the event of a deleted row"
    advice = (
        f"No tombstone has followed, so the result includes it. Add WHERE {op_field} <> 'd'. For later deletions, set"
        " the connector's tombstones.on.delete=true."
    )
    return _make_warning(inspector, WarningCode.MISSING_TOMBSTONE, None, rows, cause, state, advice)


def _make_warning(  # noqa: PLR0913, PLR0917 - the parts of a warning
    inspector: ChangeInspector,
    code: WarningCode,
    column: str | None,
    rows: AffectedRows,
    cause: str,
    state: str,
    advice: str,
) -> TopicWarning:
    _, offset, partition = rows.example
    message = (
        f"{inspector.topic}{LATEST_SUFFIX} {state} in {rows.row_count:,} of {inspector.row_count:,} rows, such as"
        f" the one at offset {offset} of partition {partition}. {advice}"
    )
    return make_warning(
        code,
        topic=inspector.topic,
        attribute=column,
        columns=[] if column is None else [column],
        count=rows.row_count,
        total=inspector.row_count,
        partition=partition,
        offset=offset,
        cause=cause,
        message=to_printable(message),
    )
