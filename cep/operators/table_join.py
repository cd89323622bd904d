"""Stream-table join: joins each event with the row that a table had at the event's timestamp.

The table holds the right stream's latest event for each key. A null value (tombstone), or a value without attributes,
deletes the key's row. If rows are looked up by attributes, a record still replaces the previous record with the same
key, even if that one belonged to another group. A late update applies from its due time, unless its key has a newer
one.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from ..model.events import NEVER_MS, Attributes, Batch, Event, sort_by_due_time
from ..model.filled_attributes import FilledAttributes, with_fills
from ..model.group_keys import Group, format_record_key, get_groups, to_values
from .join_rows import JoinKeys, has_null, merge_attributes
from .stateful import KeyedState
from .table_keys import JSON_STARTS, decode_key, format_scalar, seems_encoded, to_key_text
from .update_times import ENTRY_PREFIX, UpdateTimes

# A join counts as unmatched after this many events without a row, or this much event time after the first of them.
UNMATCHED_EVENTS: Final = 1_000
UNMATCHED_MS: Final = 60_000

_TableRow = tuple[str | None, Attributes] | tuple[str | None, Attributes, Attributes]
"""A table row: its record key, its attributes as they appear in the join output, and their fills if it has any."""


class TableJoin:
    """The stream-table join operator. Rows are indexed by the join's `right_by`, or by record key if that is empty.

    `unmatched` is an event's group and a key of the table, once many events have found no row and none has found one.
    `misses_encoded_keys` is set if an event finds no row in a table that has keys which the join does not decode.
    """

    def __init__(
        self,
        pairing: JoinKeys,
        *,
        keeps_all: bool = True,
        decodes_keys: bool = False,
        updates_from_ms: int | None = NEVER_MS,
    ) -> None:
        """Create an empty table. With `keeps_all`, events without a matching row are emitted too.

        Late updates with timestamps before `updates_from_ms` are ignored, and all of them if it is None.
        """
        self._times = UpdateTimes(pairing.name, -NEVER_MS if updates_from_ms is None else updates_from_ms)
        self._pairing = pairing
        self._keeps_all = keeps_all
        self._is_by_key = not pairing.right_by
        self._rows = KeyedState[_TableRow](pairing.name)
        self._groups: dict[str, Group] = {}  # Maps record keys to groups if rows are indexed by attributes.
        self._decodes_keys = decodes_keys and self._is_by_key
        self._has_encoded_keys = self._has_matched = False
        self._miss_count = 0
        self._first_miss: tuple[int, Group, Group] | None = None
        self.unmatched: tuple[Group, Group] | None = None
        self.misses_encoded_keys = False

    @property
    def replay_from_ms(self) -> int | None:
        return None

    def changes(self) -> Mapping[str, bytes | None]:
        return self._rows.changes() | self._times.changes()

    def restore(self, entries: Iterable[tuple[str, bytes]]) -> None:
        self._times.restore(entries := list(entries))
        self._rows.restore(one for one in entries if not one[0].startswith(ENTRY_PREFIX))
        if not self._is_by_key:
            self._groups = {key: group for group, row in self._rows.items() if (key := row[0]) is not None}
        elif not self._decodes_keys:
            self._has_encoded_keys = any(seems_encoded(str(key)) for (key,) in self._rows)

    def feed(self, *inputs: Batch) -> Batch:
        left_input, right_input = inputs
        table, output = self._rows.view, list[Event]()
        keeps_all, is_by_key, has_matched = self._keeps_all, self._is_by_key, self._has_matched
        updates = sort_by_due_time(right_input)
        upcoming = zip(updates, get_groups([event for _, event in updates], self._pairing.right_by), strict=True)
        right, right_group = next(upcoming, (None, ()))
        groups = get_groups(left_input.events, self._pairing.by)
        for left, group, key in zip(left_input.events, groups, map(format_record_key, groups), strict=True):
            at_ms = left[0]
            while right is not None and right[0] <= at_ms:
                self._put(*right, right_group)
                right, right_group = next(upcoming, (None, ()))
            row = None if None in group else table.get((key,) if is_by_key else group)
            if row is None and is_by_key and None not in group:
                row = self._find_other_spelling(group, key)
            if row is not None:
                has_matched = True
                attributes = merge_attributes(left[4], row[1] if len(row) == 2 else with_fills(row[1], row[2]))
            elif keeps_all:
                attributes = left[4]
            else:
                continue
            output.append(Event(at_ms, left[1], left[2], left[3], attributes, key, left[6]))
        if right is not None:
            self._put(*right, right_group)
            for right, right_group in upcoming:
                self._put(*right, right_group)
        self._has_matched = has_matched
        if not has_matched and table:
            self._count_misses(left_input, groups)
        return Batch(output, left_input.watermark_ms)

    def _find_other_spelling(self, group: Group, key: str) -> _TableRow | None:
        """Look up a group that is not a key of the table as it is formatted."""
        if not self._decodes_keys:
            self.misses_encoded_keys |= self._has_encoded_keys and not seems_encoded(key)
            return None
        if key.startswith(JSON_STARTS):
            return self._rows.view.get((decode_key(key),))
        if len(group) == 1 and group[0].__class__ not in {str, int} and (value := to_values(group)[0]) is not None:
            return self._rows.view.get((format_scalar(value),))
        return None

    def _count_misses(self, batch: Batch, groups: Sequence[Group]) -> None:
        self._miss_count += len(groups)
        if self._first_miss is None and groups:
            self._first_miss = batch.events[-1][0], groups[-1], next(iter(self._rows))
        if (first := self._first_miss) is not None and (
            self._miss_count >= UNMATCHED_EVENTS or batch.watermark_ms >= first[0] + UNMATCHED_MS
        ):
            self.unmatched = first[1:]

    def _put(self, due_ms: int, event: Event, group: Group) -> None:
        key = None if event.key is None else decode_key(event.key) if self._decodes_keys else to_key_text(event.key)
        at_ms, times = event[0], self._times
        if due_ms != at_ms < times.known_from_ms:  # The late events of the oldest retained tick are due at once.
            return
        is_latest = key is None or times.advance((key,), at_ms)
        if self._is_by_key:
            if key is None or not is_latest:
                return
            if not self._decodes_keys and seems_encoded(key):
                self._has_encoded_keys = True
            group = (key,)
        else:
            if not has_null(group) and not times.advance((None, *group), at_ms):
                group = (None,)  # Another key has taken the group since, but this key still leaves its previous one.
            self._reassign_key(key if is_latest else None, group)
        if not event[4] or not is_latest:  # In time order, it would have replaced the group's row and then left.
            self._rows.pop(group, None)
        elif not has_null(group):
            row = self._pairing.rename_right(event[4])
            self._rows[group] = (key, dict(row), row.fills) if isinstance(row, FilledAttributes) else (key, row)

    def _reassign_key(self, key: str | None, group: Group) -> None:
        """Assign a record key to a group, removing the key's previous row and the group's previous key."""
        if key is not None and (before := self._groups.pop(key, group)) != group:
            self._rows.pop(before, None)
        if has_null(group):
            return
        row = self._rows.view.get(group)
        if row is not None and (other := row[0]) is not None:
            self._groups.pop(other, None)
        if key is not None:
            self._groups[key] = group
