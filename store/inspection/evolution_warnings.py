"""Warnings about attributes that read their field in only some of a topic's writer schemas.

Only versions of the same record type are compared, because a topic may have several types with different fields.
Protobuf has no aliases, so a message that may be a renamed one is compared too, and the user decides.

A field that some versions simply lack was added or removed, which is ordinary evolution. Its warning is advice, unless
the field has a default: a reader must then use that (Avro, "Schema Resolution"; protobuf.dev, "Default Field Values").
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import replace
from itertools import chain
from typing import Final, NamedTuple

from ..decoding.outlines import NULL_TYPE, Member, Outline, TypeKind, Writer, find_inner_renames
from ..decoding.resolution import Resolution, find_branch, is_bound_to, resolve, resolve_cases
from ..decoding.table_versions import parse_avro_version
from ..model.bindings import NULL, OTHER_TYPE, Binding
from ..model.field_paths import FieldPath
from ..model.fields import AttributeType, Field
from ..model.schema import Schema
from .documents import to_printable
from .field_binder import bind_field, change_branch, find_renamed_symbols, list_family, select_roots
from .fix_commands import is_assignable, topics_command
from .topic_warnings import TopicWarning, make_warning
from .value_counts import list_affected
from .warning_codes import WarningCode

LISTED_IDS_MAX: Final = 5
_SOURCE_CHANGE: Final = "the source table has changed, so "


class EvolutionWarning(NamedTuple):
    """A warning that concerns the records of the `affected` writers."""

    warning: TopicWarning
    affected: frozenset[Writer]


class _Finding(NamedTuple):
    code: WarningCode
    state: str
    cause: str
    advice: str
    command: str | None = None
    affects_result: bool = True


def find_evolution_warnings(
    topic: str, schema: Schema, roots: Mapping[Writer, Outline], by_name: Container[Writer] = ()
) -> Iterator[EvolutionWarning]:
    """Compare the writers of a topic's records, which `roots` has oldest first.

    The writers in `by_name` have stored values from before data format 8, for which their own aliases did not count.
    """
    for column in [one for one in schema.attributes if one not in schema.computed]:
        field = schema.field(column)
        own = select_roots(field, roots)
        compared = set[str]()
        for root in own.values():
            if not root.names or root.names[0] in compared or not resolve(field, root).is_found:
                continue
            bound_names = field.binding.records if field.binding and is_bound_to(field, root) else ()
            names = list_family([*root.names, *bound_names], [*own.values()])
            names += _list_renamed(field, names, [*own.values()])
            compared.update(names)
            family = {writer: one for writer, one in own.items() if one.names and one.names[0] in names}
            # An attribute has one binding, so a new one would take it away from the other type.
            bound = [writer for writer, one in own.items() if is_bound_to(field, one)]
            may_bind = not bound or any(one in family for one in bound)
            if (found := _compare(topic, schema, column, family, by_name, may_bind=may_bind)) is not None:
                yield found
            if field.kind is AttributeType.JSON and (found := _compare_contents(topic, schema, column, family)):
                yield found


def add_evolution_warnings(others: Iterable[TopicWarning], evolved: Sequence[EvolutionWarning]) -> list[TopicWarning]:
    """Add warnings about writers. They replace those about absent fields, for which they have the better remedy."""
    added = [change.warning for change in evolved]
    explained = {warning.attribute for warning in added if warning.problem == "missing"}
    # A record that has the field under another spelling shows that it was not simply added or removed.
    proven = {warning.attribute for warning in added if warning.affects_result}

    def is_explained(warning: TopicWarning) -> bool:
        is_absence = warning.code in {WarningCode.MISSING_FIELD.text, WarningCode.SPARSE_FIELD.text}
        is_weaker = warning.attribute in proven or not warning.affects_result
        return is_absence and is_weaker and warning.attribute in explained

    return [*(warning for warning in others if not is_explained(warning)), *added]


def omit_source_changes(warnings: Iterable[TopicWarning]) -> list[TopicWarning]:
    """Omit the warnings that some versions of a source table lack a column. `__latest` checks its own rows for that."""
    return [warning for warning in warnings if not warning.cause.startswith(_SOURCE_CHANGE)]


def _is_source_column(field: Field, roots: Iterable[Outline]) -> bool:
    """Return whether a field is a whole column of a table in each of these types."""
    versions = [None if root.siblings else parse_avro_version(root) for root in roots]
    for version in versions:
        # `__latest` compares the versions of other connectors only if they have the same name.
        if version is None or not (version.is_change_event or version.is_from_debezium):
            return False
        is_whole_column = len(field.path.steps) == len(version.root) + 1
        if version.name_column(field) is None or not is_whole_column:
            return False
    return True


def _list_renamed(field: Field, names: Sequence[str], roots: Sequence[Outline]) -> list[str]:
    """Return the other Protobuf messages that may be earlier or later names of these."""
    listed = field.binding.records if field.binding else ()
    if any(OTHER_TYPE + one in listed for one in names):
        return []
    family = [one for one in roots if one.siblings and one.names[0] in names]
    others = [
        one for one in roots if one.siblings and not {one.names[0], OTHER_TYPE + one.names[0]} & {*names, *listed}
    ]
    found = (
        other.names[0]
        for other in others
        if not any(other.names[0] in one.siblings or one.names[0] in other.siblings for one in family)
        and any(_is_wire_compatible(one, other) for one in family)
    )
    return [*dict.fromkeys(found)]


def _is_wire_compatible(first: Outline, second: Outline) -> bool:
    own, other = ({one.number: one.encoding for one in root.get_members().values()} for root in (first, second))
    shared = own.keys() & other.keys()
    return bool(shared) and all(own[one] == other[one] for one in shared)


def _bind_family(field: Field, roots: Sequence[Outline]) -> tuple[Field, list[str]]:
    """Bind a field to all of these roots. Also return the messages that only their encoding connects with it."""
    fresh = bind_field(field, roots)
    added = [*dict.fromkeys(one.names[0] for one in roots if one.siblings and not is_bound_to(fresh, one))]
    if fresh.binding is None or not added:
        return fresh, []
    binding = replace(fresh.binding, records=(*fresh.binding.records, *added))
    return bind_field(replace(fresh, binding=binding), roots), added


def _list_relevant(
    field: Field, roots: Mapping[Writer, Outline], holders: AbstractSet[str]
) -> dict[Writer, list[Resolution]]:
    """Resolve a field, without the union branches that have it in no version."""

    def is_relevant(case: Resolution) -> bool:
        if case.is_found or not case.route:
            return True
        branch = case.parents[case.route[-1][0]]
        return branch is not None and not holders.isdisjoint(branch.names)

    return {writer: [*filter(is_relevant, resolve_cases(field, root))] for writer, root in roots.items()}


def _list_holders(field: Field, roots: Sequence[Outline]) -> set[str]:
    """Return all names of the nested records through which some version has the field."""
    cases = [one for root in roots for one in resolve_cases(field, root)]
    records = [*{tuple(one.names): one for case in cases for one in case.parents[1:] if one is not None}.values()]
    names = (name for case in cases if case.is_found for one in case.parents[1:] if one for name in one.names)
    return {*list_family(names, records)}


def _accept_null(binding: Binding, case: Resolution, step_count: int) -> Binding:
    """Add `default null` for the step that a resolution lacks."""
    index, levels = find_branch(binding, case.parents), step_count - len(case.members)
    if index is None and case.route and (record := case.parents[case.route[-1][0]]) is not None:
        index = len(binding.branches)
        binding = replace(binding, branches=(*binding.branches, Binding(tuple(record.names))))
    return change_branch(
        binding, index, lambda one: replace(one, defaults=(*one.defaults, *[NULL] * (levels - len(one.defaults))))
    )


def _compare(
    topic: str,
    schema: Schema,
    column: str,
    roots: Mapping[Writer, Outline],
    by_name: Container[Writer],
    *,
    may_bind: bool,
) -> EvolutionWarning | None:
    field = schema.field(column)
    fresh, added = _bind_family(field, [*roots.values()])
    holders = _list_holders(fresh, [*roots.values()])
    now, then = _list_relevant(field, roots, holders), _list_relevant(fresh, roots, holders)
    for writer in (one for one in roots if one in by_name and field.binding is None):
        now[writer] = [one._replace(is_found=one.steps == field.path.steps) for one in now[writer]]
    wrong = [
        (writer, old, new)
        for writer, root in roots.items()
        for old in now[writer]
        for new in then[writer]
        if all(one == other for one, other in zip(old.route, new.route, strict=False))
        and _is_wrong(old, new, is_bound=is_bound_to(field, root) and bool(root.siblings))
    ]
    symbols = find_renamed_symbols(one for cases in now.values() for one in cases)
    enums = [writer for writer, cases in now.items() if symbols and any(one.symbols for one in cases)]
    if not (affected := [*dict.fromkeys([*(writer for writer, _, _ in wrong), *enums])]):
        return None
    key = schema.key_of(column)
    nulls = [one for cases in then.values() for one in cases if not one.is_found and one.default is None]
    for one in nulls:
        binding = fresh.binding or Binding(tuple(dict.fromkeys(root.names[0] for root in roots.values())))
        fresh = replace(fresh, binding=_accept_null(binding, one, len(field.path.steps)))
    declaration = replace(schema.declaration(column), column=None, binding=fresh.binding).text
    command = None
    if may_bind and is_assignable(key, declaration):
        command = topics_command("alter", topic, ["--attribute", f"{key}={declaration}"])
        advice = f"To declare it again for all of them, run: {command}"
        if nulls:
            advice = f"If it has another name there, add `alias NAME` before `default`. {advice}"
    else:
        advice = "Declare a second attribute for these records."
    if added:
        marks = "".join(f",{OTHER_TYPE}{one}" for one in added)
        advice = (
            f"If {' or '.join(added)} is another message type and not a renamed one, declare the attribute with"
            f" `{marks}` after the name of its own type. Otherwise: {advice}"
        )
    is_type_change = all(old.is_found and old.steps == new.steps for _, old, new in wrong)
    state = "reads another field" if all(old.is_found for _, old, _ in wrong) else "lacks its value"
    state = "has renamed enum symbols" if not wrong else "is base64" if is_type_change else state
    causes = [_describe(field, then, has_types=is_type_change)] if wrong else []
    causes += [f"enum value {one} is {' or '.join(symbols[one])}" for one in [*symbols][:LISTED_IDS_MAX]]
    cause = to_printable(", and ".join(causes))
    is_absence = bool(wrong) and not symbols and not any(new.is_found for _, _, new in wrong)
    if is_absence and _is_source_column(field, roots.values()):
        cause = _SOURCE_CHANGE + cause
    code = WarningCode.EVOLVED_TYPE if is_type_change else WarningCode.EVOLVED_FIELD
    having = [case for cases in then.values() for case in cases if case.is_found]
    is_rightly_null = not any(old.is_found or new.has_default for _, old, new in wrong)
    is_ordinary = is_absence and is_rightly_null and all(_is_plain_absence(new, having) for _, _, new in wrong)
    # Without a command, no declaration of this attribute would end an error.
    finding = _Finding(code, state, cause, advice, command, affects_result=not is_ordinary and command is not None)
    return _make_warning(topic, schema, column, affected, finding, len(roots))


def _is_plain_absence(lacking: Resolution, having: Sequence[Resolution]) -> bool:
    """Return whether a version's record lacks a field, and has none that may be the same one under another name."""
    depth = len(lacking.members)
    record = lacking.parents[depth]
    if record is None:  # The parent has another type.
        return False
    if record.siblings:  # In Protobuf, a renamed field keeps its number, and would have been found.
        return True
    own_members = record.get_members()
    for case in having:
        if depth >= len(case.members):
            continue
        parent, member = case.parents[depth], case.members[depth]
        if parent is None or member is None or member.name in own_members:
            continue
        dropped = [own for name, own in own_members.items() if name not in parent.get_members()]
        if any(not _list_kinds(own).isdisjoint(_list_kinds(member)) for own in dropped):
            return False
    return True


def _list_kinds(member: Member) -> set[TypeKind]:
    return {outline.kind for outline in member.list_types() if outline is not NULL_TYPE}


def _compare_contents(
    topic: str, schema: Schema, column: str, roots: Mapping[Writer, Outline]
) -> EvolutionWarning | None:
    """Report renames inside a `json` attribute, which keeps the names of each writer schema."""
    field = schema.field(column)
    types = {
        writer: own
        for writer, root in roots.items()
        if (own := [kind for one in resolve_cases(field, root) for kind in one.types])
    }
    newest = next(reversed(types.values()), ())
    renames = {writer: found for writer, own in types.items() if (found := find_inner_renames(own, newest))}
    if not renames:
        return None
    pairs = [*dict.fromkeys(chain(*renames.values()))][:LISTED_IDS_MAX]
    cause = to_printable(", and ".join(f"{old} is now {new}" for old, new in pairs))
    advice = (
        "A `json` attribute keeps the names of each writer schema. To have one name in all versions, declare the inner"
        " field as an attribute of its own, and query that instead."
    )
    finding = _Finding(WarningCode.EVOLVED_CONTENTS, "contains earlier names of fields or enum symbols", cause, advice)
    return _make_warning(topic, schema, column, [*renames], finding, len(roots))


def _make_warning(
    topic: str, schema: Schema, column: str, affected: Sequence[Writer], finding: _Finding, total: int
) -> EvolutionWarning:
    warning = make_warning(
        finding.code,
        topic=topic,
        attribute=column,
        columns=list_affected(schema, [column]),
        count=len(affected),
        total=total,
        cause=finding.cause,
        command=finding.command,
        affects_result=finding.affects_result,
        message=f"Attribute {column!r} {finding.state} in the records of topic {topic} that were written with"
        f" {_format_schemas(affected)}: {finding.cause}. {finding.advice}",
    )
    return EvolutionWarning(warning, frozenset(affected))


def _is_wrong(now: Resolution, then: Resolution, *, is_bound: bool) -> bool:
    """Return whether a value is null without the declaration saying so, or a new binding would find another.

    With `is_bound`, a Protobuf field number has settled which field is meant.
    """
    if not now.is_found:
        return then.is_found or now.default is None
    if now.steps != then.steps and not is_bound:
        return True
    return then.is_found and now.is_base64 and not then.is_base64


def _describe(field: Field, resolutions: Mapping[Writer, Sequence[Resolution]], *, has_types: bool) -> str:
    groups: dict[str, list[Writer]] = {}
    for writer, found in ((writer, one) for writer, cases in resolutions.items() for one in cases):
        name = FieldPath(found.steps, field.path.part).text if found.is_found else "absent"
        if has_types and found.is_found:
            name += " (string)" if TypeKind.TEXT in found.kinds else " (bytes)"
        if found.route and found.route[-1][1]:
            name += f" (branch {found.route[-1][1]})"
        groups.setdefault(name, []).append(writer)
    return f"the field is {', and '.join(f'{name} in {_format_schemas(same)}' for name, same in groups.items())}"


def _format_schemas(writers: Sequence[Writer]) -> str:
    ids = [*dict.fromkeys(str(one.schema_id) for one in writers)]
    more = f" and {len(ids) - LISTED_IDS_MAX} more" if len(ids) > LISTED_IDS_MAX else ""
    return f"schema{'s' * (len(ids) > 1)} {', '.join(ids[:LISTED_IDS_MAX])}{more}"
