"""The table of the routes of Confluent's Schema Registry REST API, with their permissions and parameters.

These routes are not under the API prefix, and their errors have Confluent's body instead of problem+json.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from ..registry.commands import NewSchema

MEDIA_TYPE: Final = "application/vnd.schemaregistry.v1+json"


class ConfigChange(msgspec.Struct, kw_only=True, omit_defaults=True, rename="camel"):
    """The settings to change. Only compatibility, compatibilityPolicy and normalize are supported."""

    compatibility: str | None = None
    compatibility_level: str | None = None
    compatibility_policy: str | None = None
    normalize: bool | None = None
    alias: object = None
    validate_fields: object = None
    validate_rules: object = None
    compatibility_group: object = None
    default_metadata: object = None
    override_metadata: object = None
    default_rule_set: object = None
    override_rule_set: object = None


class ModeChange(msgspec.Struct):
    """READWRITE, READONLY, READONLY_OVERRIDE or IMPORT."""

    mode: str | None = None


class RegistryProblem(msgspec.Struct):
    """An error of the schema registry. The code starts with the HTTP status."""

    error_code: int
    message: str


class RegistryStatus(msgspec.Struct):
    """`state` is empty, managed, foreign (read-only until it is adopted) or external (`schema_registry_url` is set).

    The counts are of the subjects and schemas that the client may read.
    """

    state: str
    subjects: int
    schemas: int


class RegistryOperation(NamedTuple):
    """One route. `handler` names a method of `RegistryEndpoints`, which checks `permission` itself."""

    handler: str
    summary: str
    permission: str
    parameters: tuple[str, ...] = ()
    body: type[msgspec.Struct] | None = None


REGISTRY_PARAMETERS: Final[Mapping[str, tuple[str, str]]] = {
    "defaultToGlobal": ("boolean", "Return the default if the subject has no setting of its own."),
    "deleted": ("boolean", "Include soft-deleted versions. For an id or GUID, include permanently deleted ones."),
    "deletedOnly": ("boolean", "Return only what is soft-deleted."),
    "fetchMaxId": ("boolean", "Also return the highest id that the client may read."),
    "force": ("boolean", "Set the mode IMPORT even if there are subjects."),
    "format": ("string", "serialized for a Protobuf descriptor in base64, or resolved for Avro without references."),
    "key": ("string", "The name of a metadata property. It may be repeated."),
    "latestOnly": ("boolean", "Return only the latest version of each subject."),
    "limit": ("integer", "The maximum number of results, or -1 for all."),
    "normalize": ("boolean", "Ignore any order in the schema that has no meaning."),
    "offset": ("integer", "The number of results to skip."),
    "permanent": ("boolean", "Permanently delete what was soft-deleted before."),
    "subject": ("string", "The subject to report if several have the schema."),
    "subjectPrefix": ("string", "Return only subjects that start with this text."),
    "value": ("string", "The value of the metadata property at the same position."),
    "verbose": ("boolean", "Also return the reasons."),
}
"""The JSON type and the description of each query parameter."""

_ANY: Final = "`Describe` on at least one topic"
_ONE: Final = "`Describe` on one of its subjects"
_DESCRIBE: Final = "`Describe` subject"
_ALTER: Final = "`Alter` subject"
_DEFAULTS: Final = "`Alter` topic `_schemas`"
_PAGE: Final = ("offset", "limit")
_TEXT: Final = ("deleted", "format")
_VERSIONS: Final = "/subjects/{subject}/versions"
_Op = RegistryOperation

REGISTRY_OPERATIONS: Final[Mapping[str, RegistryOperation]] = {
    "GET /subjects": _Op(
        "list_subjects", "List subjects", _DESCRIBE, ("subjectPrefix", "deleted", "deletedOnly", *_PAGE)
    ),
    "POST /subjects/{subject}": _Op(
        "look_up", "Find the version that has a schema", _DESCRIBE, ("normalize", *_TEXT), NewSchema
    ),
    "DELETE /subjects/{subject}": _Op("delete", "Delete a subject", _ALTER, ("permanent",)),
    "GET /subjects/{subject}/metadata": _Op(
        "find_by_metadata", "Get the latest version with given metadata", _DESCRIBE, ("key", "value", *_TEXT)
    ),
    f"GET {_VERSIONS}": _Op(
        "list_versions", "List a subject's versions", _DESCRIBE, ("deleted", "deletedOnly", *_PAGE)
    ),
    f"POST {_VERSIONS}": _Op("register", "Register a schema", "`Write` subject", ("normalize",), NewSchema),
    f"GET {_VERSIONS}/{{version}}": _Op("get_version", "Get a version", _DESCRIBE, _TEXT),
    f"DELETE {_VERSIONS}/{{version}}": _Op("delete", "Delete a version", _ALTER, ("permanent",)),
    f"GET {_VERSIONS}/{{version}}/schema": _Op("get_version_text", "Get the text of a version", _DESCRIBE, _TEXT),
    f"GET {_VERSIONS}/{{version}}/referencedby": _Op(
        "list_referrers", "List the ids that reference a version", _DESCRIBE, ("deleted", *_PAGE)
    ),
    f"POST /compatibility{_VERSIONS}": _Op(
        "check_compatibility", "Check whether a schema can be registered", _DESCRIBE, ("verbose",), NewSchema
    ),
    f"POST /compatibility{_VERSIONS}/{{version}}": _Op(
        "check_compatibility", "Check a schema against one version", _DESCRIBE, ("verbose",), NewSchema
    ),
    "GET /schemas": _Op(
        "list_schemas", "List all versions", _DESCRIBE, ("subjectPrefix", "deleted", "latestOnly", *_PAGE)
    ),
    "GET /schemas/types": _Op("list_types", "List the schema types", _ANY),
    "GET /schemas/ids/{id}": _Op("get_schema", "Get a schema by its id", _ONE, ("subject", "fetchMaxId", *_TEXT)),
    "GET /schemas/ids/{id}/schema": _Op("get_schema_text", "Get the text of a schema", _ONE, _TEXT),
    "GET /schemas/ids/{id}/subjects": _Op(
        "list_schema_subjects", "List the subjects that have a schema", _ONE, ("deleted", *_PAGE)
    ),
    "GET /schemas/ids/{id}/versions": _Op(
        "list_schema_versions", "List the versions that have a schema", _ONE, ("deleted", *_PAGE)
    ),
    "GET /schemas/guids/{guid}": _Op("get_schema", "Get a schema by its GUID", _ONE, _TEXT),
    "GET /schemas/guids/{guid}/ids": _Op("list_guid_ids", "Get the id of a GUID", _ONE),
    "GET /config": _Op("get_config", "Get the default compatibility level", _ANY),
    "PUT /config": _Op("set_config", "Set the default compatibility level", _DEFAULTS, body=ConfigChange),
    "DELETE /config": _Op("delete_config", "Reset the default compatibility level", _DEFAULTS),
    "GET /config/{subject}": _Op("get_config", "Get a subject's compatibility level", _DESCRIBE, ("defaultToGlobal",)),
    "PUT /config/{subject}": _Op("set_config", "Set a subject's compatibility level", _ALTER, body=ConfigChange),
    "DELETE /config/{subject}": _Op("delete_config", "Reset a subject's compatibility level", _ALTER),
    "GET /mode": _Op("get_mode", "Get the default mode", _ANY),
    "PUT /mode": _Op("set_mode", "Set the default mode", _DEFAULTS, ("force",), ModeChange),
    "DELETE /mode": _Op("delete_mode", "Reset the default mode", _DEFAULTS),
    "GET /mode/{subject}": _Op("get_mode", "Get a subject's mode", _DESCRIBE, ("defaultToGlobal",)),
    "PUT /mode/{subject}": _Op("set_mode", "Set a subject's mode", _ALTER, ("force",), ModeChange),
    "DELETE /mode/{subject}": _Op("delete_mode", "Reset a subject's mode", _ALTER),
    "GET /contexts": _Op("list_contexts", "List contexts: only the default one", _ANY, _PAGE),
    "GET /associations/resources/{namespace}/{name}": _Op(
        "list_associations", "List a topic's associated subjects: none", _ANY
    ),
}
