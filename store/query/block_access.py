"""Block access for queries that do not need a merged stream of events.

Blocks are handed out as their source stores them. Each is non-empty and sorted in event order, but blocks may overlap
each other, are not clipped to the time range, are not filtered by the conditions (which only prune), and may have more
columns than were requested. Deleted and erased events are never in them.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from heapq import merge
from typing import Final, NamedTuple

from ..index.time_index import IndexSnapshot
from ..model.block_merge import BlockSlice, merge_slices
from ..model.blocks import Block
from ..model.events import TimeRange
from ..model.sources import Source
from ..runs.predicate_pushdown import Conditions
from ..runs.reader import RunFile
from .planner import ScanPlan, add_virtual_columns, has_virtual_columns, intersect, required_columns, time_slices

# The approximate limit on the number of values in one list of blocks, and on its number of events.
LIST_VALUES_MAX: Final = 4 << 20
LIST_EVENTS_MAX: Final = 1 << 20


class PendingBlock(NamedTuple):
    """A block whose columns have not been read. `load(names)` reads them, and may be called again with other names."""

    first_ms: int
    last_ms: int
    count: int  # pyright: ignore[reportIncompatibleMethodOverride] - `tuple.count` is not used
    source: Source
    load: Callable[[Sequence[str]], Block]


class StringValues(NamedTuple):
    """A superset of the values of a string attribute in a source."""

    strings: Sequence[str]
    may_be_null: bool


def scan_unordered(
    plan: ScanPlan, source: Source, span: TimeRange, names: Sequence[str], conditions: Conditions
) -> Iterator[list[Block]]:
    """Yield bounded lists of blocks that together hold every event of the source in `span` that may match.

    The blocks have the columns in `names`, which may include `_key` and `_row`, and those that the conditions use.
    """
    if span.is_empty or conditions.excludes(source):
        return
    plan.counts.live += not source.is_historic
    names = required_columns(names, conditions)
    if isinstance(source, IndexSnapshot) and not has_virtual_columns(names):
        blocks = iter(source.stored_blocks(span))
    else:
        blocks = plan.read_blocks(source, span, names, conditions, None)
    events_max = min(LIST_EVENTS_MAX, LIST_VALUES_MAX // (1 + len(names)))
    found: list[Block] = []
    event_count = 0
    for block in blocks:
        plan.counts.blocks += 1
        plan.counts.events += len(block)
        found.append(block)
        event_count += len(block)
        if event_count >= events_max:
            yield found
            found, event_count = [], 0
    if found:
        yield found


def scan_by_time(
    plan: ScanPlan, sources: Sequence[Source], span: TimeRange, conditions: Conditions, *, descending: bool
) -> Iterator[PendingBlock]:
    """Lazily yield the blocks of all sources that may match, by descending `last_ms` or ascending `first_ms`."""
    key: Callable[[PendingBlock], int] = (lambda one: -one.last_ms) if descending else (lambda one: one.first_ms)
    streams = [
        _pending_blocks(plan, source, span, conditions, key, descending=descending)
        for source in sources
        if source.count and not intersect(source.span, span).is_empty and not conditions.excludes(source)
    ]
    return merge(*streams, key=key)


def list_values(source: Source, name: str) -> StringValues | None:
    """Return a superset of the values of a string attribute in the source, or None if unknown or too many."""
    if not isinstance(source, IndexSnapshot):
        return None
    columns = [block.columns.get(name) for block in source.stored_blocks(source.span)]
    strings: dict[str, None] = {}
    dictionaries = {id(one.dictionary): one.dictionary for one in columns if one is not None and one.dictionary}
    for dictionary in dictionaries.values():
        strings |= dict.fromkeys(dictionary)
    if any(one is None for one in columns):
        return None
    return StringValues(list(strings), any(one is not None and one.is_null is not None for one in columns))


def _pending_blocks(
    plan: ScanPlan,
    source: Source,
    span: TimeRange,
    conditions: Conditions,
    key: Callable[[PendingBlock], int],
    *,
    descending: bool,
) -> Iterator[PendingBlock]:
    def pending(block: Block, load: Callable[[Sequence[str]], Block]) -> PendingBlock:
        return PendingBlock(int(block.timestamps[0]), int(block.timestamps[-1]), len(block), source, load)

    def load_slice(part: TimeRange, names: Sequence[str]) -> Block:
        blocks = plan.read_blocks(source, part, names, Conditions((), None), None)
        return merge_slices([BlockSlice(block, 0, len(block)) for block in blocks])

    plan.counts.live += not source.is_historic
    if isinstance(source, IndexSnapshot):
        blocks = source.stored_blocks(span)
        yield from sorted((pending(one, partial(add_virtual_columns, source, one)) for one in blocks), key=key)
    elif isinstance(source, RunFile):
        for group in sorted(source.candidate_groups(span, conditions), reverse=descending):
            yield PendingBlock(*source.group_extent(group), source, partial(source.read_row_group, group))
    else:
        for part in time_slices(source, span, descending=descending):
            if blocks := list(source.blocks(part, ())):
                first_ms, last_ms = int(blocks[0].timestamps[0]), int(blocks[-1].timestamps[-1])
                yield PendingBlock(first_ms, last_ms, sum(map(len, blocks)), source, partial(load_slice, part))
