"""Outlines of Avro and Protobuf schemas: the names, numbers, aliases and defaults of their fields.

Types may be recursive, so an outline computes what it contains on demand.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from itertools import islice
from typing import Final, NamedTuple, Protocol

WRITERS_MAX: Final = 100
"""The number of writers that a run or a live partition lists."""
ROOT_CHARACTERS_MAX: Final = 256
# The number of pairs of types that `find_inner_renames` compares.
COMPARED_TYPES_MAX: Final = 10_000
WHOLE_VALUE: Final = -1


class TypeKind(Enum):
    """`ANY` is a type whose content the schema does not describe, such as Protobuf's `Struct`."""

    RECORD = auto()
    LIST = auto()
    MAP = auto()
    TEXT = auto()
    BYTES = auto()
    ANY = auto()
    OTHER = auto()


class Member(NamedTuple):
    """A field of a record or message. `list_types` returns its type, or the branches of its union.

    `read_default` returns the content (`store.decoding.selection`) that a reader uses for data without the field, or
    None. `may_be_unset` means that a message can lack the field although its schema has it. Fields with the
    same `encoding` can read each other's values.
    """

    name: str
    list_types: Callable[[], Sequence["Outline"]]
    read_default: Callable[[], object]
    number: int = 0
    aliases: Sequence[str] = ()
    may_be_unset: bool = False
    encoding: str = ""


@dataclass(frozen=True, slots=True, eq=False)
class Outline:
    """A type. A record has its name and its aliases in `names`, and a list or map has the types of its items.

    `tag` is the full name of an Avro record, `siblings` are the message types that a Protobuf message's schema knows,
    and `symbols` are the numbers and names of a Protobuf enum. `is_from_connect` says that a converter of Kafka Connect
    has made an Avro record.
    """

    kind: TypeKind
    names: Sequence[str] = ()
    get_members: Callable[[], Mapping[str, Member]] = dict[str, Member]
    list_items: Callable[[], Sequence["Outline"]] = tuple
    tag: str = ""
    siblings: Collection[str] = ()
    symbols: Sequence[tuple[int, str]] = ()
    is_from_connect: bool = False


NULL_TYPE: Final = Outline(TypeKind.OTHER)


class SchemaOutline(Protocol):
    """The *roots* of a schema, which are the types that a value can have. A root that is not a record has no name."""

    @property
    def roots(self) -> Mapping[str, Outline]:
        """The roots by name, the most likely one first."""
        ...

    def find_root(self, value: bytes, position: int) -> tuple[str, int]:
        """Return the name of a value's root, and the end of the bytes that choose it, or `WHOLE_VALUE`.

        Raises DamagedValueError.
        """
        ...


class Writer(NamedTuple):
    """The writer schema and the root with which some values or keys were written."""

    is_key: bool
    schema_id: int | str
    root: str


def find_inner_renames(old: Sequence[Outline], new: Sequence[Outline]) -> list[tuple[str, str]]:
    """Return both names of the fields and Protobuf enum values that are renamed inside two versions of a type."""
    found: list[tuple[str, str]] = []
    pending, seen = [(one, other, False) for one in old for other in new], set[tuple[object, ...]]()
    for first, second, is_inner in islice(pending, COMPARED_TYPES_MAX):
        # Avro's records match by name, and Protobuf's messages by the field that has them.
        is_other = bool(first.tag) and {*first.names}.isdisjoint(second.names)
        if is_other or first.kind is not second.kind or (key := (first.tag, *first.names, *second.names)) in seen:
            continue
        if first.names:
            seen.add(key)
        if is_inner:
            symbols = dict(second.symbols)
            found += [(name, symbols.get(number, name)) for number, name in dict(first.symbols).items()]
        members = second.get_members().values()
        heirs = {alias: one for one in members for alias in one.aliases} | {
            one.number or one.name: one for one in members
        }
        matched = [(one, heirs[at]) for one in first.get_members().values() if (at := one.number or one.name) in heirs]
        found += [(one.name, other.name) for one, other in matched]
        inner = [(first.list_items(), second.list_items()), *((a.list_types(), b.list_types()) for a, b in matched)]
        pending += [(one, other, True) for ones, others in inner for one in ones for other in others]
    return [(one, other) for one, other in dict.fromkeys(found) if one != other]


def limit_writers(writers: Iterable[Writer]) -> list[Writer]:
    """Return the last distinct writers, as many as a manifest may list."""
    return [one for one in dict.fromkeys(writers) if len(one.root) <= ROOT_CHARACTERS_MAX][-WRITERS_MAX:]
