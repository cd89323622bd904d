"""Creation of result topics, with a schema that is inferred from the plan so that they can be queried at once.

The topics have no views. Rows arrive behind the clock, so an app that read them by ticks would find many of them late.
"""

import json
import logging
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import count
from types import MappingProxyType
from typing import Literal, NamedTuple, cast

from store.errors import InvalidSchemaError
from store.model.declarations import AS, Declaration
from store.model.schema import ATTRIBUTE_COUNT_MAX, NAME_CHARACTERS_MAX, Schema

from ..engine.column_types import ColumnTypes, combine_types, to_declarations
from ..engine.graph import StreamNode, infer_column_types
from ..errors import OutputError, PlanError
from .clients import INFINITE_RETENTION, Brokers, Topics

ResultSchema = Mapping[str, str] | Literal[False] | None
"""The argument `schema` of `to()`: declarations that override the inferred ones, or False for no schema."""

log = logging.getLogger(__name__)


class TopicSize(NamedTuple):
    """The partition count, the replication factor and the user's own configs for creating a missing topic."""

    partition_count: int
    replication_factor: int
    configs: Mapping[str, str] = MappingProxyType({})


class ResultOutput(NamedTuple):
    """A stream that is published to a topic, and the schema that was passed to `to()`."""

    node: StreamNode
    schema: ResultSchema = None


class ResultTopic(NamedTuple):
    """A topic and the streams that are published to it. `brokers` is None for the app's own."""

    topic: str
    brokers: Brokers | None
    outputs: Sequence[ResultOutput]


def check_result_schema(topic: str, output: ResultOutput) -> None:
    """Raise PlanError unless the argument `schema` of `to()` is valid."""
    given = cast("object", output.schema)
    if given is None or given is False:
        return
    is_mapping = isinstance(given, Mapping)
    items = cast("Mapping[object, object]", given).items() if is_mapping else ()
    if not is_mapping or not all(isinstance(one, str) for item in items for one in item):
        raise PlanError(
            f"to({topic!r}, schema={output.schema!r}) is invalid. Write declarations, such as"
            " schema={'total': 'double'}, or schema=False for a topic without a schema."
        )
    try:
        if declared := declare_columns([output], {}):
            Schema.of(declared)
    except InvalidSchemaError as error:
        raise PlanError(f"to({topic!r}, schema=…) is invalid: {error}") from error


def declare_columns(outputs: Sequence[ResultOutput], sources: Mapping[str, ColumnTypes]) -> dict[str, str]:
    """Return the declarations for a topic that receives these outputs. `sources` has the types of the merged topics."""
    if any(one.schema is False for one in outputs):
        return {}
    given = {name: text for one in outputs for name, text in (one.schema or {}).items()}
    inferred = to_declarations(combine_types(infer_column_types(one.node, sources) for one in outputs))
    others = [name for name in inferred if name not in given and _can_declare(name)]
    kept = {*given, *others[: max(0, ATTRIBUTE_COUNT_MAX - len(given))]}
    declared = {name: text for name, text in {**inferred, **given}.items() if name in kept}
    columns = {name: Declaration.parse(name, text).column for name, text in declared.items()}
    taken = {(column or name).lower() for name, column in columns.items()}
    for name, text in declared.items():
        if "(" in name and columns[name] is None:
            column = next(one for one in _iter_column_names(name) if one.lower() not in taken)
            taken.add(column.lower())
            declared[name] = f"{text}{AS}{column}"
    return declared


async def create_result_topic(topics: Topics, topic: str, size: TopicSize, declared: Mapping[str, str]) -> None:
    """Create a topic unless it exists, with its declarations if the broker accepts them.

    Apache Kafka rejects any schema. Raises a retriable KafkaError, or OutputError.
    """
    plain_configs = {**INFINITE_RETENTION, **size.configs}
    if not declared:
        await topics.create(topic, *size[:2], plain_configs)
        return
    schema_configs = {"schema": json.dumps(declared), "view.enabled": "false", "schema.inferred": "true"}
    try:
        await topics.create(topic, *size[:2], {**schema_configs, **plain_configs})
    except OutputError as rejection:
        await topics.create(topic, *size[:2], plain_configs)
        log.warning(
            "The topic %r was created without the attributes %s, which its broker does not accept. This does not"
            " affect its rows. The broker's response was: %s",
            topic,
            ", ".join(declared),
            rejection,
        )


async def extend_schema(
    brokers: Brokers, topic: str, declared: Mapping[str, str], *, is_changed: bool, is_dry_run: bool
) -> str | None:
    """Add the missing declarations to a topic's schema, and return a line about that. Raises a retriable KafkaError.

    A schema that a user has declared is extended only if the output that publishes to the topic has changed.
    """
    if not declared:
        return None
    advice = "Grant the app DescribeConfigs and AlterConfigs on it, or declare them with `timesplit topics alter`."
    async with Topics(brokers) as topics:
        if await topics.find_missing([topic]):
            return None
        configs, reason = await topics.fetch_source_configs(topic, ["schema", "schema.inferred"], "schema")
        if reason and is_changed:
            return f"warning: New columns cannot be added to the schema of {topic!r}. {reason} {advice}"
        if not configs.get("schema") or not (is_changed or configs.get("schema.inferred") == "true"):
            return None
        schema: dict[str, str] = json.loads(configs["schema"])
        taken = {(Declaration.parse(name, text).column or name).lower() for name, text in schema.items()}
        columns = {name: Declaration.parse(name, text).column or name for name, text in declared.items()}
        added = {
            name: text for name, text in declared.items() if name not in schema and columns[name].lower() not in taken
        }
        if not added:
            return None
        names = ", ".join(columns[name] for name in added)
        if not is_dry_run and (reason := await topics.set_config(topic, "schema", json.dumps(schema | added))):
            return f"warning: The columns {names} cannot be added to the schema of {topic!r}. {reason} {advice}"
    return f"new columns: {names} in topic {topic}"


def _can_declare(name: str) -> bool:
    with suppress(InvalidSchemaError):
        Schema.of({name: "string"})
        return True
    return False


def _iter_column_names(name: str) -> Iterator[str]:
    """Yield names for a column such as `p99.9(ms)` that need no quotes in SQL: `p99_9_ms`, `p99_9_ms_2` and so on."""
    plain = re.sub(r"\W+", "_", name).strip("_")[: NAME_CHARACTERS_MAX - len(f"_{ATTRIBUTE_COUNT_MAX}")] or "column"
    yield plain
    yield from (f"{plain}_{number}" for number in count(2))
