"""Type inference for the rows of a stream, from the types of the source topics and a rule for each operator.

A type is the text that declares it in a schema, such as "double". A column whose type is not certain is left out,
because a wrong type would make its values null in queries. For the same reason, a numeric aggregate is a double even
if its input is declared as a long: a sum can exceed 64 bits. `time_units` extends the types of numbers.

In an app that is not strict, a nested or computed attribute can be read by name, but is not a member of rows that pass
the event through. Its type is then followed by `@`, and by the path at which such rows have the value, if they do.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from store.model.declarations import Declaration
from store.model.field_paths import FieldPath, RecordPart
from store.model.fields import AttributeType, TimeUnit
from store.model.schema import Schema

from ..model.aggregates import Aggregate, Kind
from ..model.expressions import Expression
from ..model.reading_words import CONVERTED, LENIENT, LOGICAL
from ..model.time_units import SECONDS, get_unit, is_number, make_double_type, strip_unit
from ..operators.join_rows import JoinKeys
from .pins import Pin

ColumnTypes = Mapping[str, str]

ANY_SCALAR: Final = f"string{LENIENT}"
"""The type of a grouping attribute that the source does not declare. It reads numbers and booleans as text."""
_FILLED: Final = "@"
_NUMBERS: Final = frozenset(("long", "double"))


class InputTypes(NamedTuple):
    """The types that a rule starts from: those of each input stream, and those of each merged topic."""

    streams: Sequence[ColumnTypes]
    topics: Mapping[str, ColumnTypes]


TypeRule = Callable[[InputTypes], Mapping[str, str | None]]
"""Computes the types of an operator's output. None stands for an unknown type."""


def get_source_types(schema: Schema | None, *, is_strict: bool) -> ColumnTypes:
    """Return the types of the attributes that an app reads from a topic with this schema."""
    if schema is None:
        return {}
    if is_strict:
        return {name: "string" if kind.is_text else kind.value for name, kind in schema.attributes.items()}
    types: dict[str, str] = {}
    for column in schema.attributes:
        field, key = schema.field(column), schema.key_of(column)
        if field.kind is AttributeType.TIMESTAMP and field.unit is TimeUnit.s:
            continue  # A member of a JSON value keeps its seconds, but any other value is converted to milliseconds.
        kind = Declaration.of(field, None).text
        if column in schema.computed or field.path.part is not RecordPart.VALUE:
            types[column] = kind + _FILLED
        elif field.path == FieldPath((key,)):
            types |= {column: kind + _FILLED, key: kind}
        else:
            types[column] = kind + _FILLED + field.path.text
    return types


def get_operand_types(schema: Schema | None, pin: Pin | None) -> ColumnTypes:
    """Return the types by which operators convert values. Unless the app is strict, they show how to parse members."""
    types = dict(get_source_types(schema, is_strict=True))
    pin = pin or Pin()
    if pin.is_strict or schema is None:
        return types
    for name in schema.attributes:
        if name in schema.computed or (field := schema.field(name)).path != FieldPath((name,)):
            continue
        is_time = field.kind is AttributeType.TIMESTAMP
        if is_time and field.unit is TimeUnit.s:
            types[name] = SECONDS
        if pin.converts_values and field.kind is not AttributeType.JSON:
            types[name] += CONVERTED
        elif name in schema.with_lenient_word and not is_time:
            types[name] += LENIENT
        if field.is_logical and is_number(types[name]):
            types[name] += LOGICAL
    return types


def to_declarations(types: ColumnTypes) -> dict[str, str]:
    """Return the declarations that read the columns from published rows."""
    declared: dict[str, str] = {}
    for name, text in types.items():
        kind, is_filled, path = text.partition(_FILLED)
        kind = strip_unit(kind).removesuffix(LENIENT)
        if not is_filled or path:
            declared[name] = replace(Declaration.parse(name, kind), path=FieldPath.parse(path)).text if path else kind
    return declared


def combine_types(alternatives: Iterable[ColumnTypes]) -> ColumnTypes:
    """Return the types for rows that have any of these types. A column with conflicting types is left out."""
    found: dict[str, set[str]] = {}
    for types in alternatives:
        for name, kind in types.items():
            found.setdefault(name, set()).add(kind)
    combined = {name: min(kinds) for name, kinds in found.items() if len(kinds) == 1}
    for name, kinds in found.items():
        if len(kinds) > 1:
            combined |= _combine_different(name, kinds)
    return {name: combined[name] for name in found if name in combined}


def _combine_different(name: str, kinds: Collection[str]) -> dict[str, str]:
    """Return a column's type if its different types are numbers, or differ only in that some must be converted."""
    reading = next((word for word in (CONVERTED, LENIENT) if any(kind.endswith(word) for kind in kinds)), "")
    plain = {kind.removesuffix(reading) for kind in kinds}
    if reading == CONVERTED and len(plain) == 1:
        return {name: plain.pop() + reading}
    return {name: f"double{reading}"} if _NUMBERS.issuperset(map(strip_unit, plain)) else {}


def keep_types(added: Mapping[str, str] | None = None) -> TypeRule:
    return lambda inputs: {**inputs.streams[0], **(added or {})}


def make_only_rule(topics: Sequence[str]) -> TypeRule:
    return lambda inputs: combine_types(inputs.topics.get(topic, {}) for topic in topics)


def make_select_rule(names: Sequence[str]) -> TypeRule:
    def infer(inputs: InputTypes) -> Mapping[str, str | None]:
        types = _read_by_name(inputs.streams[0])
        return {name: types.get(name) for name in names}

    return infer


def make_assign_rule(values: Mapping[str, object]) -> TypeRule:
    def infer(inputs: InputTypes) -> Mapping[str, str | None]:
        types = _read_by_name(inputs.streams[0])
        added = {name: one.infer_type(types) if isinstance(one, Expression) else None for name, one in values.items()}
        return {**inputs.streams[0], **added}

    return infer


def make_running_rule(values: Mapping[str, Aggregate]) -> TypeRule:
    def infer(inputs: InputTypes) -> Mapping[str, str | None]:
        types = _read_by_name(inputs.streams[0])
        added = {name: _infer_aggregate_type(one, types) for name, one in values.items()}
        return {**inputs.streams[0], **added}

    return infer


def make_group_rule(own: ColumnTypes, by: Sequence[str], aggregates: Sequence[Aggregate] = ()) -> TypeRule:
    """Create the rule for the rows of windows and matches, which have their `own` columns, a group and aggregates."""

    def infer(inputs: InputTypes) -> Mapping[str, str | None]:
        types = _read_by_name(inputs.streams[0])
        results = {column: _infer_aggregate_type(one, types) for one in aggregates for column in one.columns}
        return {**own, **{name: types.get(name, ANY_SCALAR) for name in by}, **results}

    return infer


def make_join_rule(keys: JoinKeys) -> TypeRule:
    def infer(inputs: InputTypes) -> Mapping[str, str | None]:
        left, right = inputs.streams
        # The suffix also renames the members at which paths start, so the paths are dropped.
        renamed = {
            name + keys.suffix: "".join(kind.partition(_FILLED)[:2])
            for name, kind in right.items()
            if name not in keys.right_by
        }
        return combine_types([left, renamed])

    return infer


def _read_by_name(types: ColumnTypes) -> ColumnTypes:
    """Return the types that attributes have once an operator has copied them into members of its rows."""
    return {name: kind.partition(_FILLED)[0] for name, kind in types.items()}


def _infer_aggregate_type(aggregate: Aggregate, types: ColumnTypes) -> str | None:
    source = types.get(aggregate.attribute or "")
    match aggregate.kind:
        case Kind.COUNT | Kind.DISTINCT:
            return "long"
        case Kind.FIRST | Kind.LAST:
            return source
        case Kind.FOLD:
            return None
        case Kind.MIN | Kind.MAX | Kind.OHLC if source is not None and source.startswith("timestamp"):
            return source
        case Kind.MIN | Kind.MAX if source is not None and source.startswith(("string", "boolean")):
            return source
        case kind:
            return make_double_type(None if kind is Kind.VAR else get_unit(source))
