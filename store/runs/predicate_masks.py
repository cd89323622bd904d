"""Evaluates predicates on blocks, in C (`store/native/masks.c`) or with its numpy twin.

The tree of terms is flattened into nodes in prefix order. Each predicate becomes a comparison of one array with
constants of the same type. A predicate on strings becomes a comparison of codes, once for each dictionary.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from decimal import Decimal
from enum import IntEnum
from functools import partial
from itertools import accumulate, compress
from typing import Final, NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from .. import kernel
from ..errors import InvalidQueryError
from ..limits.nonblocking import before_long_work
from ..model.blocks import Block, BoolArray, Column, Int64Array
from ..model.byte_spans import Spans
from ..model.dictionaries import expand_strings, find_members, try_as_table
from ..model.numeric_comparisons import NUMERIC_OPERATORS, try_parse_decimal
from ..model.schema import AttributeType
from .predicates import CONTAINS, IN, IS_NULL, NOT_IN, ORDERINGS, Disjunction, Predicate, Term, is_string_lookup

INT64_MIN: Final = -(1 << 63)
INT64_MAX: Final = (1 << 63) - 1
# Comparing with up to this many codes is faster than a lookup table, because the comparisons are vectorized.
COMPARED_CODES_MAX: Final = 8
# Testing an entry of a dictionary costs about an eighth of finding and testing the string of one event.
ENTRIES_PER_EVENT: Final = 8
# The number of dictionary entries that are tested in one step. A step holds the GIL for about a millisecond.
STEP_ENTRIES: Final = 1 << 15
# The number of strings that are copied at once for a search of substrings.
COPIED_ENTRIES: Final = 1_024
DICTIONARIES_MAX: Final = 16
# The limit on the product of predicates and blocks in one call, for each of which the kernel holds three buffers.
OPERANDS_MAX: Final = 1 << 14


class NodeKind(IntEnum):
    """A node is a pair. LEAF comes with the number of its operand, and ALL and ANY with the end of their subtree."""

    LEAF = 0
    ALL = 1
    ANY = 2


class CellType(IntEnum):
    BOOL = 0
    INT32 = 1
    INT64 = 2
    DOUBLE = 3


class Opcode(IntEnum):
    """MEMBER has sorted constants. LOOKUP has a byte of 0 or 1 for each code, and a code beyond them does not match."""

    LESS = 0
    LESS_EQUAL = 1
    GREATER = 2
    GREATER_EQUAL = 3
    MEMBER = 4
    LOOKUP = 5
    NULL = 6


class Comparison(NamedTuple):
    """A test of an array's cells. Whether or not it is negated, a null passes only the opcode NULL."""

    cell_type: CellType
    opcode: Opcode
    is_negated: bool
    constants: bytes


Operand: TypeAlias = tuple[NDArray[np.generic], BoolArray | None, Comparison]
"""The values and the null mask of one column of one block, and the comparison to apply to them."""

DTYPES: Final = (np.bool_, np.int32, np.int64, np.float64)
"""The dtype of each CellType."""
_SIGNS: Final = ("<", "<=", ">", ">=")
_OPCODES: Final = {
    **{sign: Opcode(number) for number, sign in enumerate(_SIGNS)},
    IN: Opcode.MEMBER,
    NOT_IN: Opcode.MEMBER,
    IS_NULL: Opcode.NULL,
}
_EVENT_KEY_FIELDS: Final = {"_ts": "timestamps", "_partition": "partitions", "_offset": "offsets"}


class Matches(NamedTuple):
    """For each block, a mask or None if all its rows in a time range match, and the number of those that match."""

    masks: list[BoolArray | None]
    counts: list[int]


class MaskEvaluator:
    """Evaluates the conjunction of some terms. It is thread-safe."""

    __slots__ = ("_binders", "_nodes")

    def __init__(self, terms: Sequence[Term]) -> None:
        self._binders: list[Callable[[Sequence[Block]], list[Operand]]] = []
        self._nodes: list[tuple[NodeKind, int]] = []
        self._add_conjunction(terms)

    def evaluate(self, block: Block) -> BoolArray:
        mask = np.empty(len(block), np.bool_)
        self._fill([block], [block.timestamps], INT64_MIN, INT64_MAX, mask)
        return mask

    def match(self, blocks: Sequence[Block], first_ms: int, end_ms: int) -> Matches:
        """Evaluate the rows of the blocks that are in [first_ms, end_ms)."""
        first_ms, last_ms = max(first_ms, INT64_MIN), min(end_ms - 1, INT64_MAX)
        if first_ms > last_ms:
            return Matches([None] * len(blocks), [0] * len(blocks))
        masks: list[BoolArray | None] = []
        counts: list[int] = []
        step = 1 + OPERANDS_MAX // (1 + len(self._binders))
        for first in range(0, len(blocks), step):
            part = blocks[first : first + step]
            timestamps = [block.timestamps for block in part]
            sizes = list(map(len, timestamps))
            joined = np.empty(sum(sizes), np.bool_)
            tallies = self._fill(part, timestamps, first_ms, last_ms, joined)
            masks += [
                None if match_count == inside_count else joined[end - size : end]
                for size, end, (inside_count, match_count) in zip(sizes, accumulate(sizes), tallies, strict=True)
            ]
            counts += [match_count for _, match_count in tallies]
        return Matches(masks, counts)

    def _fill(
        self, blocks: Sequence[Block], timestamps: list[Int64Array], first_ms: int, last_ms: int, joined: BoolArray
    ) -> list[tuple[int, int]]:
        operands = [one for bind in self._binders for one in bind(blocks)]
        arguments = self._nodes, operands, timestamps, first_ms, last_ms, joined
        if kernel.compiled is not None and (tallies := kernel.compiled.fill_masks(*arguments)) is not None:
            return tallies
        return fill_masks_in_python(*arguments)

    def _add_conjunction(self, terms: Sequence[Term]) -> None:
        start = len(self._nodes)
        self._nodes.append((NodeKind.ALL, 0))
        # Later terms are evaluated only where rows are left, so the likely most selective ones come first.
        for term in sorted(terms, key=is_string_lookup, reverse=True):
            if isinstance(term, Disjunction):
                self._add_disjunction(term)
            else:
                self._nodes.append((NodeKind.LEAF, len(self._binders)))
                is_coded = term.kind.is_text and term.operator != IS_NULL
                self._binders.append(_StringBinder(term) if is_coded else partial(_bind, term.name, _compare(term)))
        self._nodes[start] = NodeKind.ALL, len(self._nodes)

    def _add_disjunction(self, term: Disjunction) -> None:
        start = len(self._nodes)
        self._nodes.append((NodeKind.ANY, 0))
        for alternative in term.alternatives:
            self._add_conjunction(alternative)
        self._nodes[start] = NodeKind.ANY, len(self._nodes)


def _compare(predicate: Predicate) -> Comparison:
    if predicate.kind.is_text or predicate.name == "_partition":
        cell_type = CellType.INT32
    elif predicate.kind is AttributeType.BOOLEAN:
        cell_type = CellType.BOOL
    else:
        cell_type = CellType.DOUBLE if predicate.kind is AttributeType.DOUBLE else CellType.INT64
    constants = np.array(predicate.values, DTYPES[cell_type]).tobytes()
    return Comparison(cell_type, _OPCODES[predicate.operator], predicate.operator == NOT_IN, constants)


def _bind(name: str, comparison: Comparison, blocks: Sequence[Block]) -> list[Operand]:
    if (field := _EVENT_KEY_FIELDS.get(name)) is not None:
        return [(getattr(block, field), None, comparison) for block in blocks]
    return [((column := block.columns[name]).values, column.is_null, comparison) for block in blocks]


class _Translation(NamedTuple):
    """The matching codes among a dictionary's first `known_count` entries.

    `event_count` is the number of events that have been tested without it since it was last extended. The reference to
    `dictionary` keeps its id from being reused.
    """

    dictionary: Sequence[str]
    known_count: int
    codes: Sequence[int]
    comparison: Comparison
    event_count: int = 0


class _StringBinder:
    """Translates a predicate on strings into comparisons of codes.

    Dictionaries are append-only, so a translation is kept and extended. The strings of `=` and IN are looked up if the
    dictionary has a hash table. Otherwise it must be scanned, but it may be far larger than the part that a query
    reads. Until enough events have been tested to pay for the scan, only their strings are tested.
    """

    __slots__ = ("_find", "_is_negated", "_name", "_translations", "_translations_max", "_wanted")

    def __init__(self, predicate: Predicate) -> None:
        self._name = predicate.name
        self._is_negated = predicate.operator == NOT_IN
        self._wanted = frozenset(map(str, predicate.values)) if predicate.operator in {IN, NOT_IN} else None
        self._find = partial(_find_matches, predicate) if self._wanted is None else partial(find_members, self._wanted)
        self._translations: dict[int, _Translation] = {}
        # The dictionaries of a `json` attribute are large, and blocks rarely share them.
        self._translations_max = 1 if predicate.kind is AttributeType.JSON else DICTIONARIES_MAX

    def __call__(self, blocks: Sequence[Block]) -> list[Operand]:
        columns = [block.columns[self._name] for block in blocks]
        keys = list(map(id, [column.dictionary for column in columns]))
        sharing: defaultdict[int, list[Column]] = defaultdict(list)
        for key, column in zip(keys, columns, strict=True):
            sharing[key].append(column)
        comparisons = {key: self._translate(group) for key, group in sharing.items()}
        return [(column.values, column.is_null, comparisons[key]) for key, column in zip(keys, columns, strict=True)]

    def _translate(self, columns: Sequence[Column]) -> Comparison:
        """Return the comparison for columns that share a dictionary."""
        dictionary = columns[0].dictionary or ()
        size, known = len(dictionary), self._translations.get(id(dictionary))
        if known is None:
            known = _Translation(dictionary, 0, (), self._compare_codes(()))
            if len(self._translations) >= self._translations_max:
                self._translations.clear()
        if known.known_count >= size:
            return known.comparison
        if self._wanted is not None and try_as_table(dictionary) is not None:
            return self._remember(dictionary, size, find_members(self._wanted, dictionary, 0, size))
        event_count = known.event_count + sum([len(column.values) for column in columns])
        if ENTRIES_PER_EVENT * event_count < size - known.known_count:
            self._translations[id(dictionary)] = known._replace(event_count=event_count)
            used: list[int] = np.unique(np.concatenate([column.values for column in columns])).tolist()
            return self._compare_codes(
                [used[at] for at in self._search([dictionary[code] for code in used], 0, len(used))]
            )
        return self._remember(dictionary, size, [*known.codes, *self._search(dictionary, known.known_count, size)])

    def _remember(self, dictionary: Sequence[str], size: int, codes: list[int]) -> Comparison:
        if len(codes) <= COMPARED_CODES_MAX:
            comparison = self._compare_codes(codes)
        else:
            table = np.zeros(size, np.bool_)
            table[codes] = True
            comparison = Comparison(CellType.INT32, Opcode.LOOKUP, self._is_negated, table.tobytes())
        self._translations[id(dictionary)] = _Translation(dictionary, size, codes, comparison)
        return comparison

    def _search(self, strings: Sequence[str], start: int, end: int) -> list[int]:
        if end - start > STEP_ENTRIES:
            before_long_work()
        found: list[int] = []
        for first in range(start, end, STEP_ENTRIES):
            found += self._find(strings, first, min(first + STEP_ENTRIES, end))
        return found

    def _compare_codes(self, codes: Sequence[int]) -> Comparison:
        return Comparison(CellType.INT32, Opcode.MEMBER, self._is_negated, np.array(codes, np.int32).tobytes())


def _find_matches(predicate: Predicate, strings: Sequence[str], start: int, end: int) -> list[int]:
    if predicate.operator in NUMERIC_OPERATORS:
        return _find_numbers(predicate, strings, start, end)
    if predicate.operator == CONTAINS:
        found, text = list[int](), str(predicate.values[0]).encode("utf-8", "surrogateescape")
        for first in range(start, end, COPIED_ENTRIES):
            codes = np.arange(first, min(first + COPIED_ENTRIES, end), dtype=np.int32)
            offsets, data = expand_strings(strings, codes, None)
            edges = offsets.astype(np.int64)
            found += codes[Spans(data, edges[:-1], edges[1:]).find_text(text)].tolist()
        return found
    matches = map(ORDERINGS[predicate.operator], strings[start:end], [predicate.values[0]] * (end - start))
    return list(compress(range(start, end), matches))


def _find_numbers(predicate: Predicate, strings: Sequence[str], start: int, end: int) -> list[int]:
    """Compare strings as numbers. Raises InvalidQueryError for an ordering of a string that is not a number."""
    sign = NUMERIC_OPERATORS[predicate.operator]
    constants = [Decimal(str(value)) for value in predicate.values]
    numbers = [try_parse_decimal(text) for text in strings[start:end]]
    if sign not in ORDERINGS:
        members = set(constants)
        return [code for code, number in enumerate(numbers, start) if (number in members) == (sign == IN)]
    if any(number is None for number in numbers):
        raise InvalidQueryError(
            f"The attribute {predicate.name} holds numbers in text, but some of its values are not numbers, so their"
            " order is unknown. Use SQL, with TRY_CAST for the order of numbers or CAST to VARCHAR for that of text."
        )
    return [code for code, number in enumerate(numbers, start) if ORDERINGS[sign](number, constants[0])]


def fill_masks_in_python(
    nodes: Sequence[tuple[int, int]],
    operands: Sequence[Operand],
    timestamps: Sequence[Int64Array],
    first_ms: int,
    last_ms: int,
    joined: BoolArray,
) -> list[tuple[int, int]]:
    """Write the masks of all blocks to `joined`, with False for the rows outside [first_ms, last_ms].

    `operands` is ordered by leaf and then by block. The result has two numbers for each block: its rows in the range,
    and those of them that match.
    """
    joined[:] = False
    tallies, start = list[tuple[int, int]](), 0
    for number, times in enumerate(timestamps):
        first = int(times.searchsorted(first_ms, "left"))
        rows = slice(first, max(first, int(times.searchsorted(last_ms, "right"))))
        mask = _evaluate_node(nodes, 0, operands[number :: len(timestamps)], rows)
        joined[start : start + len(times)][rows] = mask
        tallies.append((len(mask), int(np.count_nonzero(mask))))
        start += len(times)
    return tallies


def _evaluate_node(nodes: Sequence[tuple[int, int]], at: int, operands: Sequence[Operand], rows: slice) -> BoolArray:
    kind, argument = nodes[at]
    if kind == NodeKind.LEAF:
        values, is_null, comparison = operands[argument]
        return _evaluate_leaf(values[rows], None if is_null is None else is_null[rows], comparison)
    mask = np.full(rows.stop - rows.start, kind == NodeKind.ALL)
    combine = np.logical_and if kind == NodeKind.ALL else np.logical_or
    child = at + 1
    while child < argument:
        combine(mask, _evaluate_node(nodes, child, operands, rows), out=mask)
        child = child + 1 if nodes[child][0] == NodeKind.LEAF else nodes[child][1]
    return mask


def _evaluate_leaf(values: NDArray[np.generic], is_null: BoolArray | None, comparison: Comparison) -> BoolArray:
    cell_type, opcode, is_negated, constants = comparison
    if opcode == Opcode.NULL:
        return np.zeros(len(values), np.bool_) if is_null is None else is_null
    mask: BoolArray
    if opcode == Opcode.LOOKUP:
        mask = np.frombuffer(constants + b"\0", np.bool_).take(values.astype(np.uint32), mode="clip")
    elif opcode == Opcode.MEMBER:
        mask = np.isin(values, np.frombuffer(constants, DTYPES[cell_type]))
    else:
        mask = ORDERINGS[_SIGNS[opcode]](values, np.frombuffer(constants, DTYPES[cell_type])[0])
    mask = ~mask if is_negated else mask
    return mask if is_null is None else mask & ~is_null
