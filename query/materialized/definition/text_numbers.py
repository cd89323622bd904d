"""Finds the columns of a materialized view that inherit the mark `schema.text.numbers` (docs/decisions/0135)."""

from collections.abc import Collection

from sharding.api.topics import Topic, TopicsApi
from sharding.topics.text_numbers import list_text_numbers
from store.model.fields import AttributeType
from store.model.identifiers import unquote_name
from store.model.schema import Schema

from ...sql.analysis.lineage import Reach, iter_values
from ...sql.binding.bindings import Column
from ...sql.stages.analysis import AnalyzedStatement
from ...sql.syntax.lexer import tokenize
from ...sql.syntax.syntax_tree import fold_name


def find_text_numbers(topics: TopicsApi, analyzed: AnalyzedStatement, source: Topic, schema: Schema) -> list[str]:
    """Return the keys of the strings in a view's `schema` whose order SQL would check in the view's query."""
    marked: dict[str, Collection[str]] = {}
    for table, name in analyzed.statement.tables.items():
        topic = topics.find(name)
        if topic is not None:
            marked[table] = list_text_numbers(topic.configs, topic.schema)
    from_pattern = _list_pattern_columns(analyzed, source)

    def is_marked(leaf: Column) -> bool:
        if leaf.table in analyzed.clauses:
            return fold_name(leaf.name) in from_pattern
        return leaf.stored is not None and leaf.stored.stored in marked.get(leaf.table, ())

    copies = set[str]()
    for column in analyzed.binding.queries[0].columns:
        leaves = iter_values([column], analyzed.binding, Reach.EDITS)
        if any(isinstance(leaf, Column) and is_marked(leaf) for leaf in leaves):
            copies.add(fold_name(column.name))
    return [key for key, kind in schema.members.items() if kind is AttributeType.STRING and fold_name(key) in copies]


def _list_pattern_columns(analyzed: AnalyzedStatement, source: Topic) -> set[str]:
    """Return the folded names of the groups and measures of MATCH_RECOGNIZE that read a marked attribute."""
    marked = {fold_name(column) for column in list_text_numbers(source.configs, source.schema)}
    columns = set[str]()
    for clause in analyzed.clauses.values():
        columns |= marked.intersection(map(fold_name, clause.by))
        for name, expression in clause.measures.items():
            names = (fold_name(unquote_name(token.text)) for token in tokenize(expression) if token.is_name)
            if not marked.isdisjoint(names):
                columns.add(fold_name(name))
    return columns
