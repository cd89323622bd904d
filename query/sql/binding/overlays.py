"""Overlays, which turn a snapshot of a materialized view into its rows at one position, or into its current rows.

An overlay hides whatever the view has written since its position, so it fits any snapshot that is taken afterwards.
"""

from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Protocol

from msgspec.structs import replace

from sharding.api.materialized import Ranges
from sharding.api.streams import StreamSnapshot
from sharding.api.topics import Topic
from sharding.streams.as_of_tokens import parse_query_token
from store.errors import InvalidQueryError, SourceChangedError
from store.index.selected_source import OffsetLimits, RangeSelection
from store.inspection.topic_warnings import TopicWarning
from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from store.model.sources import Source


class SnapshotChange(Protocol):
    """Changes what one statement reads of a topic."""

    def apply(self, snapshot: StreamSnapshot) -> StreamSnapshot: ...


@dataclass(frozen=True, slots=True)
class SelectedEvents:
    """Lets a query read many time ranges at once, without a condition for each in its text."""

    selection: RangeSelection
    below: SnapshotChange | None = None

    def apply(self, snapshot: StreamSnapshot) -> StreamSnapshot:
        if self.below is not None:
            snapshot = self.below.apply(snapshot)
        scan = snapshot.scan_plan
        # A cache must not take the selected events for all.
        selected = replace(scan, sources=self.selection.restrict(scan.sources), cache=None)
        return replace(snapshot, scan_plan=selected, prefix=None)


@dataclass(frozen=True, slots=True)
class Overlay:
    """Hides the stored rows of the `replaced` times and from `end_offset` on, and adds the `computed` ones.

    `late` covers the computed rows of other times. `warnings` take the place of the view's, unless they are None.
    `check_unrefreshed` fails after a refresh, which has hidden rows below `end_offset` and replaced them above it.
    """

    view: Topic
    end_offset: int
    replaced: Ranges
    computed: Sequence[Source] = ()
    late: Ranges = ()
    warnings: Sequence[TopicWarning] | None = None
    check_unrefreshed: Callable[[], Awaitable[None]] | None = None

    def apply(self, snapshot: StreamSnapshot) -> StreamSnapshot:
        """Raises: SourceChangedError."""
        scan, schema = snapshot.scan_plan, self.view.schema
        changed = SourceChangedError(f"The materialized view {self.view.name!r} was replaced during the query. Retry.")
        try:
            token = parse_query_token(snapshot.meta().as_of, self.view.topic_id.bytes, 1, "as_of")
        except InvalidQueryError:
            raise changed from None
        if self.computed and (scan.schema and scan.schema.attributes) != (schema and schema.attributes):
            raise changed
        # Next to other sources, a remote one must be wrapped, so that it is read like a local one.
        hides_anywhere = token.sealed or sum(token.offsets) > self.end_offset or (scan.remote and self.computed)
        limits = OffsetLimits([(TIMESTAMP_MS_MAX, [self.end_offset])]) if hides_anywhere else None
        edges_ms = [TIMESTAMP_MS_MIN, *(time_ms for span in self.replaced for time_ms in span), TIMESTAMP_MS_MAX]
        remaining = RangeSelection([*zip(edges_ms[::2], edges_ms[1::2], strict=True)], limits)

        async def find_warnings(columns: Collection[str] | None) -> Sequence[TopicWarning]:
            if hides_anywhere and self.check_unrefreshed is not None:
                await self.check_unrefreshed()
            return await snapshot.find_warnings(columns) if self.warnings is None else self.warnings

        # Caches identify a record by its offset, which a computed row has only for one statement.
        plan = replace(scan, sources=[*remaining.restrict(scan.sources), *self.computed], cache=None)
        return replace(snapshot, scan_plan=plan, find_warnings=find_warnings, prefix=None)
