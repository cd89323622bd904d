"""Makes undeclared fields columns of a statement's tables, without changing what its stars return. Pure.

Each reference to a topic that needs fields gets a table of its own, so that the other references keep their names and
their speed. A subquery or CTE with a star returns such a field as a last column, which the stars that read it exclude.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import NamedTuple, cast

from store.errors import InvalidQueryError
from store.model.fields import Field

from ...binding.binder import qualify_column
from ...binding.bindings import Binding, Candidate, Reference, Relation, Source, Star
from ...binding.statement import Statement
from ...syntax.expressions import make_reference
from ...syntax.syntax_tree import Json, fold_name, get_nodes, get_text, set_path, walk


class NamedField(NamedTuple):
    """A field, and its name as the records spell it."""

    name: str
    field: Field


FieldLookup = Callable[[str, str], NamedField | None]
"""Returns the field of a table that a name means, if one is known."""


class RewrittenStatement(NamedTuple):
    """A statement, and for each of its new tables the name by which each added column's field was looked up."""

    statement: Statement
    columns: Mapping[str, Mapping[str, str]]


def find_providers(reference: Reference, lookup: FieldLookup) -> list[tuple[Candidate, NamedField]]:
    """Return the candidates of a reference's first level that has the field. With several, the name is ambiguous."""
    for level in reference.levels:
        if found := [(one, named) for one in level if (named := _find_field(one.item, one.name, lookup)) is not None]:
            return found
    return []


def add_fields(statement: Statement, names: Binding, lookup: FieldLookup) -> RewrittenStatement:
    """Rewrite the statement's tree in place for the references that have a field. Raises: InvalidQueryError."""
    rewriter, bound = _Rewriter(statement.tree, lookup), set[int]()
    for reference in names.references:
        providers = find_providers(reference, lookup)
        for candidate, named in providers:
            column = rewriter.choose_column(named.name)
            rewriter.add_column(candidate.item.relation, column, candidate.name)
            set_path(reference.node, [*candidate.qualifier, column])
            if candidate.is_hidden:
                qualify_column(reference.node, [one.item for one, _ in providers], column)
            bound.add(id(reference.node))
    if not bound:
        return RewrittenStatement(statement, {})
    for node, item in names.whole_rows:
        if id(node) not in bound and (added := rewriter.added.get(item.relation)):
            raise InvalidQueryError(
                f"The field {next(iter(added))} is not an attribute, so its table cannot also be used as a value, by"
                " position, or with COLUMNS, NATURAL JOIN or UNPIVOT. Select the field in a subquery first."
            )
    for star in names.stars:
        rewriter.exclude_added(star)
    tables, columns, latest = dict(statement.tables), dict[str, Mapping[str, str]](), {*statement.latest}
    current = {*statement.current}
    for relation, added in rewriter.added.items():
        if relation.table:
            name = rewriter.make_name(f"{relation.table} (with fields)")
            relation.node.setdefault("alias", relation.table)
            relation.node.update(table_name=name, qualified_name={"path": [name]})
            tables[name], columns[name] = statement.tables[relation.table], added
            latest |= {name} if relation.table in latest else set()
            current |= {name} if relation.table in current else set()
    remaining = {get_text(node, "table_name") for node in walk(statement.tree)}
    tables = {name: topic for name, topic in tables.items() if name in remaining}
    rewritten = replace(statement, text=None, tables=tables, latest=latest & remaining, current=current & remaining)
    return RewrittenStatement(rewritten, columns)


def _find_field(item: Source, name: str, lookup: FieldLookup) -> NamedField | None:
    return next(filter(None, (lookup(table, name) for table in sorted(item.relation.tables))), None)


class _Rewriter:
    def __init__(self, tree: Json, lookup: FieldLookup) -> None:
        self.added: dict[Relation, dict[str, str]] = {}
        self._lookup = lookup
        self._taken = {
            fold_name(get_text(node, name)) for node in walk(tree) for name in ("table_name", "alias", "key")
        }
        self._spellings: dict[str, list[str]] = {}

    def choose_column(self, name: str) -> str:
        """Return the column for a field. As with attributes, the second of the fields `u` and `U` is `U_2`."""
        spellings = self._spellings.setdefault(fold_name(name), [])
        spellings += [] if name in spellings else [name]
        return f"{name}_{number + 1}" if (number := spellings.index(name)) else name

    def add_column(self, relation: Relation, column: str, name: str) -> None:
        if column in (added := self.added.setdefault(relation, {})):
            return
        added[column] = name
        origins = [one for one in relation.origins if _find_field(one, name, self._lookup)]
        for one in origins:
            self.add_column(one.relation, column, name)
        if origins:
            item = make_reference(column)
            if len(relation.sources) > 1 and len(origins) == 1:
                set_path(item, [self._get_alias(origins[0]), column])
            get_nodes(relation.node, "select_list").append(item)

    def exclude_added(self, star: Star) -> None:
        excluded = cast("list[str]", star.node.get("exclude_list", []))
        replaced = {fold_name(get_text(entry, "key")) for entry in get_nodes(star.node, "replace_list")}
        for item in star.items:
            for column in self.added.get(item.relation, ()):
                if fold_name(column) in replaced:
                    raise InvalidQueryError(
                        f"The field {column} is not an attribute, so a star omits it and REPLACE cannot change it."
                        f" Add the new value after the star instead, as in `SELECT *, … AS {column}`."
                    )
                if fold_name(column) in map(fold_name, excluded):
                    continue
                if star.is_in_join:
                    entry: Json = {"table": self._get_alias(item), "column": column}
                    star.node["qualified_exclude_list"] = [*get_nodes(star.node, "qualified_exclude_list"), entry]
                else:
                    star.node["exclude_list"] = excluded = [*excluded, column]

    def make_name(self, name: str) -> str:
        """Return a name that no table, CTE or alias of the statement has."""
        unique, number = name, 1
        while fold_name(unique) in self._taken:
            unique = f"{name} {(number := number + 1)}"
        self._taken.add(fold_name(unique))
        return unique

    def _get_alias(self, item: Source) -> str:
        if not item.alias and "alias" not in item.node:
            item.node["alias"] = self.make_name("subquery")
        return item.alias or get_text(item.node, "alias")
