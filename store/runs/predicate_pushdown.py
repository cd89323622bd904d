"""Predicate pushdown: query conditions, validated against the schema and then used to filter blocks and prune runs.

A null matches only `= null`, and a non-null value matches `!= null`. Any other comparison with a null is false, as in
SQL's WHERE. Strings compare by code point. A number given as a string is parsed as the attribute's type, for APIs whose
parameters are all strings. A number that is compared with a timestamp is in the unit of that column.
"""

import math
import operator
from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Final

import numpy as np
from numpy.typing import NDArray

from ..errors import InvalidQueryError
from ..model.blocks import Block, BoolArray, Column
from ..model.events import TimeRange
from ..model.fields import TimeUnit
from ..model.queries import AnyOf, Condition, Filter
from ..model.schema import JSON_ADVICE, AttributeType, Schema
from ..model.sources import Source, get_lateness
from ..model.summaries import AttributeSummary, Summary, Value
from ..model.timestamps import parse_timestamp
from .text_search import TextSearch

OPERATORS: Final[Mapping[str, Callable[[object, object], object]]] = {
    "=": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,  # pyright: ignore[reportAssignmentType] - one table serves scalars and arrays of every type
    "<=": operator.le,  # pyright: ignore[reportAssignmentType] - as above
    ">": operator.gt,  # pyright: ignore[reportAssignmentType] - as above
    ">=": operator.ge,  # pyright: ignore[reportAssignmentType] - as above
}
# The operators with their operands swapped.
SWAPPED_OPERATORS: Final = {sign: OPERATORS[sign.translate(str.maketrans("<>", "><"))] for sign in OPERATORS}
KEY: Final = "_key"
TEXT: Final = "_text"
"""A pseudo-column: `_text ~ 'abc'` matches the records that contain the text anywhere."""
LATE: Final = "_late"
"""A pseudo-column that no source stores. A run is late or not as a whole, and for other events the ticks decide."""
EVENT_KEY_COLUMNS: Final = ("_ts", "_partition", "_offset")
NO_SCHEMA: Final = "the topic has no schema; add one with `timesplit topics alter TOPIC --attribute NAME=TYPE`"


class _CodeCache:
    """Caches the codes of one string in an append-only dictionary that many blocks share.

    New dictionary entries are searched only once enough events have been tested to pay for it. Checking an entry costs
    about a quarter of checking an event.
    """

    __slots__ = ("_codes", "_dictionary", "_known_count", "_tested_count")

    def __init__(self) -> None:
        self._dictionary: Sequence[str] = ()
        self._known_count = self._tested_count = 0
        self._codes: list[int] = []

    def find_codes(self, dictionary: Sequence[str], value: Value, event_count: int) -> list[int] | None:
        if dictionary is not self._dictionary:
            self._dictionary, self._known_count, self._tested_count, self._codes = dictionary, 0, 0, []
        self._tested_count += event_count
        word_count = len(dictionary)
        if 4 * self._tested_count < word_count - self._known_count:
            return None
        added = enumerate(islice(dictionary, self._known_count, word_count), self._known_count)
        self._codes += [code for code, word in added if word == value]
        self._known_count, self._tested_count = word_count, 0
        return self._codes


@dataclass(frozen=True, slots=True)
class _Predicate:
    """One condition, with its value converted to the type of its column."""

    name: str
    operator: str
    value: Value | None
    found: _CodeCache = field(default_factory=_CodeCache, compare=False)


@dataclass(frozen=True, slots=True)
class _Disjunction:
    alternatives: Sequence[Sequence["_Predicate | _Disjunction"]]


_Term = _Predicate | _Disjunction


def _compile_term(one: Filter, schema: Schema | None) -> _Term:
    if isinstance(one, AnyOf):
        return _Disjunction([[_compile_term(part, schema) for part in parts] for parts in one.alternatives])
    if isinstance(one.value, tuple):
        sign = "=" if one.operator == "in" else "!="
        tests = [_compile(Condition(one.attribute, sign, value), schema) for value in one.value]
        return _Disjunction([[test] for test in tests] if sign == "=" else [tests])
    return _compile(one, schema)


def _names(terms: Sequence[_Term]) -> list[str]:
    found: list[str] = []
    for term in terms:
        found += [term.name] if isinstance(term, _Predicate) else [n for one in term.alternatives for n in _names(one)]
    return found


def _evaluate(terms: Sequence[_Term], block: Block) -> BoolArray:
    mask = np.ones(len(block), np.bool_)
    for term in terms:
        if isinstance(term, _Predicate):
            mask &= _mask(term, _column(block, term.name))
        else:
            mask &= np.logical_or.reduce([_evaluate(one, block) for one in term.alternatives])
    return mask


def _all_may_match(terms: Sequence[_Term], summary: Summary) -> bool:
    return all(
        _may_match(term, summary)
        if isinstance(term, _Predicate)
        else any(_all_may_match(one, summary) for one in term.alternatives)
        for term in terms
    )


class Conditions:
    """The compiled filter of a query. An event must meet every condition."""

    __slots__ = ("_lateness", "_tests", "names", "search", "texts")

    def __init__(self, conditions: Sequence[Filter], schema: Schema | None) -> None:
        """Validate and compile conditions. Raises InvalidQueryError.

        A `_text` condition becomes `search`, which is evaluated last because it needs the full records.
        """
        searches = [one for one in conditions if isinstance(one, Condition) and one.attribute == TEXT]
        self.search = TextSearch(str(searches[0].value)) if searches else None
        tests = [_compile_term(one, schema) for one in conditions if one not in searches]
        self._tests = [test for test in tests if LATE not in _names([test])]
        self._lateness = [test for test in tests if LATE in _names([test])]
        self.names = [name for name in dict.fromkeys(_names(tests)) if name not in {*EVENT_KEY_COLUMNS, LATE}]
        self.texts = [name for name in self.names if name != KEY and column_type(name, schema).is_text]

    def __bool__(self) -> bool:
        return bool(self._tests or self._lateness) or self.search is not None

    @property
    def uses_lateness(self) -> bool:
        return bool(self._lateness)

    @property
    def equalities(self) -> list[tuple[str, Value]]:
        """The equality conditions on attributes or `_key`, as (column, value) pairs."""
        return [
            (test.name, test.value)
            for test in self._tests
            if isinstance(test, _Predicate)
            and test.operator == "="
            and test.value is not None
            and test.name not in EVENT_KEY_COLUMNS
        ]

    def without(self, names: Container[str]) -> "Conditions":
        """Return a copy without the conditions on these attributes."""
        left = Conditions((), None)
        left.search = self.search
        left._lateness = self._lateness
        left._tests = [test for test in self._tests if not any(name in names for name in _names([test]))]
        left.names = [name for name in self.names if name not in names]
        left.texts = [name for name in self.texts if name not in names]
        return left

    def evaluate(self, block: Block) -> BoolArray:
        return _evaluate(self._tests, block)

    def masks(self, blocks: Sequence[Block], span: TimeRange) -> list[BoolArray | None]:
        """Return a mask for each block, or None if all its rows in `span` match. Other rows are unspecified."""
        return [self.evaluate(block) if self._tests else None for block in blocks]

    def evaluate_late(self, block: Block, is_late: BoolArray) -> BoolArray:
        """Evaluate the conditions that involve `_late`, which `evaluate` and `masks` skip."""
        columns = {**block.columns, LATE: Column(is_late)}
        return _evaluate(self._lateness, Block(block.timestamps, block.partitions, block.offsets, columns))

    def excludes(self, source: Source) -> bool:
        """Return whether the `_late` conditions exclude a source whose events are all late or all on time."""
        is_late = get_lateness(source) if self._lateness else None
        if is_late is None:
            return False
        return not _all_may_match(self._lateness, Summary(1, {LATE: AttributeSummary(1, min=is_late, max=is_late)}))

    def may_match(self, summary: Summary) -> bool:
        """Return False if a summary's counts and bounds prove that none of its events can match."""
        return _all_may_match(self._tests, summary)


def column_type(name: str, schema: Schema | None) -> AttributeType:
    """Return the type of an attribute or built-in column. Raises InvalidQueryError if it is unknown."""
    if name in EVENT_KEY_COLUMNS:
        return AttributeType.LONG
    if name == KEY:
        return AttributeType.STRING
    if schema is None or name not in schema.attributes:
        if f"_{name}" in {*EVENT_KEY_COLUMNS, KEY}:
            raise InvalidQueryError(f"Unknown attribute {name!r}. The built-in column is called _{name}.")
        known = NO_SCHEMA if schema is None else schema.column_hint(name, schema.attributes)
        raise InvalidQueryError(f"Unknown attribute {name!r}: {known}")
    return schema.attributes[name]


def validate_group_by(by: Sequence[str], schema: Schema | None) -> None:
    """Raise InvalidQueryError unless all of these columns can be used for grouping."""
    for name in by:
        if column_type(name, schema) is AttributeType.JSON:
            raise InvalidQueryError(f"Cannot group by {name}, which is a json attribute. {JSON_ADVICE}")
        if column_type(name, schema) is AttributeType.DOUBLE or name in {"_ts", "_offset"}:
            raise InvalidQueryError(
                f"Cannot group by {name}. Group by a string, boolean, long or timestamp attribute, or by _key or"
                " _partition."
            )


def _compile(condition: Condition, schema: Schema | None) -> _Predicate:
    name, value = condition.attribute, condition.value
    if condition.operator not in OPERATORS:
        raise InvalidQueryError(f"Unknown operator {condition.operator!r}. Use one of: {' '.join(OPERATORS)}")
    kind = AttributeType.BOOLEAN if name == LATE else column_type(name, schema)
    is_equality = condition.operator in {"=", "!="}
    if value is None:
        if not is_equality:
            raise InvalidQueryError(
                f"The condition {name} {condition.operator} null is never true. Compare with null by = or !=."
            )
        return _Predicate(name, condition.operator, None)
    match kind:
        case AttributeType.STRING | AttributeType.JSON:
            if isinstance(value, bool | float):
                raise InvalidQueryError(f"Cannot compare {name}, which is a string, with {value!r}.")
            return _Predicate(name, condition.operator, str(value))
        case AttributeType.BOOLEAN:
            named = {"true": True, "false": False}.get(value.lower()) if isinstance(value, str) else value
            if not isinstance(named, bool) or not is_equality:
                raise InvalidQueryError(
                    f"{name} is a boolean, so it can only be compared with true or false, by = or !=."
                )
            return _Predicate(name, condition.operator, named)
        case AttributeType.DOUBLE:
            return _Predicate(name, condition.operator, float(_number(name, value)))
        case AttributeType.LONG | AttributeType.TIMESTAMP | AttributeType.TIMESTAMP_US | AttributeType.TIMESTAMP_NS:
            unit = TimeUnit.ms if name == "_ts" else kind.time_unit
            if unit is not None and isinstance(value, str):
                value = value if (parsed := parse_timestamp(value, unit.per_second)) is None else parsed
            return _integer_test(name, condition.operator, _number(name, value))


def _number(name: str, value: Value) -> int | float:
    if isinstance(value, bool):
        raise InvalidQueryError(f"Cannot compare {name}, which is a number, with {value!r}.")
    if isinstance(value, int | float):
        return value
    for read in (int, float):
        try:
            return read(value)
        except ValueError:
            pass
    raise InvalidQueryError(f"Cannot compare {name}, which is a number, with {value!r}.")


def _integer_test(name: str, sign: str, value: int | float) -> _Predicate:
    """Build an integer comparison, rounding a float bound, because floats would round int64 values above 2^53."""
    if isinstance(value, int) or not math.isfinite(value):
        return _Predicate(name, sign, value)
    if value.is_integer():
        return _Predicate(name, sign, math.floor(value))
    if sign in {"<", "<="}:
        return _Predicate(name, "<=", math.floor(value))
    if sign in {">", ">="}:
        return _Predicate(name, ">=", math.ceil(value))
    return _Predicate(name, sign, value)


def _column(block: Block, name: str) -> Column:
    match name:
        case "_ts":
            return Column(block.timestamps)
        case "_partition":
            return Column(block.partitions)
        case "_offset":
            return Column(block.offsets)
        case _:
            return block.columns[name]


def _mask(test: _Predicate, column: Column) -> BoolArray:
    is_null = column.is_null
    if test.value is None:
        nulls = np.zeros(len(column), np.bool_) if is_null is None else is_null
        return nulls if test.operator == "=" else ~nulls
    if column.dictionary is None:
        mask = np.asarray(OPERATORS[test.operator](column.values, test.value), np.bool_)
    elif (
        test.operator in {"=", "!="}
        and (codes := test.found.find_codes(column.dictionary, test.value, len(column))) is not None
    ):
        mask = np.isin(column.values, codes) if len(codes) > 1 else column.values == (codes[0] if codes else -1)
        mask = mask if test.operator == "=" else ~mask
    else:
        mask = _string_mask(
            column.values, column.dictionary, is_null, partial(SWAPPED_OPERATORS[test.operator], test.value)
        )
    return mask if is_null is None else mask & ~is_null


def _string_mask(
    codes: NDArray[np.generic], dictionary: Sequence[str], is_null: BoolArray | None, predicate: Callable[[str], object]
) -> BoolArray:
    # The dictionary may be much larger than the block, and a null's code may not exist in it.
    present = codes if is_null is None else codes[~is_null]
    if len(dictionary) <= len(codes):
        matches, inverse = np.fromiter(map(predicate, dictionary), np.bool_, len(dictionary)), present.astype(np.intp)
    else:
        used, inverse = np.unique(present, return_inverse=True)
        used_codes: list[int] = used.tolist()
        matches = np.fromiter((predicate(dictionary[code]) for code in used_codes), np.bool_, len(used_codes))
    if is_null is None:
        return matches[inverse]
    mask = np.zeros(len(codes), np.bool_)
    mask[~is_null] = matches[inverse]
    return mask


def _may_match(test: _Predicate, summary: Summary) -> bool:
    known = summary.attributes.get(test.name)
    if known is None:
        return True
    if test.value is None:
        return known.count < summary.count if test.operator == "=" else known.count > 0
    if known.count == 0:
        return False
    if known.min is None or known.max is None:
        return True
    match test.operator:
        case "=":
            return _compare("<=", known.min, test.value) and _compare("<=", test.value, known.max)
        case "!=":
            return not (known.min == known.max == test.value)
        case "<" | "<=":
            return _compare(test.operator, known.min, test.value)
        case _:
            return _compare(test.operator, known.max, test.value)


def _compare(sign: str, left: Value, right: Value) -> bool:
    return bool(OPERATORS[sign](left, right))
