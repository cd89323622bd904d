"""Resolves an attribute's path to the field that it means in one writer schema.

Each step is found by its Protobuf number if the attribute's binding has one. Otherwise it is found by its name, and
then by the aliases of the binding and of the writer schema. Nothing but the declaration and that one schema counts.
Each record of a nested union is resolved on its own.
Sources: protobuf.dev, "Updating A Message Type" and "Default Field Values"; Avro 1.12, "Aliases".
"""

from base64 import b64decode
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec

from ..model.bindings import NULL, Binding
from ..model.field_paths import Step
from ..model.fields import AttributeType, Field
from .outlines import NULL_TYPE, Member, Outline, TypeKind
from .selection import Branch, Target, follow, read_utf8

PLANS_MAX: Final = 256
# Beyond this many combinations of branches along a path, the records of a union are resolved together.
CASES_MAX: Final = 1_024

# No record has this field. Selecting it still makes a reader return the record.
_ABSENT: Final = "\0"
_UNBOUND: Final = Binding(())


class Resolution(NamedTuple):
    """Where a writer schema has a field. `members` has the field of each step, or None for an index or a map key.

    Unless the field `is_found`, the last step is the one that the schema lacks. `default` is the JSON value that
    replaces a null, and `types` are the field's types. `parents` has the record in which each step was
    sought, and `route` the depth and tag of each union branch that a value must have. `symbols` has the number, the
    written name and the attribute's name of each enum value.
    """

    steps: tuple[Step, ...]
    members: Sequence[Member | None]
    is_found: bool
    default: str | None = None
    types: Sequence[Outline] = ()
    is_utf8: bool = False
    parents: Sequence[Outline | None] = ()
    route: tuple[tuple[int, str], ...] = ()
    symbols: Sequence[tuple[int, str, str]] = ()
    unsure_depth: int = -1
    """The number of steps to the innermost parent that may have another type than the path needs, or -1."""

    @property
    def kinds(self) -> frozenset[TypeKind]:
        return frozenset(one.kind for one in self.types)

    @property
    def renames(self) -> dict[str, str]:
        return {written: name for _, written, name in self.symbols if written != name}

    @property
    def is_base64(self) -> bool:
        return TypeKind.BYTES in self.kinds and TypeKind.TEXT not in self.kinds and not self.is_utf8

    @property
    def has_default(self) -> bool:
        return self.default not in {None, NULL}

    def make_text_converter(self) -> Callable[[object], object] | None:
        """Return a function that applies `utf8` and the renamed symbols to a content, if either is needed."""
        is_utf8, renames = self.is_utf8, self.renames

        def convert(content: object) -> object:
            content = decode_base64(content) if is_utf8 else content
            return renames.get(content, content) if isinstance(content, str) else content

        return convert if is_utf8 or renames else None

    def read(self, documents: Sequence[object]) -> list[object]:
        """Return the field's content in each selected document."""
        parents = follow(documents, self.steps[:-1])
        found = follow(parents, self.steps[-1:])
        if (convert := self.make_text_converter()) is not None:
            found = [*map(convert, found)]
        if not self.has_default:
            return found
        default = msgspec.Raw(self.default or NULL)
        pairs = zip(found, parents, strict=True)
        return [default if one is None and isinstance(parent, dict) else one for one, parent in pairs]


class Cases(NamedTuple):
    """The resolutions of a field, one for each combination of union branches along its path."""

    resolutions: Sequence[Resolution]

    def read(self, documents: Sequence[object]) -> list[object]:
        if not self.resolutions[0].route:
            return self.resolutions[0].read(documents)
        found: list[object] = [None] * len(documents)
        for case in self.resolutions:
            rows: Sequence[int] = range(len(documents))
            for depth, tag in case.route:
                pairs = zip(rows, follow([documents[row] for row in rows], case.steps[:depth]), strict=True)
                rows = [row for row, one in pairs if (one.tag if isinstance(one, Branch) else "") == tag]
            for row, content in zip(rows, case.read([documents[row] for row in rows]), strict=True):
                found[row] = content
        return found


class Plan(NamedTuple):
    """What to select from a root, and by index the fields whose content is not simply at their path."""

    targets: tuple[Target, ...]
    resolved: Mapping[int, Cases]


@lru_cache(maxsize=PLANS_MAX)
def make_plan(fields: tuple[Field, ...], root: Outline) -> Plan:
    resolved: dict[int, Cases] = {}
    targets: list[Target] = []
    for index, field in enumerate(fields):
        cases, paths = resolve_cases(field, root), [field.path.steps]
        if not all(_is_plain(field, one) for one in cases):
            resolved[index], paths = Cases(cases), [one.steps for one in cases]
        targets += [Target(one, field.kind is AttributeType.JSON) for one in paths]
    return Plan(tuple(targets), resolved)


def _is_plain(field: Field, found: Resolution) -> bool:
    if not found.is_found:
        # Without a binding, a path that the schema lacks selects nothing anyway.
        return field.binding is None
    return found.steps == field.path.steps and not (found.has_default or found.is_utf8 or found.renames)


def is_bound_to(field: Field, root: Outline) -> bool:
    return field.binding is not None and not {*field.binding.records}.isdisjoint(root.names)


def resolve(field: Field, root: Outline) -> Resolution:
    """Resolve a field in the first union branch that has it."""
    cases = resolve_cases(field, root)
    return next((one for one in cases if one.is_found), cases[0])


def resolve_cases(field: Field, root: Outline) -> list[Resolution]:
    """Resolve a field in each combination of the union branches along its path."""
    binding, path = field.binding if field.binding and is_bound_to(field, root) else _UNBOUND, field.path.steps
    start = Resolution((), (), is_found=True)
    cases = [*_walk(path, binding, [root], start, CASES_MAX)]
    # The attribute's own default is for versions without the field, not for the other branches of those with it.
    is_found = any(one.is_found for one in cases)
    return [
        one
        if one.is_found or one.default is not None or (is_found and one.route)
        else one._replace(default=_get_default(binding, len(path) - len(one.steps)))
        for one in cases
    ]


def find_branch(binding: Binding, parents: Sequence[Outline | None]) -> int | None:
    """Return the index of the binding's branch for the innermost of these records that has one."""
    records = [one for one in reversed(parents[1:]) if one is not None]
    found = (at for one in records for at, branch in enumerate(binding.branches) if {*branch.records} & {*one.names})
    return next(found, None)


def _walk(
    path: Sequence[Step], binding: Binding, types: Sequence[Outline], done: Resolution, cases_max: int
) -> Iterator[Resolution]:
    """Resolve the steps after those that are `done`, which have led to `types`."""
    if (depth := len(done.steps)) == len(path):
        yield _finish(binding, types, done)
        return
    step = path[depth]
    records = [one for one in types if one.kind is TypeKind.RECORD and isinstance(step, str)]
    if records and (count := len(records) + any(one.kind is TypeKind.MAP for one in types)) > 1:
        if count <= cases_max:
            others = [one for one in types if one.kind is not TypeKind.RECORD]
            for tag, own in [*((one.tag, [one]) for one in records), ("", others)]:
                chosen = done._replace(route=(*done.route, (depth, tag)))
                yield from _walk(path, binding, own, chosen, cases_max // count)
            return
        cases_max = 0
    done = done._replace(parents=(*done.parents, records[0] if records else None))
    branch = _UNBOUND if (at := find_branch(binding, done.parents)) is None else binding.branches[at]
    container = TypeKind.MAP if isinstance(step, str) else TypeKind.LIST
    if any(one.kind is not container and one is not NULL_TYPE and one not in records for one in types):
        done = done._replace(unsure_depth=depth)
    inner = [item for one in types if one.kind is container for item in one.list_items()]
    inner += [one for one in types if one.kind is TypeKind.ANY]
    names = replace(binding, aliases=(*branch.aliases, *binding.aliases), beside=(*branch.beside, *binding.beside))
    if (found := _find_members(records, str(step), depth, names)) or inner:
        member = found[0] if found else None
        done = done._replace(steps=(*done.steps, member.name if member else step), members=(*done.members, member))
        yield from _walk(
            path, binding, [*(one for each in found for one in each.list_types()), *inner], done, cases_max
        )
    else:
        default = _get_default(branch, len(path) - 1 - depth)
        yield done._replace(steps=(*done.steps, _ABSENT), is_found=False, default=default)


def _finish(binding: Binding, types: Sequence[Outline], done: Resolution) -> Resolution:
    last = done.members[-1] if done.members else None
    default = _get_default(binding, 0) if last is not None and last.may_be_unset else None
    written = dict(pair for one in types for pair in one.symbols)
    names = written | dict(binding.symbols) if written else {}
    symbols = [(number, written.get(number, str(number)), name) for number, name in names.items()]
    plain = done._replace(default=default, types=types, symbols=symbols)
    return plain._replace(is_utf8=True) if binding.is_utf8 and plain.is_base64 else plain


def decode_base64(content: object) -> object:
    """Return the text of a `bytes` field's content. Another branch of a union stays as it is."""
    with suppress(ValueError):
        return read_utf8(b64decode(content, validate=True)) if isinstance(content, str) else content
    return content


def _get_default(binding: Binding, level: int) -> str | None:
    return binding.defaults[level] if level < len(binding.defaults) else None


def _find_members(records: Sequence[Outline], name: str, depth: int, binding: Binding) -> list[Member]:
    """Return the field that a step means, from each record of a union that has it under the same name."""
    tables = [one.get_members() for one in records]
    number = binding.numbers[depth] if depth < len(binding.numbers) else 0
    found = [table[name] for table in tables if name in table]
    aliases = [one.steps[depth] for one in binding.aliases if depth < len(one.steps)]
    heirs = {one.steps[depth] for one in binding.beside if len(one.steps) == depth + 1}
    if heirs and found:
        # If two fields have swapped their names, both versions have both, and only the aliases tell them apart.
        others = (one for table in tables for one in table.values() if one.name != name)
        if not any(name in one.aliases or (one.name in heirs and one.name not in aliases) for one in others):
            found = []
    if found and (not number or found[0].number in {0, number}):
        return found
    members = [one for table in tables for one in table.values() if one.name not in heirs or one.name in aliases]
    # An alias that only leads to a deeper step does not override a number.
    names = [one for one in aliases if one != name or any(path.steps[depth:] == (name,) for path in binding.aliases)]
    matches = [one for one in members if number and one.number == number]
    matches = matches or [one for alias in names for one in members if one.name == alias]
    matches = matches or [one for one in members if not {name, *aliases}.isdisjoint(one.aliases)]
    return [one for one in matches if one.name == matches[0].name]
