"""The outline of an Avro schema. Sources: Avro 1.12, "Records", "Aliases" and "Schema Resolution"."""

import struct
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Any, Final, cast

from ..encoding.varints import encode_varint, read_varint
from ..errors import CorruptBatchError, DamagedValueError
from .outlines import NULL_TYPE, Member, Outline, TypeKind

DEFAULT_KEY: Final = "timesplit.default"
"""Replaces the key `default` throughout a schema, because fastavro rejects some defaults that registries accept."""
RECORD_TYPES: Final = ("record", "error")

_Definition = Mapping[str, Any]
_ReadScalar = Callable[[bytes, int], tuple[object, int]]
_INVALID: Final = (TypeError, ValueError, KeyError, OverflowError, RecursionError, struct.error, DamagedValueError)


class AvroOutline:
    """Implements `SchemaOutline`. `define` resolves a type's name, and `find_reader` gives a scalar type's reader."""

    def __init__(
        self,
        top_level: object,
        define: Callable[[object], _Definition],
        find_reader: Callable[[_Definition], _ReadScalar | None],
    ) -> None:
        self._define = define
        self._find_reader = find_reader
        branches = self._list_types(top_level)
        names, firsts = [one.names[0] if one.names else "" for one in branches], dict[str, int]()
        # Records of different namespaces may share a name, and each needs a root of its own.
        self._names = [
            f"{one} {at}" if one and firsts.setdefault(one, at) != at else one for at, one in enumerate(names)
        ]
        self._is_union = isinstance(top_level, list)
        self.roots: Final = {
            name: one for name, one in zip(self._names, branches, strict=True) if name or one.kind is TypeKind.LIST
        }

    def find_root(self, value: bytes, position: int) -> tuple[str, int]:
        try:
            index, end = read_varint(value, position, len(value)) if self._is_union else (0, position)
            return self._names[index], end
        except (CorruptBatchError, IndexError) as error:
            raise DamagedValueError("the value has no valid union index") from error

    def _list_types(self, kind: object) -> Sequence[Outline]:
        return [self._outline(self._define(one)) for one in list_branches(kind)]

    def _outline(self, schema: _Definition) -> Outline:
        match schema["type"]:
            case "record" | "error":
                # Records match by their unqualified names.
                names = [one.rpartition(".")[2] for one in (schema["name"], *_list_aliases(schema))]
                get_members = cache(partial(self._get_members, schema))
                is_from_connect = "connect.name" in schema
                return Outline(TypeKind.RECORD, names, get_members, tag=schema["name"], is_from_connect=is_from_connect)
            case "array":
                return Outline(TypeKind.LIST, list_items=cache(partial(self._list_types, schema["items"])))
            case "map":
                return Outline(TypeKind.MAP, list_items=cache(partial(self._list_types, schema["values"])))
            case "null":
                return NULL_TYPE
            case "string":
                return Outline(TypeKind.TEXT)
            case name:
                return Outline(TypeKind.BYTES if name == "bytes" and "logicalType" not in schema else TypeKind.OTHER)

    def _get_members(self, record: _Definition) -> Mapping[str, Member]:
        return {
            str(one["name"]): Member(
                str(one["name"]),
                cache(partial(self._list_types, one["type"])),
                partial(self._read_default, one),
                aliases=_list_aliases(one),
                encoding=self._name_type(one["type"]),
            )
            for one in record["fields"]
        }

    def _name_type(self, kind: object) -> str:
        """Return a text that is equal for equal types, whether or not they are optional."""
        names: list[str] = []
        for branch in map(self._define, list_branches(kind)):
            if branch["type"] == "null":
                continue
            parts = (branch.get(key) for key in ("type", "logicalType", "connect.name"))
            names.append(" ".join(map(str, parts)))
        return ", ".join(names)

    def _read_default(self, field: _Definition) -> object:
        try:
            return self._convert(field["type"], field[DEFAULT_KEY])
        except _INVALID:
            return None

    def _convert(self, kind: object, value: Any) -> object:  # noqa: ANN401 - untyped JSON
        """Convert a default to the content of the first branch that it matches. Raises ValueError."""
        for branch in list_branches(kind):
            with suppress(*_INVALID):
                return self._convert_branch(self._define(branch), value)
        raise ValueError(value)

    def _convert_branch(self, schema: _Definition, value: Any) -> object:  # noqa: ANN401 - untyped JSON
        kind = schema["type"]
        if kind == "array" and isinstance(value, list):
            return [self._convert(schema["items"], one) for one in cast("list[object]", value)]
        if kind in ("map", *RECORD_TYPES) and isinstance(value, dict):
            given = {"default" if key == DEFAULT_KEY else key: one for key, one in cast("_Definition", value).items()}
            if kind == "map":
                return {key: self._convert(schema["values"], one) for key, one in given.items()}
            return {
                one["name"]: self._convert(one["type"], given.get(one["name"], one.get(DEFAULT_KEY)))
                for one in schema["fields"]
            }
        if kind == "enum" and isinstance(value, str):
            return cast("object", value)
        if (read := self._find_reader(schema)) is None:
            raise ValueError(value)
        # The reader of written values applies the logical type.
        return read(_encode_scalar(kind, value), 0)[0]


def _encode_scalar(kind: str, value: object) -> bytes:
    """Encode a default as a value is written. Raises ValueError if it has another type."""
    match kind, value:
        case "null", None:
            return b""
        case "boolean", bool():
            return bytes([value])
        case "int" | "long", int() if not isinstance(value, bool) and -(1 << 63) <= value < 1 << 63:
            return encode_varint(value)
        case "float" | "double", int() | float() if not isinstance(value, bool):
            return struct.pack("<f" if kind == "float" else "<d", value)
        case "string" | "bytes" | "fixed", str():
            data = value.encode("utf-8" if kind == "string" else "latin-1")
            return data if kind == "fixed" else encode_varint(len(data)) + data
        case _:
            raise ValueError(value)


def list_branches(kind: object) -> Sequence[object]:
    """Flatten a union. Only an imported schema can have one union in another."""
    if not isinstance(kind, list):
        return [kind]
    return [branch for one in cast("list[object]", kind) for branch in list_branches(one)]


def _list_aliases(named: _Definition) -> list[str]:
    aliases = named.get("aliases")
    return [one for one in cast("list[object]", aliases) if isinstance(one, str)] if isinstance(aliases, list) else []
