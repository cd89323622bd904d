"""Predicate pushdown: query conditions, validated against the schema and then used to filter blocks and prune runs.

A null matches only `= null`, and a non-null value matches `!= null`. Any other comparison with a null is false, as in
SQL's WHERE. Strings compare by code point, except in `store.model.numeric_comparisons`. A number given as a string is
parsed as the attribute's type, for APIs whose parameters are all strings. A number that is compared with a timestamp is
in the unit of that column.
"""

import math
from collections.abc import Container, Sequence
from hashlib import blake2b
from typing import Final, NamedTuple

from ..errors import InvalidQueryError
from ..limits.lazy import lazy_property
from ..model.blocks import Block, BoolArray, Column
from ..model.events import TimeRange
from ..model.fields import TimeUnit
from ..model.filter_times import parse_filter_time
from ..model.numeric_comparisons import NUMERIC_OPERATORS, try_parse_decimal
from ..model.queries import FILTER_DEPTH_MAX, AnyOf, Condition, Filter
from ..model.schema import JSON_ADVICE, AttributeType, Schema
from ..model.sources import Source, get_lateness
from ..model.summaries import AttributeSummary, Summary, Value
from .predicate_masks import MaskEvaluator, Matches
from .predicates import (
    CONTAINS,
    IN,
    IS_NULL,
    NOT_IN,
    ORDERINGS,
    SUBSTRING_LENGTH_MAX,
    Predicate,
    Term,
    drop_predicates,
    iter_predicates,
    join_alternatives,
    may_match,
)
from .text_search import TextSearch

OPERATORS: Final = ("=", "!=", *ORDERINGS)
"""The operators that compare with one value."""
KEY: Final = "_key"
TEXT: Final = "_text"
"""A pseudo-column: `_text ~ 'abc'` matches the records that contain the text anywhere."""
LATE: Final = "_late"
"""A pseudo-column that no source stores. A run is late or not as a whole, and for other events the ticks decide."""
EVENT_KEY_COLUMNS: Final = ("_ts", "_partition", "_offset")
NO_SCHEMA: Final = "the topic has no schema; add one with `timesplit topics alter TOPIC --attribute NAME=TYPE`"


class RowFilter(NamedTuple):
    """The part of a query's conditions whose matches are cached (`store.runs.filter_matches`).

    Filters with the same `signature` select the same rows of a run. It is a digest, so it reveals no constant.
    """

    signature: bytes
    names: Sequence[str]
    evaluator: MaskEvaluator


class Conditions:
    """The compiled filter of a query. It is thread-safe.

    - `terms`: the conditions that `evaluate` and `masks` apply, and that prune
    - `names`: the columns that the conditions need besides timestamps, partitions and offsets
    - `search`: the `_text` condition, which the caller applies last because it needs the full records

    A top-level term that involves `_late` is not in `terms`. The caller applies those with `evaluate_late`.
    """

    def __init__(self, conditions: Sequence[Filter], schema: Schema | None) -> None:
        """Validate and compile conditions. Raises InvalidQueryError."""
        self.search: TextSearch | None = None
        terms: list[Term] = []
        for one in conditions:
            if not isinstance(one, Condition) or one.attribute != TEXT or isinstance(one.value, tuple):
                terms += _compile_filter(one, schema, 0)
            elif one.operator not in {"~", "="}:
                raise InvalidQueryError(f"{TEXT} cannot be compared by {one.operator}. Search for a text with `find`.")
            elif one.value is None or self.search is not None:
                raise InvalidQueryError(f"{TEXT} cannot be null or be searched twice. Search for one text with `find`.")
            else:
                self.search = TextSearch(str(one.value))
        self._set_terms(terms)

    def _set_terms(self, terms: Sequence[Term]) -> None:
        self.terms: list[Term] = []
        self._late_terms: list[Term] = []
        names: list[str] = []
        for term in terms:
            used = [one.name for one in iter_predicates([term])]
            (self._late_terms if LATE in used else self.terms).append(term)
            names += used
        self.names = [name for name in dict.fromkeys(names) if name != LATE and name not in EVENT_KEY_COLUMNS]
        self._evaluator = MaskEvaluator(self.terms)
        self._late_evaluator = MaskEvaluator(self._late_terms)

    def __bool__(self) -> bool:
        return bool(self.terms or self._late_terms) or self.search is not None

    @property
    def uses_lateness(self) -> bool:
        return bool(self._late_terms)

    @lazy_property
    def equalities(self) -> Sequence[tuple[str, Value]]:
        """The values that every matching event has in attributes or `_key`, as (column, value) pairs."""
        return [
            (term.name, term.values[0])
            for term in self.terms
            if isinstance(term, Predicate)
            and term.operator == IN
            and len(term.values) == 1
            and term.name not in EVENT_KEY_COLUMNS
        ]

    @lazy_property
    def row_filter(self) -> RowFilter | None:
        """The terms without the bounds that move between a dashboard's refreshes, or None if no term is left."""
        moving = {*EVENT_KEY_COLUMNS}
        for predicate in iter_predicates(self.terms):
            if predicate.kind.time_unit is not None and predicate.operator in ORDERINGS:
                moving.add(predicate.name)
        names = [*dict.fromkeys(predicate.name for predicate in iter_predicates(self.terms))]
        terms, evaluator = self.terms, self._evaluator
        if not moving.isdisjoint(names):
            terms = drop_predicates(terms, moving)
            names = [*dict.fromkeys(predicate.name for predicate in iter_predicates(terms))]
            evaluator = MaskEvaluator(terms)
        if not names:
            return None
        # The text has each predicate's column, type and operator, and all constants with their types and every digit.
        return RowFilter(blake2b(ascii(terms).encode(), digest_size=16).digest(), names, evaluator)

    def without(self, names: Container[str]) -> "Conditions":
        """Return weaker conditions in which every comparison of these attributes is taken as true."""
        if not any(name in names for name in self.names):
            return self
        left = Conditions((), None)
        left.search = self.search
        left._set_terms(drop_predicates([*self.terms, *self._late_terms], names))
        return left

    def evaluate(self, block: Block) -> BoolArray:
        return self._evaluator.evaluate(block)

    def masks(self, blocks: Sequence[Block], span: TimeRange) -> list[BoolArray | None]:
        """Return a mask for each block, or None if all its rows in `span` match. Other rows are unspecified."""
        return self.match(blocks, span).masks if self.terms else [None] * len(blocks)

    def match(self, blocks: Sequence[Block], span: TimeRange) -> Matches:
        """Return the result of `masks`, and the number of each block's matching rows in `span`."""
        return self._evaluator.match(blocks, span.first_ms, span.end_ms)

    def evaluate_late(self, block: Block, is_late: BoolArray) -> BoolArray:
        """Evaluate the terms that involve `_late`, given the mask of a block's late events."""
        columns = {**block.columns, LATE: Column(is_late)}
        return self._late_evaluator.evaluate(Block(block.timestamps, block.partitions, block.offsets, columns))

    def excludes(self, source: Source) -> bool:
        """Return whether the `_late` conditions exclude a source whose events are all late or all on time."""
        is_late = get_lateness(source) if self._late_terms else None
        if is_late is None:
            return False
        return not may_match(self._late_terms, Summary(1, {LATE: AttributeSummary(1, min=is_late, max=is_late)}))

    def may_match(self, summary: Summary) -> bool:
        """Return False if a summary's counts and bounds prove that none of its events can match."""
        return may_match(self.terms, summary)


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
        if name in {"_ts", "_offset"}:
            raise InvalidQueryError(f"Cannot group by {name}. Group by an attribute, or by _key or _partition.")


def _compile_filter(one: Filter, schema: Schema | None, depth: int) -> Sequence[Term]:
    """Return terms whose conjunction equals the filter."""
    if not isinstance(one, AnyOf):
        return _compile_condition(one, schema)
    if depth == FILTER_DEPTH_MAX:
        raise InvalidQueryError(f"The conditions are nested more than {FILTER_DEPTH_MAX} levels deep. Simplify them.")
    return join_alternatives(
        [[term for part in parts for term in _compile_filter(part, schema, depth + 1)] for parts in one.alternatives]
    )


def _compile_condition(condition: Condition, schema: Schema | None) -> Sequence[Term]:
    name, sign, given = condition.attribute, condition.operator, condition.value
    if name == TEXT:
        raise InvalidQueryError(f"{TEXT} cannot be used with `or` or `in`. Search for one text with `find`.")
    if sign in NUMERIC_OPERATORS:
        return _compile_numeric(condition, schema)
    is_substring = sign == CONTAINS and isinstance(given, str) and 0 < len(given) <= SUBSTRING_LENGTH_MAX
    if is_substring and (kind := column_type(name, schema)).is_text:
        return [Predicate(name, kind, CONTAINS, [str(given)])]
    if sign not in {*OPERATORS, IN, NOT_IN}:
        raise InvalidQueryError(f"Unknown operator {sign!r}. Use one of: {', '.join((*OPERATORS, IN, NOT_IN))}")
    if isinstance(given, tuple) == (sign in OPERATORS) or given == ():
        expected = "one value" if sign in OPERATORS else "a list of one or more values"
        raise InvalidQueryError(f"The condition {name} {sign} needs {expected}, but has {given!r}.")
    kind = AttributeType.BOOLEAN if name == LATE else column_type(name, schema)
    constants = given if isinstance(given, tuple) else (given,)
    values = [_convert(name, kind, sign, one) for one in constants if one is not None]
    if sign in ORDERINGS:
        if not values:
            raise InvalidQueryError(f"The condition {name} {sign} null is never true. Compare with null by = or !=.")
        return [_compile_ordering(name, kind, sign, values[0])]
    members = sorted({member for one in values if (member := _to_cell(name, kind, one)) is not None})
    if sign in {"!=", NOT_IN}:
        return [Predicate(name, kind, NOT_IN, members)]
    alternatives = [[Predicate(name, kind, IN, members)]] if values else []
    if len(values) < len(constants):
        alternatives.append([Predicate(name, kind, IS_NULL)])
    return alternatives[0] if len(alternatives) == 1 else join_alternatives(alternatives)


def _compile_numeric(condition: Condition, schema: Schema | None) -> Sequence[Term]:
    name, given = condition.attribute, condition.value
    kind = column_type(name, schema)
    if not kind.is_text:  # Another topic of the same query may have the attribute as a number.
        return _compile_condition(Condition(name, NUMERIC_OPERATORS[condition.operator], given), schema)
    texts = [str(constant) for constant in (given if isinstance(given, tuple) else (given,))]
    for text in texts:
        if try_parse_decimal(text) is None:
            raise InvalidQueryError(
                f"Cannot compare {name}, which holds numbers in text, with {text!r}. For the order of text, use SQL"
                " with a cast to VARCHAR."
            )
    return [Predicate(name, kind, condition.operator, texts)]


def _convert(name: str, kind: AttributeType, sign: str, value: Value) -> Value:
    """Convert a constant for a column of this type. For an integer column, the result may still be a float."""
    match kind:
        case AttributeType.STRING | AttributeType.JSON:
            if isinstance(value, bool | float):
                raise InvalidQueryError(f"Cannot compare {name}, which is a string, with {value!r}.")
            return str(value)
        case AttributeType.BOOLEAN:
            named = {"true": True, "false": False}.get(value.lower()) if isinstance(value, str) else value
            if not isinstance(named, bool) or sign in ORDERINGS:
                raise InvalidQueryError(
                    f"{name} is a boolean, so it can only be compared with true or false, by = or !=."
                )
            return named
        case AttributeType.DOUBLE:
            number = _number(name, value)
            try:
                return float(number)
            except OverflowError:
                return math.inf if number > 0 else -math.inf
        case AttributeType.LONG | AttributeType.TIMESTAMP | AttributeType.TIMESTAMP_US | AttributeType.TIMESTAMP_NS:
            unit = TimeUnit.ms if name == "_ts" else kind.time_unit
            if unit is not None and isinstance(value, str):
                return parse_filter_time(name, value, unit)
            return _number(name, value)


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


def _to_cell(name: str, kind: AttributeType, value: Value) -> Value | None:
    """Return the value of the column's type that equals a converted constant, or None if there is none."""
    if isinstance(value, str | bool):
        return value
    if kind is AttributeType.DOUBLE:
        return None if math.isnan(value) else value
    bound = 1 << (31 if name == "_partition" else 63)
    return int(value) if -bound <= value < bound and value == int(value) else None


def _compile_ordering(name: str, kind: AttributeType, sign: str, value: Value) -> Predicate:
    if isinstance(value, float) and kind is not AttributeType.DOUBLE and math.isfinite(value):
        # The bound is rounded, because comparing as floats would round int64 values above 2^53.
        value = math.ceil(value) if sign in {"<", ">="} else math.floor(value)
    if (cell := _to_cell(name, kind, value)) is not None:
        return Predicate(name, kind, sign, [cell])
    # The bound is NaN or beyond the column's range, so all values compare with it as 0 does.
    return Predicate(name, kind, NOT_IN if ORDERINGS[sign](0, value) else IN)
