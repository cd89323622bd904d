"""Records what the names of a query mean in its source, and detects a change of that meaning."""

from collections.abc import Iterable, Mapping

from sharding.api.materialized import ViewDefinition
from sharding.api.node import NodeApi
from sharding.api.topics import Topic
from sharding.topics.configs import has_events, is_compacted, reads_header_ids, reads_lines
from sharding.topics.guessed_attributes import list_guessed
from store.model.declarations import Declaration
from store.model.fields import AttributeType

from ...sql.binding.tables import list_columns
from ...sql.syntax.syntax_tree import fold_name


def pin_names(source: Topic, names: Iterable[str]) -> dict[str, str]:
    """Describe each attribute. Other names get an empty text, because a new attribute would hide an alias."""
    stored = {fold_name(one.name): one.stored for one in list_columns(source.schema)}
    return {name: _describe(source, stored.get(name, "")) for name in sorted({*map(fold_name, names)})}


def list_pins(definition: ViewDefinition) -> dict[str, dict[str, str]]:
    """Return the pins of the source and of each lookup table."""
    return {definition.source: definition.pins} | {one.name: one.pins for one in definition.lookups}


def is_only_widened(node: NodeApi, definition: ViewDefinition) -> bool:
    """Return whether pins have changed, and only because guessed attributes have gone from `long` to `double`."""
    is_widened = False
    for name, pins in list_pins(definition).items():
        topic = node.topics.find(name)
        if topic is None:
            return False
        current = pin_names(topic, pins)
        if current != {column: _widen_pin(topic, pin) for column, pin in pins.items()}:
            return False
        is_widened |= current != pins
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


def _widen_pin(topic: Topic, pin: str) -> str:
    kinds = {} if topic.schema is None else topic.schema.members
    for key in list_guessed(topic.configs):
        if kinds.get(key) is AttributeType.DOUBLE:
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
    for name, text in pin_names(source, definition.pins).items():
        if text != (pinned := definition.pins[name]):
            return (
                f"The column {name!r} of the source {source.name!r} has changed from `{pinned or 'undeclared'}` to"
                f" `{text or 'undeclared'}`."
            )
    return None
