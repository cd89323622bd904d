"""Records what the names of a query mean in its source, and detects a change of that meaning.

A stored pin has the whole text of a declaration, and never changes, because checksums of positions cover it. Pins are
compared only by `_reduce_pin`, so that a declaration may change as long as it keeps its type, path and formula.
"""

import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Final

from sharding.api.materialized import ViewDefinition
from sharding.api.node import NodeApi
from sharding.api.topics import Topic
from sharding.topics.configs import has_events, is_compacted, reads_header_ids, reads_lines
from sharding.topics.guessed_attributes import list_guessed
from store.errors import InvalidSchemaError
from store.model.declarations import Declaration
from store.model.fields import AttributeType, TimeUnit

from ...sql.binding.tables import list_columns
from ...sql.syntax.syntax_tree import fold_name
from .statements import DIALECT_COMMENT

CACHED_PINS: Final = 1_024
_TYPE: Final = r"=(?=long|double|string|boolean|json|timestamp)"
_NEXT_PART: Final = re.compile(rf", (?=[^=,]+{_TYPE}|value\.format=|schema\.ids\.headers=)")


def pin_names(source: Topic, names: Iterable[str]) -> dict[str, str]:
    """Describe each attribute. Other names get an empty text, because a new attribute would hide an alias."""
    stored = {fold_name(one.name): one.stored for one in list_columns(source.schema)}
    return {name: _describe(source, stored.get(name, "")) for name in sorted({*map(fold_name, names)})}


def are_equivalent(pins: Mapping[str, str], others: Mapping[str, str]) -> bool:
    """Return whether two sets of pins give their names the same meanings."""
    if pins.keys() != others.keys():
        return False
    return all(_is_equivalent(pin, others[name]) for name, pin in pins.items())


def matches_pins(topic: Topic, pins: Mapping[str, str]) -> bool:
    return are_equivalent(pin_names(topic, pins), pins)


def describe_changed_pin(topic: Topic, pins: Mapping[str, str], role: str) -> str | None:
    """Say which name has another meaning now. `role` is that of the topic in the view."""
    for name, current in pin_names(topic, pins).items():
        if not _is_equivalent(current, pins[name]):
            return (
                f"The column {name!r} of the {role} {topic.name!r} has changed from `{pins[name] or 'undeclared'}` to"
                f" `{current or 'undeclared'}`."
            )
    return None


def _is_equivalent(pin: str, other: str) -> bool:
    return pin == other or _reduce_pin(pin) == _reduce_pin(other)


@lru_cache(CACHED_PINS)
def _reduce_pin(pin: str) -> tuple[object, ...]:
    return tuple(_reduce_part(part) for part in _NEXT_PART.split(pin))


def _reduce_part(part: str) -> object:
    """Return what matters of `KEY=DECLARATION`. Any other text, such as a setting, counts as it is written."""
    found = re.search(_TYPE, part)
    if found is None:
        return part
    key = part[: found.start()]
    try:
        declaration = Declaration.parse(key, part[found.end() :])
    except InvalidSchemaError:
        return part
    formula = None if declaration.formula is None else declaration.formula.text
    path = declaration.to_field(key).path
    return key, declaration.kind, declaration.unit or TimeUnit.ms, path, formula, declaration.column


def list_pins(definition: ViewDefinition) -> dict[str, dict[str, str]]:
    """Return the pins of the source and of each lookup table."""
    return {definition.source: definition.pins} | {one.name: one.pins for one in definition.lookups}


def is_only_widened(node: NodeApi, definition: ViewDefinition) -> bool:
    """Return whether pins have changed, and only by widenings that the view follows by itself."""
    is_widened = False
    for name, pins in list_pins(definition).items():
        topic = node.topics.find(name)
        if topic is None:
            return False
        current = pin_names(topic, pins)
        keys = _list_followed_doubles(topic, definition)
        if not are_equivalent(current, {column: _widen_pin(pin, keys) for column, pin in pins.items()}):
            return False
        is_widened |= not are_equivalent(current, pins)
    return is_widened


def list_widened(topic: Topic, pins: Mapping[str, str]) -> list[str]:
    """Return the names that were pinned as a `long`, and are now a `double`."""
    schema = topic.schema
    if schema is None:
        return []
    doubles = [column for column in list_columns(schema) if column.kind is AttributeType.DOUBLE]
    keys = {fold_name(column.name): schema.key_of(column.stored) for column in doubles}
    return [name for name, key in keys.items() if pins.get(name, "").startswith(f"{key}=long")]


def has_widened_view(node: NodeApi, definition: ViewDefinition) -> bool:
    """Return whether a column has gone from `long` to `double` in a materialized view that a definition reads."""
    for name, pins in list_pins(definition).items():
        topic = node.topics.find(name)
        if topic is not None and topic.is_materialized and list_widened(topic, pins):
            return True
    return False


def _list_followed_doubles(topic: Topic, definition: ViewDefinition) -> list[str]:
    """Return the keys of the doubles that a view accepts in place of the longs that it has pinned."""
    # The replacement of a view also replaces its cascade, as far as the ACLs of its user allow.
    if topic.schema is None or topic.is_materialized:
        return []
    doubles = [key for key, kind in topic.schema.members.items() if kind is AttributeType.DOUBLE]
    # In the dialect `postgresql`, the `/` of a declared long truncates. Only the view's owner may end that.
    dialect = DIALECT_COMMENT.match(definition.text)
    may_truncate = dialect is not None and "/" in definition.text[dialect.end() :]
    if not may_truncate:
        return doubles
    guessed = list_guessed(topic.configs)
    return [key for key in doubles if key in guessed]


def _widen_pin(pin: str, keys: Iterable[str]) -> str:
    for key in keys:
        # The pin of a computed attribute also has the declarations of its operands.
        pin = f", {pin}".replace(f", {key}=long", f", {key}=double").removeprefix(", ")
    return pin


def describe_failure(definition: ViewDefinition, error: Exception) -> str:
    """Word the error of a query. DuckDB names no column for a cast of an expression, so this lists the candidates."""
    cause = str(error).partition("\n\nLINE ")[0].rstrip(".\n") + "."  # The position is in generated SQL.
    if "Conversion Error" not in cause or "TRY_CAST" in cause.upper():
        return cause
    texts = [name for pins in list_pins(definition).values() for name, pin in pins.items() if "=string" in pin]
    if texts and "convert string" in cause and "source column" not in cause:
        cause += f" The query reads text from {', '.join(map(repr, texts))}."
    return f"{cause} TRY_CAST(value AS type) gives null for such a value."


def _describe(source: Topic, column: str) -> str:
    if (schema := source.schema) is None or column not in schema.attributes:
        return ""
    parts = [f"{schema.key_of(column)}={schema.declaration(column).text}"]
    if (computed := schema.computed.get(column)) is not None:
        parts += [f"{key}={Declaration.of(one, one.path).text}" for key, one in sorted(computed.parts.items())]
    if reads_lines(source.configs):
        parts.append("value.format=line")
    if not reads_header_ids(source.configs, default=source.reads_header_ids):
        parts.append("schema.ids.headers=false")
    return ", ".join(parts)


def find_source_change(definition: ViewDefinition, source: Topic) -> str | None:
    """Say how the source differs from the one that was pinned."""
    if not has_events(source.configs) or is_compacted(source.configs):
        return f"The source {source.name!r} has lost its schema or has become compacted."
    return describe_changed_pin(source, definition.pins, "source")
