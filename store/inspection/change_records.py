"""Recognizes the changes of a source table, as Debezium sends them, in records and in attributes. Pure.

A *wrapped* record is Debezium's event, with the row in `after`. A *flattened* record is the row itself. Connect's JSON
converter puts either into `payload` if it also writes the schema.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from ..decoding.connect_types import ENVELOPE_PAYLOAD, find_envelope_type
from ..decoding.stated_types import StatedType
from ..decoding.table_versions import AFTER, ROW_SUFFIX
from ..model.field_paths import FieldPath, RecordPart, Step
from .documents import as_object
from .samples import Sample

_OPERATION: Final = "op"
_ROW_MARKS: Final = frozenset(("__deleted", "__op"))
"""The fields that Debezium's transform adds to a flattened row to show the kind of the change."""
_ROW_METADATA: Final = frozenset(("__table", "__db", "__schema", "__lsn", "__txId", "__ts_ms", "__ts_us", "__ts_ns"))
_ROW_METADATA_PREFIXES: Final = ("__source_", "__transaction_")
_HEADER_PREFIX: Final = "__debezium."


class RecordLayout(NamedTuple):
    """`root` is the path of the event or the flattened row. `stated` is the type of an Avro or Connect record."""

    root: tuple[Step, ...]
    stated: StatedType | None
    is_wrapped: bool
    is_change: bool

    def is_in_row(self, path: FieldPath) -> bool:
        row = (*self.root, AFTER) if self.is_wrapped else self.root
        return _list_steps_below(path, row) != () and not self.is_metadata(path)

    def is_metadata(self, path: FieldPath) -> bool:
        """Return whether a field is about the change, other than its kind, which filters need."""
        steps = _list_steps_below(path, self.root)
        if not steps or not self.is_change:
            return False
        if self.is_wrapped:
            return steps[0] not in {AFTER, _OPERATION}
        return steps[0] in _ROW_METADATA or str(steps[0]).startswith(_ROW_METADATA_PREFIXES)

    def is_snapshot_state(self, path: FieldPath) -> bool:
        steps = _list_steps_below(path, self.root)
        return self.is_change and steps == (("source", "snapshot") if self.is_wrapped else ("__source_snapshot",))


def find_layout(sample: Sample, row: int) -> RecordLayout | None:
    """Return the layout of a record, or None if it is neither a change nor has a schema of Avro or Connect."""
    members = as_object(sample.read(row))
    if members is None:
        return None
    root: tuple[Step, ...] = ()
    stated = sample.find_writer_type(row)
    if stated is None and (stated := find_envelope_type(members)) is not None:
        root, members = (ENVELOPE_PAYLOAD,), as_object(members[ENVELOPE_PAYLOAD]) or {}
    elif stated is not None and not stated.name:
        stated = None  # Only Avro names the type of a record.

    content = stated and stated.find_descendant(root)
    is_wrapped = members.keys() >= {AFTER, "source"} and (_OPERATION in members or "before" in members)
    is_change = (
        is_wrapped
        or (content is not None and content.name.endswith(f".{ROW_SUFFIX}"))
        or not _ROW_MARKS.isdisjoint(members)
        or any(name.startswith(_HEADER_PREFIX) for name, _ in sample.records[row].record.headers)
    )
    return RecordLayout(root, stated, is_wrapped, is_change) if is_change or stated is not None else None


def find_newest_layout(sample: Sample) -> RecordLayout | None:
    layouts = (find_layout(sample, row) for row in reversed(range(len(sample))))
    return next(filter(None, layouts), None)


def are_change_fields(paths: Iterable[FieldPath]) -> bool:
    """Return whether only a topic of changes would declare these fields. Those of a flattened row may not show it."""
    has_row = has_operation = False
    for path in paths:
        in_envelope = _list_steps_below(path, (ENVELOPE_PAYLOAD,))
        steps = in_envelope or _list_steps_below(path, ())
        is_in_row = len(steps) > 1 and steps[0] == AFTER
        if (is_in_row and in_envelope) or (len(steps) == 1 and steps[0] in _ROW_MARKS):
            return True
        has_row |= is_in_row
        has_operation |= steps == (_OPERATION,)
    return has_row and has_operation


def _list_steps_below(path: FieldPath, root: tuple[Step, ...]) -> tuple[Step, ...]:
    is_below = path.part is RecordPart.VALUE and path.steps[: len(root)] == root
    return path.steps[len(root) :] if is_below else ()
