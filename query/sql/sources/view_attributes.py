"""Gives views such as `t.__late` the attributes of their topic that a statement names.

As with undeclared fields, a star omits them, and an alias or another table's column of the same name wins. Statements
that read a view's `_value` rely on both.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from store.errors import InvalidQueryError
from store.inspection.topic_warnings import TopicWarning
from store.model.schema import Schema

from ..binding.binder import NO_USER, bind_names, check_spelling, is_required_user
from ..binding.bindings import Binding, HiddenName, Need, Reference, Source
from ..binding.statement import Statement
from ..syntax.expressions import is_aggregate
from ..syntax.syntax_tree import fold_name, walk
from .fields.messages import warn_hidden
from .fields.rewriting import NamedField, add_fields, find_providers


class ViewAttributes(NamedTuple):
    """A statement, the schemas of its topics and new tables, and warnings about hidden attributes."""

    statement: Statement
    schemas: Mapping[str, Schema | None]
    warnings: Sequence[TopicWarning]


def add_view_attributes(
    statement: Statement,
    schemas: Mapping[str, Schema | None],
    others: Mapping[str, Sequence[str]],
    views: Mapping[str, Schema | None],
) -> ViewAttributes:
    """Rewrite a statement in place, once `schemas` has its topics' undeclared fields. Raises: InvalidQueryError."""
    patterns = {name: one for name, one in others.items() if name not in views}
    binding = bind_names(statement.tree, {**schemas, **dict.fromkeys(views)}, patterns)
    lookup, references, hidden = partial(_find_attribute, views), list[Reference](), list[HiddenName]()
    for reference in binding.references:
        providers = [one for one, _ in find_providers(reference, lookup)]
        if not providers and is_required_user(reference):
            raise InvalidQueryError(NO_USER)
        names = [HiddenName(table, one.name, one.item.alias) for one in providers for table in one.item.relation.tables]
        names = [one for one in names if lookup(one.table, one.name)]
        if any(_keeps_meaning(binding, reference, one.item) for one in providers):
            hidden += names
            continue
        references.append(reference)
        for one in names:
            check_spelling(one.name, views[one.table])
    topics = {**statement.tables}
    declared = {topics[name]: one for name, one in views.items() if one}
    statement, columns = add_fields(statement, replace(binding, references=references), lookup)
    added = {name: declared[statement.tables[name]].only(one) for name, one in columns.items()}
    if added and binding.hidden:  # An alias no longer hides an attribute that has become a column.
        binding = bind_names(statement.tree, {**schemas, **dict.fromkeys(views), **added}, patterns)
        topics |= statement.tables
    hidden += [one for one in binding.hidden if _find_attribute(declared, topics[one.table], one.name)]
    warnings = [warn_hidden(topics[one.table], one) for one in dict.fromkeys(hidden) if not one.attribute]
    return ViewAttributes(statement, {**schemas, **added}, warnings)


def _find_attribute(views: Mapping[str, Schema | None], table: str, name: str) -> NamedField | None:
    if (schema := views.get(table)) is None:
        return None
    column = next((one for one in schema.attributes if fold_name(one) == fold_name(name)), None)
    return None if column is None else NamedField(column, schema.field(column))


def _keeps_meaning(binding: Binding, reference: Reference, view: Source) -> bool:
    """Return whether a name remains a function, a row or an outer column, although a view has that attribute.

    The outer column can be meant only if the subquery decodes `_value` itself, or combines the name with one of its own
    columns, as in `_key = symbol`. It is not meant if the subquery merely returns it, or uses no column of the view.
    """
    if reference.need is not Need.OUTER:
        return reference.need is Need.OPTIONAL
    if any(one.expression is reference.node for one in view.reader.columns):
        return False
    columns = binding.columns | binding.receivers
    if not (used := {one.name for one in columns.values() if one.source is view}) or "_value" in used:
        return bool(used)
    own = {at for at, one in columns.items() if one.source and one.source.reader is view.reader} | {*binding.results}
    seen = set[int]()
    for node in walk(view.reader.node):
        # The operands of AND and OR are independent, and so are those of `arg_max(price, _ts)`.
        if id(node) in seen or node.get("class") in {None, "CONJUNCTION", "WINDOW"} or is_aggregate(node):
            continue
        seen = {*map(id, walk(node))}
        if id(reference.node) in seen:
            return not own.isdisjoint(seen)
    return True
