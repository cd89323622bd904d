"""The contents of the schema registry, built from the records of `_schemas` in offset order.

Stored records need their schemas, so permanent deletion moves a schema to the hidden subject `HIDDEN_PREFIX + subject`,
where its version is its id, until `sweeper` frees it. Hidden subjects are never listed.
"""

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from .errors import RegistryCode, RegistryError
from .records import (
    CLEAR_SUBJECT,
    CONFIG,
    DELETE_SUBJECT,
    MODE,
    SCHEMA,
    RecordKey,
    RegistryRecord,
    SubjectConfig,
    SubjectDeletion,
    SubjectMode,
    SubjectVersion,
    compute_guid,
)

HIDDEN_PREFIX: Final = "__deleted."
CONTEXT_PREFIX: Final = ":."
LATEST: Final = -1
DEFAULT_LEVEL: Final = "BACKWARD"
READWRITE: Final = "READWRITE"
READONLY: Final = "READONLY"
READONLY_OVERRIDE: Final = "READONLY_OVERRIDE"
IMPORT: Final = "IMPORT"
MODES: Final = (READWRITE, READONLY, READONLY_OVERRIDE, IMPORT)
# The memory that an entry takes besides the bytes of its record.
ENTRY_BYTES: Final = 600


class RegistryState:
    """The subjects, schemas and settings. In `configs` and `modes`, the key None has the defaults.

    `size_bytes` estimates the memory in use. `unreadable_count` counts the records that were skipped because they are
    malformed or give an id a second schema, and `context_count` those that belong to a context.
    """

    def __init__(self) -> None:
        self.subjects: dict[str, dict[int, SubjectVersion]] = {}
        self.configs: dict[str | None, SubjectConfig] = {}
        self.modes: dict[str | None, str] = {}
        self.size_bytes = 0
        self.unreadable_count = 0
        self.context_count = 0
        self._uses: dict[int, dict[RecordKey, SubjectVersion]] = {}
        self._ids_by_guid: dict[str, int] = {}
        # For each entry, the bytes of its key as they were written, and its size.
        self._stored: dict[RecordKey, tuple[bytes, int]] = {}

    # Records

    def apply(self, record: RegistryRecord) -> None:
        try:
            key = msgspec.json.decode(record.key, type=RecordKey)
            if (key.subject or "").startswith(CONTEXT_PREFIX):
                self.context_count += key.keytype == SCHEMA
            else:
                self._apply(key, record)
        except msgspec.DecodeError, UnicodeError, RecursionError:
            self.unreadable_count += 1

    def make_record(self, key: RecordKey, value: msgspec.Struct | None) -> RegistryRecord:
        """Encode a record. An entry keeps its writer's spelling of the key, so that compaction replaces it."""
        stored = self._stored.get(key)
        encoded = None if value is None else msgspec.json.encode(value)
        return RegistryRecord(key.encode() if stored is None else stored[0], encoded)

    def export_records(self) -> dict[bytes, bytes]:
        """Return the values, by key, of a fully compacted topic with this state."""

        def get_value(key: RecordKey) -> msgspec.Struct:
            if key.keytype == SCHEMA:
                return self.subjects[key.subject or ""][key.version or 0]
            return self.configs[key.subject] if key.keytype == CONFIG else SubjectMode(self.modes[key.subject])

        return {encoded: msgspec.json.encode(get_value(key)) for key, (encoded, _) in self._stored.items()}

    def _apply(self, key: RecordKey, record: RegistryRecord) -> None:
        value = record.value
        if key.keytype == DELETE_SUBJECT and value is not None:
            deletion = msgspec.json.decode(value, type=SubjectDeletion)
            for one in [*self.subjects.get(deletion.subject, {}).values()]:
                if one.version <= deletion.version:
                    self._put(replace(one, deleted=True))
        elif key.keytype == CLEAR_SUBJECT and value is not None:
            for one in [*self.iter_versions(has_deleted=True)]:
                if one.deleted and key.subject in {None, one.subject}:
                    self._remove(one.key)
        elif key.keytype not in {SCHEMA, CONFIG, MODE}:
            return
        elif value is None:
            self._remove(key)
        elif self._set(key, value):
            size_bytes = len(record.key) + len(value) + ENTRY_BYTES
            self._stored[key] = record.key, size_bytes
            self.size_bytes += size_bytes

    def _set(self, key: RecordKey, value: bytes) -> bool:
        """Replace an entry, and return whether the value is valid. Raises: msgspec.DecodeError."""
        if key.keytype == CONFIG:
            config = msgspec.json.decode(value, type=SubjectConfig)
            self._remove(key)
            self.configs[key.subject] = config
        elif key.keytype == MODE:
            mode = msgspec.json.decode(value, type=SubjectMode).mode
            self._remove(key)
            self.modes[key.subject] = mode
        else:
            version = msgspec.json.decode(value, type=SubjectVersion)
            # `find_by_id` sorts the uses, which would take quadratic time for a schema that many subjects share.
            known = next(iter(self._uses.get(version.id, {}).values()), None)
            if version.key != key or (known is not None and known.schema != version.schema):
                self.unreadable_count += 1
                return False
            guid = version.guid or compute_guid(version) if known is None else known.guid
            self._remove(key)
            self._put(replace(version, guid=guid))
        return True

    def _put(self, version: SubjectVersion) -> None:
        self.subjects.setdefault(version.subject, {})[version.version] = version
        self._uses.setdefault(version.id, {})[version.key] = version
        self._ids_by_guid[version.guid or ""] = version.id

    def _remove(self, key: RecordKey) -> None:
        if (stored := self._stored.pop(key, None)) is None:
            return
        self.size_bytes -= stored[1]
        if key.keytype != SCHEMA:
            del (self.configs if key.keytype == CONFIG else self.modes)[key.subject]
            return
        assert key.subject is not None, "A stored version has a subject."
        assert key.version is not None, "A stored version has a number."
        version = self.subjects[key.subject].pop(key.version)
        if not self.subjects[key.subject]:
            del self.subjects[key.subject]
        del self._uses[version.id][key]
        if not self._uses[version.id]:
            del self._uses[version.id]
            if self._ids_by_guid.get(version.guid or "") == version.id:
                del self._ids_by_guid[version.guid or ""]

    # Schemas

    @property
    def id_count(self) -> int:
        return len(self._uses)

    def get_size_bytes(self, key: RecordKey) -> int:
        return self._stored[key][1]

    def copy_ids(self) -> frozenset[int | str]:
        """Return all ids and GUIDs."""
        return frozenset([*self._uses, *self._ids_by_guid])

    def list_uses(self, schema_id: int | str) -> list[SubjectVersion]:
        """Return the versions that have an id or GUID. Soft-deleted and then hidden ones come last."""
        uses = self._uses.get(self._ids_by_guid.get(schema_id, -1) if isinstance(schema_id, str) else schema_id, {})
        return sorted(uses.values(), key=lambda one: (is_hidden(one.subject), one.deleted, one.subject, one.version))

    def find_by_id(self, schema_id: int | str) -> SubjectVersion | None:
        """Return a version with this id or GUID, even if it is deleted."""
        return next(iter(self.list_uses(schema_id)), None)

    def iter_versions(self, *, has_deleted: bool = False) -> Iterator[SubjectVersion]:
        """Yield the versions of all subjects that are not hidden, sorted by subject and version."""
        for subject in sorted(self.subjects):
            if not is_hidden(subject):
                yield from self.list_versions(subject, has_deleted=has_deleted)

    def list_hidden(self) -> list[SubjectVersion]:
        return [one for subject, versions in self.subjects.items() if is_hidden(subject) for one in versions.values()]

    def list_references(self, version: SubjectVersion) -> list[SubjectVersion]:
        """Return the versions that a version references directly, as far as they exist."""
        found = (self.subjects.get(one.subject, {}).get(one.version) for one in version.references)
        return [one for one in found if one is not None]

    def follow_references(self, versions: Iterable[SubjectVersion]) -> list[SubjectVersion]:
        """Return the versions and all that they reference, each after its references."""
        found, seen = list[SubjectVersion](), set[RecordKey]()
        pending = [(one, False) for one in reversed([*versions])]
        while pending:
            version, is_followed = pending.pop()
            if is_followed:
                found.append(version)
            elif version.key not in seen:
                seen.add(version.key)
                pending += [(version, True), *((one, False) for one in self.list_references(version))]
        return found

    def list_referrers(self, version: SubjectVersion, *, has_deleted: bool = False) -> list[SubjectVersion]:
        return [
            one
            for one in self.iter_versions(has_deleted=has_deleted)
            if any((used.subject, used.version) == (version.subject, version.version) for used in one.references)
        ]

    # Subjects

    def list_subjects(self, *, has_deleted: bool = False) -> list[str]:
        return [*dict.fromkeys(one.subject for one in self.iter_versions(has_deleted=has_deleted))]

    def list_versions(self, subject: str, *, has_deleted: bool = False) -> list[SubjectVersion]:
        """Return a subject's versions, oldest first."""
        versions = self.subjects.get(subject, {})
        return [versions[one] for one in sorted(versions) if has_deleted or not versions[one].deleted]

    def get_versions(self, subject: str, *, has_deleted: bool = False) -> list[SubjectVersion]:
        """Return a subject's versions, oldest first. Raises RegistryError if it has none."""
        if not (versions := self.list_versions(subject, has_deleted=has_deleted)):
            raise RegistryError(RegistryCode.SUBJECT_NOT_FOUND, f"Subject '{subject}' not found.")
        return versions

    def get_version(self, subject: str, number: int, *, has_deleted: bool = False) -> SubjectVersion:
        """Return a version by its number or `LATEST`. Raises RegistryError if it does not exist."""
        versions = self.get_versions(subject, has_deleted=has_deleted)
        found = versions[-1] if number == LATEST else self.subjects[subject].get(number)
        if found is None or (found.deleted and not has_deleted):
            raise RegistryError(RegistryCode.VERSION_NOT_FOUND, f"Version {number} of subject '{subject}' not found.")
        return found

    # Settings

    def get_config(self, subject: str | None) -> SubjectConfig:
        """Return the settings that apply to a subject, or the defaults for None. It always has a level."""
        own, default = self.configs.get(subject, SubjectConfig()), self.configs.get(None, SubjectConfig())
        return own.inherit(default).inherit(SubjectConfig(DEFAULT_LEVEL))

    def get_mode(self, subject: str | None) -> str:
        default = self.modes.get(None, READWRITE)
        return default if default == READONLY_OVERRIDE else self.modes.get(subject, default)


def is_hidden(subject: str) -> bool:
    return subject.startswith(HIDDEN_PREFIX)
