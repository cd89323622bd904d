"""Fetches the writer schemas of Avro and Protobuf records from a schema registry, for an app's decoders."""

from collections.abc import Collection, Mapping
from importlib import import_module
from typing import Final

import msgspec
from aiokafka.errors import KafkaError

from store.decoding.registry_client import HttpSchemaRegistry
from store.decoding.schema_cache import SchemaId, SchemaKind, SchemaText, sort_schema_ids
from store.errors import InvalidRegistryUrlError, RegistryAwayError, SchemaFetchError, UnreadableSchemaError
from store.extras import describe_extra
from store.model.source_configs import SCHEMA_KEYS_MAX, SCHEMA_PREFIX, SchemaStatus, join_schema_parts

from ..engine.input_decoder import InputDecoder
from ..engine.pins import DENIED_CHARS_MAX
from ..errors import PlanError, RegistryUnavailableError, SourceError
from .clients import Brokers, Topics

SETTING: Final = "merge(schema_registry=…)"
CACHED_MAX: Final = 1_000
_LIBRARIES: Final = {SchemaKind.AVRO: "fastavro", SchemaKind.PROTOBUF: "google.protobuf"}


class WriterSchemas:
    """A registry client with a cache, which the tasks of a worker share."""

    def __init__(self) -> None:
        self._cache: dict[SchemaId, tuple[SchemaKind, SchemaText]] = {}

    def provide(self, url: str, topic: str, decoder: InputDecoder, schema_id: SchemaId) -> None:
        """Give the decoder a writer schema, or add the id to its pin if the registry denies it. This blocks.

        Raises RegistryUnavailableError if the registry gives no answer, and SourceError if it denies too many ids.
        """
        assert decoder.pin is not None, "A decoder without a pin needs no writer schemas."
        try:
            kind, text = self._fetch(url, schema_id)
            _check_extra(topic, kind)
            decoder.registered.add(schema_id, kind, text)
        except (RegistryAwayError, SchemaFetchError) as error:
            raise RegistryUnavailableError(
                f"The records of {topic!r} need writer schema {schema_id}, but {error}. If the app must use another"
                f" address or credentials, pass them in {SETTING}."
            ) from error
        except UnreadableSchemaError as error:
            if not _try_deny(decoder, schema_id):
                raise _make_denial_error(topic, decoder, schema_id, str(error)) from error

    async def provide_built_in(
        self, brokers: Brokers, topic: str, decoder: InputDecoder, ids: Collection[SchemaId]
    ) -> None:
        """Do the same as `provide` with the built-in registry, which is reached through the app's Kafka login."""
        pending = sort_schema_ids(one for one in ids if one not in self._cache)
        for schema_id in [one for one in ids if one in self._cache]:
            self._add_cached(topic, decoder, schema_id)
        if not pending:
            return
        first_id = pending[0]
        try:
            async with Topics(brokers) as topics:
                while pending:
                    keys = {f"{SCHEMA_PREFIX}{one}": one for one in pending[:SCHEMA_KEYS_MAX]}
                    values, reason = await topics.fetch_source_configs(topic, [*keys], next(iter(keys)))
                    if not values:
                        raise _make_outage_error(topic, pending[0], reason or "No node provides schemas.")
                    answered = [key for key in keys if key in values]
                    for key in answered:
                        self._accept(topic, decoder, keys[key], key, values)
                    del pending[: len(answered)]
        except KafkaError as error:
            raise _make_outage_error(topic, first_id, f"{error}.") from error

    def _accept(
        self, topic: str, decoder: InputDecoder, schema_id: SchemaId, key: str, values: Mapping[str, str]
    ) -> None:
        status, has_registry = values[key], decoder.pin is not None and decoder.pin.has_registry
        if status == SchemaStatus.FOUND:
            encoded = join_schema_parts(values, key)
            kind, text, references = msgspec.json.decode(encoded, type=tuple[SchemaKind, str, list[str]])
            if len(self._cache) >= CACHED_MAX:
                self._cache.clear()
            self._cache[schema_id] = kind, SchemaText(text, references)
            self._add_cached(topic, decoder, schema_id)
        elif status == SchemaStatus.NO_REGISTRY and has_registry:
            raise _make_outage_error(topic, schema_id, "Neither the app nor the node has a schema registry any more.")
        elif status == SchemaStatus.UNUSABLE:
            if not _try_deny(decoder, schema_id):
                raise _make_denial_error(topic, decoder, schema_id, "its schema is invalid")
        # An import may still add a foreign id, so the pin records it while it has room.
        elif not has_registry or not _try_deny(decoder, schema_id):
            decoder.foreign_ids.add(schema_id)

    def _add_cached(self, topic: str, decoder: InputDecoder, schema_id: SchemaId) -> None:
        kind, text = self._cache[schema_id]
        _check_extra(topic, kind)
        decoder.registered.add(schema_id, kind, text)

    def _fetch(self, url: str, schema_id: SchemaId) -> tuple[SchemaKind, SchemaText]:
        if (found := self._cache.get(schema_id)) is None:
            if not url:
                raise RegistryAwayError("neither the app nor the node has a schema registry any more")
            if len(self._cache) >= CACHED_MAX:
                self._cache.clear()
            found = self._cache[schema_id] = HttpSchemaRegistry(url, SETTING, is_denial_final=True).fetch(schema_id)
        return found


def _try_deny(decoder: InputDecoder, schema_id: SchemaId) -> bool:
    """Add an id to the decoder's pin, and return whether it had room."""
    assert decoder.pin is not None, "A decoder without a pin needs no writer schemas."
    denied_ids = (*decoder.pin.denied_ids, schema_id)
    if has_room := len(msgspec.json.encode(denied_ids)) <= DENIED_CHARS_MAX:
        decoder.pin = msgspec.structs.replace(decoder.pin, denied_ids=denied_ids)
    return has_room


def _make_denial_error(topic: str, decoder: InputDecoder, schema_id: SchemaId, cause: str) -> SourceError:
    denied_count = 1 + (0 if decoder.pin is None else len(decoder.pin.denied_ids))
    return SourceError(
        f"The records of {topic!r} have {denied_count} schema ids that the registry cannot provide, most recently"
        f" {schema_id}: {cause}. Pass the right registry in {SETTING}, or an empty string if the records are not Avro"
        " or Protobuf, and give the app a new version."
    )


def _make_outage_error(topic: str, schema_id: SchemaId, cause: str) -> RegistryUnavailableError:
    return RegistryUnavailableError(
        f"The records of {topic!r} need writer schema {schema_id} from the built-in registry. {cause}"
    )


def _check_extra(topic: str, kind: SchemaKind) -> None:
    """Raise SourceError if the library for a format is missing, because rows must not depend on the installation."""
    try:
        if kind in _LIBRARIES:
            import_module(_LIBRARIES[kind])
    except ImportError:
        raise SourceError(f"Decoding the {kind} records of {topic!r} needs {describe_extra('registry')}.") from None


def check_registry_url(url: object) -> None:
    """Raise PlanError unless `url` is None, empty or a valid URL. The message omits the URL and its password."""
    if url is not None and not isinstance(url, str):
        raise PlanError(f'{SETTING} takes a URL such as "http://127.0.0.1:8081", not a {type(url).__name__}.')
    if url:
        try:
            HttpSchemaRegistry(url, SETTING)
        except InvalidRegistryUrlError as error:
            raise PlanError(str(error)) from None
