"""Pruning of live leaves by their minimums and maximums, and of entire sources by their string dictionaries.

The row groups of runs are pruned by `store.runs.row_group_pruning`. Anything is kept whenever information is missing.
"""

from collections.abc import Callable, Sequence
from typing import Final

import numpy as np

from ..index.leaves import LeavesView
from ..model.blocks import BoolArray
from ..model.dictionaries import find_members, try_as_table
from ..runs.predicates import IN, IS_NULL, NOT_IN, ORDERINGS, Predicate, Term

# A longer dictionary without a hash table is not searched, because that could cost more than the scan that it saves.
SEARCHED_STRINGS_MAX: Final = 16_384
# With fewer leaves than this, filtering them costs less than pruning.
PRUNED_LEAVES_MIN: Final = 4


def may_match_strings(terms: Sequence[Term], list_strings: Callable[[str], Sequence[str] | None]) -> bool:
    """Return False if the terms require a string that a source lacks. `list_strings` lists a column's strings."""
    for term in terms:
        if not isinstance(term, Predicate):
            if not any(may_match_strings(one, list_strings) for one in term.alternatives):
                return False
        elif term.operator == IN and term.kind.is_text:
            strings = list_strings(term.name)
            if strings is not None and not _may_contain(strings, frozenset(map(str, term.values))):
                return False
    return True


def _may_contain(strings: Sequence[str], wanted: frozenset[str]) -> bool:
    if (table := try_as_table(strings)) is not None:
        return any(table.find(one) is not None for one in wanted)
    return len(strings) > SEARCHED_STRINGS_MAX or bool(find_members(wanted, strings, 0, len(strings)))


def prune_leaves(terms: Sequence[Term], leaves: LeavesView, first: int, end: int) -> BoolArray | None:
    """Return a mask of the leaves [first, end) that may have a matching event, or None if all of them may."""
    if end - first < PRUNED_LEAVES_MIN:
        return None
    is_kept = _match_all(terms, leaves, slice(first, end))
    return None if is_kept is None or is_kept.all() else is_kept


def _match_all(terms: Sequence[Term], leaves: LeavesView, at: slice) -> BoolArray | None:
    is_kept: BoolArray | None = None
    for term in terms:
        found = _match(term, leaves, at) if isinstance(term, Predicate) else _match_any(term.alternatives, leaves, at)
        if found is not None:
            is_kept = found if is_kept is None else is_kept & found
    return is_kept


def _match_any(alternatives: Sequence[Sequence[Term]], leaves: LeavesView, at: slice) -> BoolArray | None:
    is_kept = np.zeros(at.stop - at.start, np.bool_)
    for terms in alternatives:
        if (found := _match_all(terms, leaves, at)) is None:
            return None
        is_kept |= found
    return is_kept


def _match(predicate: Predicate, leaves: LeavesView, at: slice) -> BoolArray | None:
    if predicate.name not in leaves.leaves:
        return None
    rows, sign = leaves.leaves[predicate.name][at], predicate.operator
    if sign == IS_NULL:
        return rows["count"] < leaves.bounds["count"][at]
    least, greatest = rows["least"], rows["greatest"]
    if sign in ORDERINGS:
        return (rows["count"] > 0) & ORDERINGS[sign](least if sign[0] == "<" else greatest, predicate.values[0])
    values = np.array(predicate.values, least.dtype)
    has_listed = values.searchsorted(least, "left") < values.searchsorted(greatest, "right")
    return (rows["count"] > 0) & (~has_listed | (least < greatest) if sign == NOT_IN else has_listed)
