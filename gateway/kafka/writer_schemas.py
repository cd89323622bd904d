"""Serves the built-in registry's schemas to consumers through DescribeConfigs (`store.model.source_configs`)."""

import json
from collections.abc import Sequence
from typing import Final

from sharding.access.interfaces import Operation
from sharding.errors import InvalidRequestError, NotLeaderError
from store.decoding.schema_cache import SCHEMA_GUID, SchemaId
from store.errors import RegistryAwayError, SchemaFetchError, UnreadableSchemaError
from store.model import source_configs
from store.model.source_configs import SCHEMA_PREFIX, SchemaStatus

from ..registry.permissions import SubjectAccess
from ..registry.writer_schemas import BuiltInSchemas
from .authorization import check_topic
from .context import RequestContext

# A config value is limited to 32 KiB.
PART_CHARS: Final = 30_000
ID_DIGITS_MAX: Final = 10


async def describe_schemas(context: RequestContext, topic: str, keys: Sequence[str]) -> dict[str, str]:
    """Return the config values for schema keys. They end with the first schema that exists. Raises: ShardingError."""
    check_topic(context, Operation.READ, topic)
    if len(keys) > source_configs.SCHEMA_KEYS_MAX:
        raise InvalidRequestError(f"Request at most {source_configs.SCHEMA_KEYS_MAX} schemas, not {len(keys)}.")
    ids = {key: _parse_id(key) for key in keys}
    registry = context.server.registry
    if registry is None or not registry.is_enabled:
        return dict.fromkeys(keys, SchemaStatus.NO_REGISTRY)
    schemas, values = BuiltInSchemas(registry.log, registry.checks), dict[str, str]()
    try:
        is_foreign = await schemas.make_foreign_test()
        for key, schema_id in ids.items():
            if is_foreign(schema_id):
                values[key] = SchemaStatus.FOREIGN if schemas.identity else SchemaStatus.NO_REGISTRY
                continue
            SubjectAccess(context.node.access, context.requester).require_schema(registry.log.state, schema_id)
            return values | await _describe_schema(schemas, key, schema_id)
    except (RegistryAwayError, SchemaFetchError) as error:
        raise NotLeaderError(message=str(error)) from error
    return values


async def _describe_schema(schemas: BuiltInSchemas, key: str, schema_id: SchemaId) -> dict[str, str]:
    try:
        kind, schema = await schemas.fetch(schema_id)
    except RegistryAwayError, SchemaFetchError:
        raise
    except UnreadableSchemaError:
        return {key: SchemaStatus.UNUSABLE}
    text = json.dumps([kind, schema.text, schema.references], ensure_ascii=True)
    parts = [text[start : start + PART_CHARS] for start in range(0, len(text), PART_CHARS)]
    return {key: SchemaStatus.FOUND, **{f"{key}.{index}": part for index, part in enumerate(parts)}}


def _parse_id(key: str) -> SchemaId:
    text = key.removeprefix(SCHEMA_PREFIX)
    if text.isascii() and text.isdecimal() and len(text) <= ID_DIGITS_MAX:
        return int(text)
    if not key.startswith(SCHEMA_PREFIX) or not SCHEMA_GUID.fullmatch(text):
        raise InvalidRequestError(f"The key {key[:80]!r} must be {SCHEMA_PREFIX} followed by a schema id or GUID.")
    return text
