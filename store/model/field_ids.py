"""The field ids of a topic's columns, by which Iceberg readers find them in runs. Pure.

The built-in columns have the ids 1 to 15. An attribute's id belongs to its *definition*, which determines its values.
A rename keeps the id, a new type, path or formula gets a new one, and no id is ever given to another definition.

The catalog assigns ids when it applies a schema change, so a definition's digest is part of the data format.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from hashlib import blake2b
from itertools import count
from typing import Final, NamedTuple

import msgspec

from .schema import ATTRIBUTE_COUNT_MAX, Schema

BUILT_IN_COUNT: Final = 15
HEADER_PATHS: Final = ("_headers.element", "_headers.element.key", "_headers.element.value")
DEFINITIONS_MAX: Final = 4 * ATTRIBUTE_COUNT_MAX


class AttributeDefinition(NamedTuple):
    """Determines the values of the attribute `key`. Without a `kind`, it is a placeholder in a table's name mapping."""

    key: str | None
    kind: str = ""
    source: str = ""

    @property
    def digest(self) -> str:
        return blake2b(msgspec.msgpack.encode(self), digest_size=8).hexdigest()


class FieldIds(msgspec.Struct, array_like=True, frozen=True):
    """The ids that a topic has assigned, up to `last_id`. The `HEADER_PATHS` have consecutive ones from `header_id` on.

    `by_digest` has those of definitions, least recently declared first. `attributes` are as in `Schema.of`.
    The records of data formats 8 to 11 may have a fourth field, a string, which is ignored.
    """

    header_id: int
    last_id: int
    by_digest: dict[str, int]

    @staticmethod
    def create(attributes: Mapping[str, str]) -> "FieldIds":
        """Number the nested fields last, as Iceberg catalogs do, so that an earlier export has the same ids."""
        first = FieldIds(0, BUILT_IN_COUNT, {}).extend(attributes)
        return FieldIds(first.last_id + 1, first.last_id + len(HEADER_PATHS), first.by_digest)

    def extend(self, attributes: Mapping[str, str]) -> "FieldIds":
        by_digest, new_ids = dict(self.by_digest), count(self.last_id + 1)
        for digest in list_digests(attributes):
            by_digest[digest] = by_digest.pop(digest, None) or next(new_ids)
        return FieldIds(self.header_id, next(new_ids) - 1, dict([*by_digest.items()][-DEFINITIONS_MAX:]))


def select_ids(assigned: FieldIds | None, attributes: Mapping[str, str]) -> list[int]:
    """Return the ids for a run, which are `header_id` and one for each attribute, or none unless all are assigned."""
    if assigned is None:
        return []
    found = [assigned.by_digest.get(one, 0) for one in list_digests(attributes)]
    return [assigned.header_id, *found] if all(found) else []


def define_columns(attributes: Mapping[str, str]) -> dict[str, AttributeDefinition]:
    """Return the definition of each attribute by column name."""
    if not attributes:
        return {}
    schema = Schema.of(attributes)
    texts = {schema.key_of(name): replace(schema.declaration(name), column=None).text for name in schema.attributes}
    columns: dict[str, AttributeDefinition] = {}
    for name, kind in schema.attributes.items():
        key, operands = schema.key_of(name), schema.computed[name].parts if name in schema.computed else ()
        columns[name] = AttributeDefinition(key, kind.value, "; ".join(texts.get(one, "") for one in (key, *operands)))
    return columns


def list_digests(attributes: Mapping[str, str]) -> Sequence[str]:
    """Return the digest of each attribute's definition."""
    return _list_digests(tuple(attributes.items()))


@lru_cache(maxsize=64)
def _list_digests(attributes: tuple[tuple[str, str], ...]) -> Sequence[str]:
    return [one.digest for one in define_columns(dict(attributes)).values()]
