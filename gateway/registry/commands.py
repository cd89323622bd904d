"""The changes that clients request, in the form in which a node forwards them to the leader of `_schemas`."""

import msgspec

from .records import Int32, Reference, SubjectConfig


class SchemaMetadata(msgspec.Struct, frozen=True, omit_defaults=True):
    tags: dict[str, list[str]] | None = None
    properties: dict[str, str] | None = None
    sensitive: list[str] | None = None


class NewSchema(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The body of a registration, a lookup or a compatibility check. `id`, `guid` and `version` are for imports."""

    schema: str = ""
    schema_type: str | None = None
    references: tuple[Reference, ...] | None = None
    metadata: SchemaMetadata | None = None
    rule_set: dict[str, object] | None = None
    schema_tags_to_add: list[object] | None = None
    schema_tags_to_remove: list[object] | None = None
    id: Int32 | None = None
    guid: str | None = None
    version: Int32 | None = None

    @property
    def stored_metadata(self) -> dict[str, object] | None:
        """The metadata without its empty members, or None if there are no others."""
        members = {} if self.metadata is None else msgspec.structs.asdict(self.metadata)
        return {name: one for name, one in members.items() if one} or None

    @property
    def kind(self) -> str:
        return self.schema_type or "AVRO"


class Register(msgspec.Struct, frozen=True, tag=True):
    """Add a version to a subject unless it has the schema. `may_import` means that the client may choose the id."""

    subject: str
    schema: NewSchema
    should_normalize: bool = False
    may_import: bool = False


class Delete(msgspec.Struct, frozen=True, tag=True):
    """Delete one version of a subject, or all of them if `version` is None."""

    subject: str
    version: int | None = None
    is_permanent: bool = False


class SetConfig(msgspec.Struct, frozen=True, tag=True):
    """Change the given settings of a subject or the defaults. If `config` is None, remove them all."""

    subject: str | None
    config: SubjectConfig | None


class SetMode(msgspec.Struct, frozen=True, tag=True):
    """Set the mode of a subject or the default mode. If `mode` is None, remove it."""

    subject: str | None
    mode: str | None
    is_forced: bool = False


Command = Register | Delete | SetConfig | SetMode
