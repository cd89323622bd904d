"""The data types and errors that the registry exchanges with the schema checker."""

from __future__ import annotations

from enum import StrEnum
from typing import Final, Literal, NamedTuple

SchemaType = Literal["AVRO", "PROTOBUF", "JSON"]

SCHEMA_BYTES_MAX: Final = 1 << 20


class RejectedSchemaError(Exception):
    """A schema is malformed, refers to something that is not registered, or exceeds a limit of the checker."""


class CheckerUnavailableError(Exception):
    """The checker is busy, closed or cannot start. The schema may be valid, and a later attempt may succeed."""


class MissingLibraryError(CheckerUnavailableError):
    """The registry extra is not installed. The message names the command that installs it."""


class CompatibilityLevel(StrEnum):
    NONE = "NONE"
    BACKWARD = "BACKWARD"
    BACKWARD_TRANSITIVE = "BACKWARD_TRANSITIVE"
    FORWARD = "FORWARD"
    FORWARD_TRANSITIVE = "FORWARD_TRANSITIVE"
    FULL = "FULL"
    FULL_TRANSITIVE = "FULL_TRANSITIVE"

    @property
    def is_backward(self) -> bool:
        """Whether the new schema must read data that earlier schemas wrote."""
        return self.startswith(("BACKWARD", "FULL"))

    @property
    def is_forward(self) -> bool:
        """Whether earlier schemas must read data that the new schema writes."""
        return self.startswith(("FORWARD", "FULL"))

    @property
    def is_transitive(self) -> bool:
        """Whether all earlier versions count, and not only the latest."""
        return self.endswith("_TRANSITIVE")


class ResolvedReference(NamedTuple):
    """A referenced schema. `name` is an Avro type name, a Protobuf import path or the URL in a `$ref`."""

    name: str
    source: SchemaSource


class SchemaSource(NamedTuple):
    """A schema with the schemas that it references. Protobuf is .proto text or a FileDescriptorProto in base64."""

    kind: SchemaType
    text: str
    references: tuple[ResolvedReference, ...] = ()


class ParsedSchema(NamedTuple):
    """The two forms of a valid schema. Both are valid schemas themselves, and for Protobuf both are .proto text.

    `canonical` does not depend on whitespace or comments. `normalized` also ignores any order that has no meaning.
    """

    canonical: str
    normalized: str
