"""On-disk cache of schemas from a schema registry, with one file per schema, such as `7.avro` or `8.protobuf`.

A schema that records name by its GUID is cached under that GUID, whether or not it is also cached under its id.

Schemas are immutable, so a cached one stays valid across restarts, threads and processes. This module fetches nothing:
it reports missing ids to `missing_observers`, and the fetcher adds them with `add`. A decoder in a thread may wait for
that with the fetcher's entry in `waiters`, which returns whether any of the schemas has arrived.
"""

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from enum import StrEnum
from pathlib import Path
from threading import Lock
from typing import Final, Protocol

import msgspec

from oscompat.files import sync_file

from ..errors import UnreadableSchemaError
from .avro import AvroReader
from .outlines import SchemaOutline
from .protobuf import ProtobufReader
from .selection import Selection, Target
from .wire_types import WireType

SchemaId = int | str
"""The number of a registry schema, or its GUID in the form of `SCHEMA_GUID`."""
MissingCheck = Callable[[Collection[SchemaId]], None]
"""Raises an error if a query must not read the nulls of records with these missing schemas. Any thread calls it."""

SCHEMA_GUID: Final = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
# Producers can send any id, but only schemas that exist in the registry are cached.
SCHEMAS_MAX: Final = 10_000
REFERENCES_MAX: Final = 64
BUILT_IN_IDS: Final = range(100_000_000, 2_000_000_000)
"""The ids from which a built-in registry draws at random. Other registries assign much lower ones."""
# The number of compiled readers that are kept in memory. Others are rebuilt on demand.
READERS_MAX: Final = 256
# Schemas that were read stay in memory up to this total length, so that a disk error cannot affect a running query.
TEXTS_LENGTH_MAX: Final = 64 << 20


class SchemaKind(StrEnum):
    """The serialization format that a schema describes."""

    AVRO = "avro"
    PROTOBUF = "protobuf"
    JSON = "json"


class SchemaText(msgspec.Struct, frozen=True):
    """A schema as the registry returns it. `references` are the schemas it uses, each after its dependencies."""

    text: str
    references: Sequence[str] = ()


class ValueReader(Protocol):
    """Decodes the values of one schema."""

    has_message_indexes: bool

    @property
    def outline(self) -> SchemaOutline: ...

    def read(self, value: bytes, position: int) -> object:
        """Decode the selected fields of the value that begins at `position`. Raises DamagedValueError."""
        ...

    def list_wire_types(self, root: str) -> tuple[WireType, ...]:
        """Return the type of the values with this root, and then the types inside it, or none if C cannot read it."""
        ...


class SchemaCache:
    """A thread-safe cache of registry schemas and their readers. Without a `folder` it keeps them in memory."""

    def __init__(self, folder: Path | None = None) -> None:
        self.folder = folder
        self.missing_observers: list[Callable[[Collection[SchemaId]], None]] = []
        self.waiters: list[Callable[[Collection[SchemaId]], bool]] = []
        self._lock = Lock()
        self._texts: dict[SchemaId, SchemaText] = {}
        self._texts_length = 0
        # A string is the error message for a reader that could not be built.
        self._readers: dict[tuple[SchemaId, tuple[Target, ...]], ValueReader | str] = {}
        self._kinds: Mapping[SchemaId, SchemaKind] = {}
        # Whether a Protobuf schema uses editions, by id.
        self._editions: dict[SchemaId, bool] = {}
        if folder is not None and folder.is_dir():
            names = [path.name.partition(".") for path in folder.iterdir()]
            self._kinds = {
                int(name) if name.isdecimal() else name: SchemaKind(kind)
                for name, _, kind in names
                if (name.isdecimal() or SCHEMA_GUID.fullmatch(name)) and kind in set(SchemaKind)
            }

    @property
    def kinds(self) -> Mapping[SchemaId, SchemaKind]:
        """The format of each cached schema, by id. The mapping is replaced on a change, never modified."""
        return self._kinds

    def add(self, schema_id: SchemaId, kind: SchemaKind, schema: SchemaText) -> None:
        """Write a schema to the cache. This blocks. Raises OSError, or UnreadableSchemaError if the cache is full."""
        assert self is not NO_SCHEMAS, "the shared empty cache must stay empty"
        if len(self._kinds) >= SCHEMAS_MAX:
            raise UnreadableSchemaError(f"the schema cache has reached its limit of {SCHEMAS_MAX} schemas")
        if self.folder is None:
            self._texts[schema_id] = schema
        else:
            _write_schema(self.folder / f"{schema_id}.{kind}", schema)
        with self._lock:
            self._readers = {key: one for key, one in self._readers.items() if key[0] != schema_id}
            self._kinds = {**self._kinds, schema_id: kind}

    def discard(self, ids: Iterable[SchemaId]) -> None:
        """Forget schemas. This blocks. Raises OSError."""
        with self._lock:
            gone = {one: self._kinds[one] for one in ids if one in self._kinds}
            self._kinds = {one: kind for one, kind in self._kinds.items() if one not in gone}
            self._readers = {key: one for key, one in self._readers.items() if key[0] not in gone}
            for schema_id, kind in gone.items():
                self._editions.pop(schema_id, None)
                text = self._texts.pop(schema_id, SchemaText(""))
                if self.folder is not None:
                    self._texts_length -= len(text.text) + sum(map(len, text.references))
                    (self.folder / f"{schema_id}.{kind}").unlink(missing_ok=True)

    def claim(self, owner: str) -> None:
        """Forget all schemas if they came from another registry than `owner`. This blocks. Raises OSError."""
        if self.folder is None:
            return
        marker = self.folder / f"{owner}.owner"
        if marker.exists():
            return
        with self._lock:
            self._kinds, self._readers, self._editions = {}, {}, {}
            self._texts, self._texts_length = {}, 0
        self.folder.mkdir(parents=True, exist_ok=True)
        for path in self.folder.iterdir():
            path.unlink()
        marker.touch()

    def reader(self, schema_id: SchemaId, targets: tuple[Target, ...] = ()) -> ValueReader:
        """Return a reader of the `targets` for a cached Avro or Protobuf schema. Raises UnreadableSchemaError."""
        with self._lock:
            if (found := self._readers.get((schema_id, targets))) is None:
                try:
                    found = self._make_reader(schema_id, targets)
                except UnreadableSchemaError as error:
                    found = str(error)
                if len(self._readers) >= READERS_MAX:
                    self._readers.clear()
                self._readers[schema_id, targets] = found
        if isinstance(found, str):
            raise UnreadableSchemaError(found)
        return found

    def get_compiled_reader(self, schema_id: SchemaId, targets: tuple[Target, ...]) -> ValueReader | None:
        """Return a reader only if it is in memory. This never blocks."""
        return None if isinstance(found := self._readers.get((schema_id, targets)), str) else found

    def find_outline(self, schema_id: SchemaId) -> SchemaOutline | None:
        """Return the outline of a schema, or None unless it is a usable Avro or Protobuf schema. This blocks."""
        with suppress(UnreadableSchemaError):
            if self._kinds.get(schema_id, SchemaKind.JSON) is not SchemaKind.JSON:
                return self.reader(schema_id).outline
        return None

    def read_text(self, schema_id: SchemaId) -> SchemaText:
        """Return a cached schema. This blocks. Raises UnreadableSchemaError."""
        with self._lock:
            return self._load_text(schema_id)

    def can_read(self, schema_id: SchemaId) -> bool:
        """Return whether the schema is cached and usable now, which it may not have been when a run was written."""
        kind = self._kinds.get(schema_id)
        if kind is None or kind is SchemaKind.JSON:
            return kind is not None
        try:
            self.reader(schema_id)
        except UnreadableSchemaError:
            return False
        return True

    def try_load(self, schema_id: SchemaId) -> bool:
        """Load a schema, and return False if it is not cached or its file is unreadable. This blocks."""
        with self._lock, suppress(UnreadableSchemaError):
            if self._kinds.get(schema_id) is not SchemaKind.JSON:
                self._load_text(schema_id)
            return True
        return False

    def has_protobuf_editions(self) -> bool:
        """Return whether a known Protobuf schema uses editions rather than proto2 or proto3. Blocks."""
        for schema_id, kind in self._kinds.items():
            if kind is SchemaKind.PROTOBUF and schema_id not in self._editions:
                with suppress(UnreadableSchemaError):
                    reader = self.reader(schema_id)
                    self._editions[schema_id] = isinstance(reader, ProtobufReader) and reader.is_edition
        return True in self._editions.values()

    def reload(self, ids: Collection[SchemaId]) -> None:
        """Reload schemas that another process could not read. This blocks. Raises OSError.

        A damaged file is written again if its schema is in memory. Otherwise the schema is forgotten.
        """
        with self._lock:
            for schema_id in [one for one in ids if one in self._texts and one in self._kinds]:
                if self.folder is not None:
                    _write_schema(self.folder / f"{schema_id}.{self._kinds[schema_id]}", self._texts[schema_id])
            self._readers = {key: one for key, one in self._readers.items() if key[0] not in ids}
        for schema_id in ids:
            self.can_read(schema_id)

    def _make_reader(self, schema_id: SchemaId, targets: tuple[Target, ...]) -> ValueReader:
        """Compile a reader for a schema. Raises UnreadableSchemaError."""
        schema = self._load_text(schema_id)
        reader_class = AvroReader if self._kinds[schema_id] is SchemaKind.AVRO else ProtobufReader
        return reader_class(schema.text, schema.references, Selection.of(targets))

    def _load_text(self, schema_id: SchemaId) -> SchemaText:
        """Return a schema from memory or from its file. The caller holds the lock. Raises UnreadableSchemaError."""
        if (kind := self._kinds.get(schema_id)) is None:
            raise UnreadableSchemaError("it is no longer cached")
        if self.folder is None or schema_id in self._texts:
            return self._texts[schema_id]
        try:
            schema = msgspec.json.decode((self.folder / f"{schema_id}.{kind}").read_bytes(), type=SchemaText)
        except (OSError, msgspec.DecodeError) as error:
            # It counts as unknown from now on, until it is fetched again.
            self._kinds = {one: kind for one, kind in self._kinds.items() if one != schema_id}
            raise UnreadableSchemaError(f"its cache file cannot be read: {error}") from error
        length = self._texts_length + len(schema.text) + sum(map(len, schema.references))
        if length <= TEXTS_LENGTH_MAX:
            self._texts[schema_id], self._texts_length = schema, length
        return schema


def _write_schema(path: Path, schema: SchemaText) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_name(f"{path.name}.tmp")
    with temporary.open("wb") as file:
        file.write(msgspec.json.encode(schema))
        file.flush()
        sync_file(file.fileno())
    temporary.rename(path)


def is_built_in_form(schema_id: SchemaId) -> bool:
    """Return whether a built-in registry could have assigned this id or GUID."""
    return isinstance(schema_id, str) or schema_id in BUILT_IN_IDS


def sort_schema_ids(ids: Iterable[SchemaId]) -> list[SchemaId]:
    """Sort schema ids, with numbers before GUIDs."""
    return sorted(ids, key=lambda one: (isinstance(one, str), one))


NO_SCHEMAS: Final = SchemaCache()
