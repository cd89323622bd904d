"""Decides when a standby takes the offsets of a cut, and whether it is then complete and exact. Pure.

A round brings a new cut, and the offsets of an earlier one may still wait for their records. The standby's promises
rest on three rules:

1. A cut is *due* once every copy has all that was settled at that cut. Only then are its offsets written, so no group
   is ever ahead of its results.
2. The standby is *complete* if it has written the offsets of a cut, and every topic has reached the new one.
3. It is *exact* if those were the offsets of the new cut, the primary has found that cut exact, and each copy ends
   precisely there.
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from .memos import SettledCut


class Extent(NamedTuple):
    """How far a copy reaches."""

    ends: list[int]
    tick: int


@dataclass(frozen=True, kw_only=True)
class RoundFacts:
    """The state after the topics of a round were written. All ids are those of the primary's topics.

    `source_ids` exist on the primary now. `extents` lacks the copies that are missing, unavailable, delayed or stopped.
    `is_whole` means that the round has brought every topic up to the cut. `cut_obstacle` made that cut inexact.
    """

    cut: SettledCut
    waiting: SettledCut | None
    source_ids: AbstractSet[bytes]
    extents: Mapping[bytes, Extent]
    is_whole: bool
    cut_obstacle: str

    def __post_init__(self) -> None:
        assert self.cut.ticks.keys() == self.source_ids, "The new cut must have every topic of the primary."
        assert self.extents.keys() <= self.source_ids, "A copy without a source cannot have reached anything."

    @cached_property
    def reached(self) -> list[tuple[SettledCut, set[bytes]]]:
        """Each cut with the topics that have reached it, the new one first."""
        return [(cut, _list_reached(cut, self.extents)) for cut in (self.cut, self.waiting) if cut is not None]


class Verdict(NamedTuple):
    """The standby has the offsets of the `written` cut, and those of the `waiting` one follow later."""

    written: SettledCut | None
    waiting: SettledCut | None
    is_complete: bool
    is_exact: bool


def find_due_cut(facts: RoundFacts) -> SettledCut | None:
    """Return the newest cut whose offsets may be written."""
    for cut, reached_ids in facts.reached:
        # A topic that was deleted since the cut has no results to wait for.
        needed_ids = cut.ticks.keys() & facts.source_ids
        if cut.offsets is not None and needed_ids <= reached_ids:
            return cut
    return None


def judge_round(facts: RoundFacts, due: SettledCut | None, own_obstacle: str) -> Verdict:
    """Conclude a round. An `own_obstacle` means that the standby was not read back with the offsets of `due`."""
    assert due is None or due.offsets is not None, "A cut without offsets is never due."
    written = None if own_obstacle else due
    is_complete = written is not None and facts.is_whole
    is_exact = is_complete and written is facts.cut and not facts.cut_obstacle and _ends_at_cut(facts)
    waiting = _choose_waiting(facts, written)

    assert written is None or waiting is None or waiting is facts.cut, "Older offsets must not follow newer ones."
    assert not is_exact or (is_complete and waiting is None), "Nothing waits in an exact standby."
    return Verdict(written, waiting, is_complete, is_exact)


def _choose_waiting(facts: RoundFacts, written: SettledCut | None) -> SettledCut | None:
    if written is facts.cut:
        return None
    # If each new cut took the place of the last, a standby that is always a little behind would never get any offsets.
    if written is None and facts.waiting is not None and facts.waiting.offsets is not None:
        return facts.waiting
    return facts.cut


def _list_reached(cut: SettledCut, extents: Mapping[bytes, Extent]) -> set[bytes]:
    reached_ids: set[bytes] = set()
    for source_id, (ends, tick) in extents.items():
        # A topic of which a partition was not available has no ends in the cut.
        if (wanted := cut.ends.get(source_id)) is None:
            continue
        has_records = len(ends) >= len(wanted) and all(map(int.__ge__, ends, wanted))
        if has_records and tick >= cut.ticks[source_id]:
            reached_ids.add(source_id)
    return reached_ids


def _ends_at_cut(facts: RoundFacts) -> bool:
    cut = facts.cut
    return all(facts.extents.get(one) == (cut.ends.get(one), cut.ticks[one]) for one in facts.source_ids)
