"""Errors of the event store. The layers above map each class to one Kafka error code and one HTTP status."""

from oscompat.pinned_paths import RealPathError

_OVERRIDE_PREFIX = "\nTo get the result anyway, "


class StoreError(RealPathError):
    """Base class of all errors of the event store."""


class BatchError(StoreError):
    """A record batch that cannot be accepted or read."""


class CorruptBatchError(BatchError):
    """A record batch has a wrong CRC, an impossible length or a damaged compressed payload (Kafka code 2)."""


class UnsupportedMagicError(BatchError):
    """A record batch uses a message format older than v2 (Kafka code 43)."""


class InvalidRecordError(BatchError):
    """A record batch is undamaged, but violates the format or the rules for producers (Kafka code 87)."""


class InflatedTooLargeError(InvalidRecordError):
    """A compressed payload exceeds the size limit when it is decompressed."""


class LongCheckError(StoreError):
    """The caller requested a quick check (`is_brief`), but these records need a slow one. They may be valid."""


class UnsupportedCompressionError(BatchError):
    """A record batch names a compression codec that does not exist (Kafka code 76)."""


class InvalidTimeError(StoreError):
    """A string or number is not a valid timestamp, duration or time zone."""


class InvalidSchemaError(StoreError):
    """A topic schema is invalid, for example because an attribute has an unknown type."""


class UnreadableSchemaError(StoreError):
    """A schema from a schema registry cannot be used to decode values. The message gives the reason."""


class MissingSchemaError(UnreadableSchemaError):
    """A value or key needs a schema that has not been fetched from the schema registry."""

    def __init__(self, schema_id: int | str) -> None:
        super().__init__(f"schema {schema_id} has not been fetched from the schema registry")
        self.schema_id = schema_id


class SchemaFetchError(UnreadableSchemaError):
    """The schema registry is up, but fails or rejects the request for one schema, which may exist."""


class RegistryAwayError(UnreadableSchemaError):
    """The schema registry does not respond."""


class InvalidRegistryUrlError(StoreError):
    """The URL of a schema registry is malformed."""


class DamagedValueError(StoreError):
    """A record value does not match its schema from the schema registry."""


class DamagedIndexError(StoreError):
    """A serialized index cannot be decoded."""


class DamagedRunError(StoreError):
    """A run file, its footer or its manifest is damaged."""


class DamagedPackError(StoreError):
    """A pack file or one of its frames is damaged."""


class UnreadablePackError(DamagedPackError):
    """Reading a pack file failed with a disk I/O error."""


class DamagedPartialError(StoreError):
    """An encoded partial aggregate is damaged, or belongs to another query."""


class JobError(StoreError):
    """A job in a worker process failed or returned no result."""


class PackError(JobError):
    """A job could not write or search packs, because its input is damaged or a disk operation failed."""


class MergeError(JobError):
    """A merge job could not write its runs, because input is missing or damaged or the output failed verification."""


class SourceChangedError(StoreError):
    """Compaction or retention has removed events that a query had already chosen. The query can be retried."""


class InvalidQueryError(StoreError):
    """A query is invalid, for example because of an unknown attribute, a type mismatch or a malformed cursor."""


class UnreliableResultError(InvalidQueryError):
    """A result may be wrong or incomplete. The message has the cause and its remedy.

    `code` is the code of that warning, or None if some partitions or splits were unavailable.
    """

    def __init__(self, message: str, topic: str = "", command: str | None = None, code: str | None = None) -> None:
        super().__init__(message)
        self.code = code
        self.topic = topic
        self.command = command


def add_override(message: str, override: str) -> str:
    """End the message of an UnreliableResultError with the way to get the result anyway, in place of any other way.

    That has a line of its own, because the message may end with a command that the user will copy.
    """
    cause = message.partition(_OVERRIDE_PREFIX)[0]
    return f"{cause}{_OVERRIDE_PREFIX}{override}."


class QueryTooLargeError(StoreError):
    """A query exceeds a limit on result rows or memory."""
