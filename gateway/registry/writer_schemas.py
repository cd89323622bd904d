"""The built-in registry as the source of the writer schemas with which nodes and `cep` apps decode records."""

from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from store.decoding.schema_bundles import COPIED_PREFIX, AssignedId, BundledSchema, SchemaBundle, build_bundle
from store.decoding.schema_cache import SchemaId, SchemaKind, SchemaText
from store.errors import RegistryAwayError, SchemaFetchError, UnreadableSchemaError

from .checks import ReferenceResolver, SchemaChecks
from .commands import Copy, CopyOutcome, CopyResult
from .errors import RegistryCode, RegistryError
from .log import SchemasLog
from .records import Reference, SubjectVersion
from .service import send_command
from .state import is_hidden


class BuiltInSchemas:
    """Implements `sharding.streams.schema_lookup.BuiltInRegistry`. Only a managed `_schemas` provides schemas."""

    def __init__(self, log: SchemasLog, checks: SchemaChecks) -> None:
        self._log = log
        self._checks = checks

    @property
    def identity(self) -> str:
        return "" if (topic := self._log.managed_topic) is None else str(topic.topic_id)

    @property
    def is_foreign(self) -> bool:
        return self._log.topic is not None and self._log.managed_topic is None and not self._log.is_unclaimed

    def observe(self, on_change: Callable[[], None]) -> None:
        self._log.on_applied.subscribe(on_change)

    async def catch_up(self) -> None:
        try:
            await self._log.catch_up_if_managed()
        except RegistryError as error:
            raise RegistryAwayError(f"the built-in schema registry is unavailable: {error}".rstrip(".")) from error

    def has_schema(self, schema_id: SchemaId) -> bool:
        is_usable = self._log.managed_topic is not None and self._log.is_loaded
        return is_usable and self._log.state.find_by_id(schema_id) is not None

    async def make_foreign_test(self) -> Callable[[SchemaId], bool]:
        await self.catch_up()
        known = self._log.state.copy_ids() if self.identity else frozenset[SchemaId]()
        return lambda schema_id: schema_id not in known

    async def export_records(self, known_revision: str) -> tuple[str, dict[bytes, bytes] | None]:
        await self.catch_up()
        if (revision := f"{self.identity}/{self._log.offset}") == known_revision:
            return revision, None
        return revision, self._log.state.export_records() if self.identity else {}

    async def fetch(self, schema_id: SchemaId) -> tuple[SchemaKind, SchemaText]:
        if not self.has_schema(schema_id):
            await self.catch_up()
        version = self._log.state.find_by_id(schema_id)
        if version is None or not self.has_schema(schema_id):
            raise UnreadableSchemaError(
                "the built-in schema registry does not have the schema; if the producer uses another registry, set"
                " schema_registry_url"
            )
        try:
            kind = SchemaKind(version.schema_type.lower())
        except ValueError:
            raise UnreadableSchemaError(f"the schema type {version.schema_type[:40]!r} is not supported") from None
        if kind is SchemaKind.JSON:
            # Only proposals read a JSON Schema, and they do not follow its references.
            return kind, SchemaText(version.schema)
        resolver = ReferenceResolver(self._log.state)
        try:
            source = resolver.resolve(version.schema_type, version.schema, version.references)
            texts = [await self._checks.render(one, "serialized") for one in (source, *resolver.resolved.values())]
        except RegistryError as error:
            failure = UnreadableSchemaError if error.code is RegistryCode.INVALID_SCHEMA else SchemaFetchError
            raise failure(f"the schema cannot be prepared for decoding: {error}".rstrip(".")) from error
        return kind, SchemaText(texts[0], texts[1:])

    def list_subjects(self, schema_id: SchemaId) -> list[str]:
        uses = self._log.state.list_uses(schema_id) if self.has_schema(schema_id) else []
        return [one.subject for one in uses if not is_hidden(one.subject)]

    def list_version_ids(self, subject: str) -> list[int]:
        return [one.id for one in self._log.state.list_versions(subject) if self.has_schema(one.id)]

    def find_bundle(self, schema_id: SchemaId) -> SchemaBundle | None:
        return tuple(self._build_bundle(schema_id)) or None

    def list_bundle_ids(self, schema_id: SchemaId) -> tuple[AssignedId, ...]:
        return tuple(AssignedId(one.id, one.guid) for one in self._build_bundle(schema_id).values())

    def _build_bundle(self, schema_id: SchemaId) -> dict[BundledSchema, SubjectVersion]:
        state = self._log.state
        if (version := state.find_by_id(schema_id)) is None or not self.has_schema(schema_id):
            return {}
        try:
            return build_bundle(version, partial(state.get_version, has_deleted=True))
        except RegistryError, UnreadableSchemaError:
            return {}  # Only an adopted topic can have such references, and no record is decoded with them.

    async def register_bundle(self, subject: str, bundle: SchemaBundle) -> AssignedId:
        state = self._log.state
        for one in (*state.list_versions(COPIED_PREFIX + subject), *state.list_versions(subject)):
            if one.schema == bundle[-1].text and not one.rule_set and self.find_bundle(one.id) == bundle:
                return AssignedId(one.id, one.guid)
        return await self.copy_bundle(subject, bundle, [AssignedId(0, None)] * len(bundle))

    async def copy_bundle(self, subject: str, bundle: SchemaBundle, ids: Sequence[AssignedId]) -> AssignedId:
        copies, assigned = COPIED_PREFIX + subject, list[AssignedId]()
        try:
            for part, (number, guid) in zip(bundle, ids, strict=True):
                version = SubjectVersion(
                    subject=copies,
                    version=0,
                    id=number,
                    guid=guid,
                    schema_type=part.schema_type,
                    references=tuple(Reference(name, copies, 0) for name, _ in part.references),
                    schema=part.text,
                )
                command = Copy(version, tuple(assigned[index].number for _, index in part.references))
                result = msgspec.json.decode(await send_command(self._log, command), type=CopyResult)
                if result.outcome is CopyOutcome.CONFLICT:
                    raise UnreadableSchemaError(f"The id {number} or its GUID means another schema here")
                assigned.append(AssignedId(result.id, result.guid))
        except RegistryError as error:
            failure = RegistryAwayError if error.code >= RegistryCode.STORE_ERROR else UnreadableSchemaError
            raise failure(str(error).rstrip(".")) from error
        return assigned[-1]
