r"""Makes keys, values and headers meet text as UTF-8 (docs/decisions/0137).

DuckDB's own casts escape every byte beyond ASCII, so that the key "Köln" would be the text 'K\xC3\xB6ln'. Where bytes
are used as text, they get the conversion of `syntax/byte_texts.py`. Where they are compared with text, the text is
converted instead, so that the store's filters and probes see a plain key.
"""

from collections.abc import Sequence
from functools import cached_property, partial
from typing import Final

from ..analysis.functions import Flow, Trait, get_row, select_names
from ..analysis.lineage import Reach, iter_values
from ..analysis.types import RECORD_COLUMNS, Kind, TypeFinder, get_cast_target, is_cast_to_texts, list_choices
from ..binding.bindings import Column, Join, Relation
from ..syntax.byte_texts import (
    escape_bytes,
    format_bytes,
    make_bytes,
    make_text,
    parse_bytes,
    resolve_pattern_escapes,
    resolve_printable_escapes,
)
from ..syntax.constant_times import get_arguments, read_text
from ..syntax.expressions import (
    get_function,
    list_alike,
    make_call,
    make_integer,
    make_reference,
    make_string,
    replace_node,
    wrap,
)
from ..syntax.nested_byte_texts import has_nested_bytes, make_nested_texts
from ..syntax.syntax_tree import Json, fold_name, get_node, get_nodes, get_strings, get_text
from .draft import Draft
from .header_members import list_header_documents
from .modifier_nesting import make_subquery, select_all

_TEXT_FUNCTIONS: Final = select_names(Trait.TAKES_TEXT)
_TEXT_OR_LIST_FUNCTIONS: Final = frozenset(("concat", "contains"))
_SERIALIZING_FUNCTIONS: Final = select_names(Trait.SERIALIZES)
_FORMATTING_FUNCTIONS: Final = select_names(Trait.FORMATS)
_AGGREGATING_FUNCTIONS: Final = frozenset(("aggregate", "array_aggr", "array_aggregate", "list_aggr", "list_aggregate"))
_SEARCHING_FUNCTIONS: Final = select_names(Trait.SEARCHES)
_ESCAPING_LIKES: Final = frozenset(("ilike_escape", "like_escape", "not_ilike_escape", "not_like_escape"))
_REGEX_FUNCTIONS: Final = select_names(Trait.REGEX)
_COMPARED: Final = "(compared)"


def convert_record_texts(draft: Draft) -> bool:
    r"""Convert between text and the bytes of a key, a value or a header as UTF-8.

    Before:
        SELECT median(n) FROM events WHERE _key = 'Köln'
    After:
        SELECT median(n) FROM events WHERE _key = '\x4B\xC3\xB6\x6C\x6E'
    """
    columns = draft.statement.columns
    has_records = bool(draft.schemas or draft.others)
    reads_bytes = has_records and (columns is None or not RECORD_COLUMNS.isdisjoint(columns))
    if not reads_bytes and not any(get_cast_target(one) == Kind.BLOB for one in draft.binding.expressions):
        return False
    conversions = _Conversions(draft, reads_bytes=reads_bytes)
    conversions.collect()
    if conversions.untyped:
        conversions.fetch_types()
        conversions.collect()
    return conversions.apply()


class _Conversions:
    """The changes that a statement needs. They are collected first, because a change outdates the binding."""

    def __init__(self, draft: Draft, *, reads_bytes: bool) -> None:
        self._draft = draft
        self._reads_bytes = reads_bytes
        self._types = TypeFinder(draft.binding, draft.inputs)
        self.untyped: list[Json] = []
        """The operands whose type only DuckDB knows."""
        self._probe_casts: dict[int, str] = {}
        """The casts with which DuckDB can bind the statement before it is changed."""
        self._type_trees: dict[int, Json] = {}
        self._containers: dict[int, Json] = {}
        """The lists, structs and maps with bytes that become text, by their ids."""
        self._casts: list[Json] = []
        self._blobs: list[Json] = []
        self._texts: list[Json] = []
        self._literals: list[tuple[Json, str]] = []
        self._subqueries: list[Json] = []
        self._joins: list[tuple[Relation, Join]] = []

    def collect(self) -> None:
        for changes in (self._casts, self._blobs, self._texts, self._literals, self._subqueries, self._joins):
            changes.clear()
        self._containers.clear()
        for node in self._draft.binding.expressions:
            if node["class"] == "CAST":
                self._visit_cast(node)
            elif self._reads_bytes:
                self._visit_use(node)
        decoded_ids = {id(one) for one in self._casts if get_cast_target(one) == Kind.TEXT}
        decoded_ids.update(map(id, self._blobs), self._containers)
        if decoded_ids:
            for node in self._draft.binding.expressions:
                self._visit_search(node, decoded_ids)
        for query in self._draft.binding.queries:
            self._joins += [(query, join) for join in query.joins if self._needs_condition(join, query)]

    def fetch_types(self) -> None:
        self._type_trees = self._draft.find_type_trees(self.untyped, self._probe_casts)
        self._types.add_planned(self._type_trees)

    def apply(self) -> bool:
        for query, join in self._joins:
            self._replace_using(join, query)
        for node in self._casts:
            make = make_text if get_cast_target(node) == Kind.TEXT else make_bytes
            replace_node(node, make(get_node(node, "child")))
        for node in self._blobs:
            wrap(node, make_text)
        for number, node in self._containers.items():
            wrap(node, partial(make_nested_texts, kind=self._type_trees[number]))
        for node in self._texts:
            wrap(node, make_bytes)
        for node, text in self._literals:
            replace_node(node, make_string(text) if node["class"] == "CONSTANT" else _override_parameter(node, text))
        for subquery in self._subqueries:
            rows = make_subquery(get_node(subquery, "node")) | {"alias": _COMPARED, "column_name_alias": [_COMPARED]}
            subquery["node"] = select_all(rows) | {"select_list": [make_bytes(make_reference(_COMPARED))]}
        changes = (
            self._joins,
            self._casts,
            self._blobs,
            self._containers,
            self._texts,
            self._literals,
            self._subqueries,
        )
        return any(changes)

    def _find_type(self, operand: Json) -> Kind:
        kind = self._types.find_kind(operand)
        if kind == Kind.UNKNOWN:
            self.untyped.append(operand)
        return kind

    def _is_record_bytes(self, operand: Json) -> bool:
        return self._reads_bytes and self._types.may_be_record_bytes(operand) and self._find_type(operand) == Kind.BLOB

    def _visit_cast(self, node: Json) -> None:
        target, child = get_cast_target(node), get_node(node, "child")
        # The columns of a star have several types, which `make_text` tells apart.
        is_star = self._reads_bytes and child["class"] == "STAR"
        decodes = target == Kind.TEXT and (is_star or self._is_record_bytes(child))
        encodes = target == Kind.BLOB and self._find_type(child) == Kind.TEXT
        if decodes or encodes:
            self._casts.append(node)
        elif target == Kind.BLOB:
            self._convert_to_bytes(child)
        elif is_cast_to_texts(node):
            self._convert_elements(child)

    def _visit_use(self, node: Json) -> None:
        name = get_function(node) or (get_text(node, "function_name") if node["class"] == "WINDOW" else "")
        if name in _TEXT_FUNCTIONS or name in _TEXT_OR_LIST_FUNCTIONS:
            self._visit_text_function(name, get_arguments(node))
        elif name in _SERIALIZING_FUNCTIONS:
            for argument in get_arguments(node):
                self._convert_to_text(argument)
                self._convert_elements(argument)
        elif name in _AGGREGATING_FUNCTIONS:
            self._visit_list_aggregate(get_arguments(node))
        elif name == "||":
            self._visit_concatenation(get_arguments(node))
        elif node.get("subquery_type") == "ANY":
            self._visit_subquery(node)
        elif name == "nullif":
            self._visit_nullif(get_arguments(node))
        elif name in {"lag", "lead"}:
            self._visit_choices(get_arguments(node)[::2])  # The value and the default.
        elif list_choices(node):
            self._visit_choices(list_choices(node))
        else:
            self._visit_comparison(list_alike(node))

    def _visit_text_function(self, name: str, arguments: Sequence[Json]) -> None:
        for argument in arguments:
            self._convert_to_text(argument)
            if name in _FORMATTING_FUNCTIONS:
                self._convert_elements(argument)
        if name in _TEXT_FUNCTIONS and arguments:
            self._probe_casts[id(arguments[0])] = Kind.TEXT.value

    def _visit_list_aggregate(self, arguments: Sequence[Json]) -> None:
        aggregate = read_text(arguments[1], self._draft.inputs) if len(arguments) > 1 else None
        if fold_name(aggregate or "") in _FORMATTING_FUNCTIONS:
            self._convert_elements(arguments[0])

    def _visit_nullif(self, arguments: Sequence[Json]) -> None:
        """Convert the second argument, because the first is also the result."""
        if arguments and self._types.find_kind(arguments[0]) in {Kind.TEXT, Kind.LITERAL}:
            self._convert_to_text(arguments[-1])
        else:
            self._visit_comparison(arguments)

    def _visit_search(self, node: Json, decoded_ids: set[int]) -> None:
        """Keep the meaning of DuckDB's escapes in text that is compared with a record's text, or is searched in it."""
        name = get_function(node)
        if name in _SEARCHING_FUNCTIONS or name in _ESCAPING_LIKES or name in _REGEX_FUNCTIONS:
            operands = get_arguments(node)[:2]
        elif node.get("subquery_type") == "ANY":
            operands = [get_node(node, "child"), node]
        else:
            operands = [] if list_choices(node) else list_alike(node)
        values = iter_values(operands, self._draft.binding, Reach.CHARACTERS, leaf_ids=decoded_ids)
        parts = {id(value): value for value in values if not isinstance(value, Column)}
        if decoded_ids.isdisjoint(parts):
            return
        is_backslash_like = name in _ESCAPING_LIKES and self._read_escaped(get_arguments(node)[-1]) == "\\"
        doubles_backslashes = is_backslash_like or name in _REGEX_FUNCTIONS
        resolve = resolve_pattern_escapes if doubles_backslashes else resolve_printable_escapes
        changed_ids = {*map(id, self._casts), *(id(literal) for literal, _ in self._literals)}
        for part in parts.values():
            if id(part) in changed_ids:
                continue
            if self._casts_other_bytes(part):
                self._casts.append(part)
            elif self._read_escaped(part):
                self._set_literal(part, resolve(self._read_escaped(part)))

    def _visit_concatenation(self, operands: Sequence[Json]) -> None:
        if any(map(self._types.may_be_record_bytes, operands)):
            kinds = {self._find_type(one) for one in operands}
            if kinds - {Kind.BLOB, Kind.UNKNOWN, Kind.NULL}:
                for operand in operands:
                    self._convert_to_text(operand)

    def _visit_choices(self, operands: Sequence[Json]) -> None:
        """Make the result text if a choice is text. With literals alone it is a BLOB, as in DuckDB."""
        if not any(map(self._types.may_be_record_bytes, operands)):
            return
        kinds = {self._find_type(one) for one in operands}
        if Kind.TEXT in kinds:
            for operand in operands:
                self._convert_to_text(operand)
        elif Kind.BLOB in kinds:
            for operand in operands:
                self._convert_to_bytes(operand)

    def _visit_comparison(self, operands: Sequence[Json]) -> None:
        escaped = [one for one in operands if self._read_escaped(one) or self._casts_other_bytes(one)]
        if escaped and any(map(self._is_record_text, operands)):
            # These have DuckDB's escapes, and must still equal the text of the same bytes.
            for operand in escaped:
                if operand["class"] == "CAST":
                    self._casts.append(operand)
                else:
                    self._set_literal(operand, format_bytes(parse_bytes(self._read_escaped(operand))))
            return
        if not any(map(self._types.may_be_record_bytes, operands)):
            if any(self._types.find_kind(one) == Kind.BLOB for one in operands):
                # DuckDB would cast the text back to a BLOB, which fails beyond ASCII.
                self._texts += filter(self._is_record_text, operands)
            return
        texts = [one for one in operands if self._may_need_bytes(one)]
        blobs = [one for one in operands if any(other is not one for other in texts) and self._is_record_bytes(one)]
        for operand in texts:
            if blobs:
                self._convert_to_bytes(operand)
            elif self._types.find_kind(operand) == Kind.UNKNOWN and len(texts) > 1:
                self.untyped.append(operand)

    def _visit_subquery(self, node: Json) -> None:
        """Convert the text side of IN, ANY or ALL."""
        child, subquery = get_node(node, "child"), get_node(node, "subquery")
        query = next((one for one in self._draft.binding.queries if one.node is subquery["node"]), None)
        if query is None or len(query.columns) != 1:
            return
        [column] = query.columns
        item = column.expression
        if self._is_record_bytes(child):
            if item is not None and self._find_type(item) != Kind.BLOB:
                self._probe_casts[id(item)] = Kind.BLOB.value
            if self._types.find_kind(column) == Kind.TEXT:
                self._subqueries.append(subquery)
        elif self._may_need_bytes(child):
            is_binary = self._types.find_kind(column) == Kind.BLOB if item is None else self._is_record_bytes(item)
            if is_binary:
                self._convert_to_bytes(child)

    def _convert_to_text(self, operand: Json) -> None:
        if self._is_record_bytes(operand):
            self._blobs.append(operand)
            self._probe_casts[id(operand)] = Kind.TEXT.value

    def _convert_elements(self, container: Json) -> None:
        """Convert the bytes in a list, a struct or a map that is about to become text.

        If a call builds it right here, its arguments are converted, which needs no plan.
        """
        if not get_function(container) or get_row(container).flow not in {Flow.LISTS, Flow.PACKS}:
            self._convert_container(container)
            return
        elements = get_arguments(container)
        if container.get("distinct"):  # DuckDB allows DISTINCT only with an order by the arguments.
            orders = get_nodes(get_node(container, "order_bys"), "orders")
            elements += [get_node(order, "expression") for order in orders]
        for element in elements:
            self._convert_to_text(element)
            self._convert_elements(element)

    def _convert_container(self, container: Json) -> None:
        if not (self._reads_bytes and self._types.may_contain_record_bytes(container)):
            return
        if any(container is document for document in self._header_documents):
            return  # `read_header_members` decodes these.
        if id(container) not in self._type_trees:
            self.untyped.append(container)
        elif has_nested_bytes(self._type_trees[id(container)]):
            self._containers[id(container)] = container

    @cached_property
    def _header_documents(self) -> list[Json]:
        return list_header_documents(self._draft)

    def _convert_to_bytes(self, operand: Json) -> None:
        if not self._may_need_bytes(operand):
            return
        self._probe_casts[id(operand)] = Kind.BLOB.value
        if operand["class"] == "CONSTANT":
            self._set_literal(operand, escape_bytes(parse_bytes(read_text(operand, self._draft.inputs) or "")))
        elif self._find_type(operand) in {Kind.TEXT, Kind.LITERAL}:
            self._texts.append(operand)

    def _may_need_bytes(self, operand: Json) -> bool:
        """Return whether an operand may be text that DuckDB's cast to BLOB rejects."""
        text = read_text(operand, self._draft.inputs)
        if text is None:
            return self._types.find_kind(operand) in {Kind.TEXT, Kind.UNKNOWN}
        return not text.isascii() or "\\" in text

    def _read_escaped(self, operand: Json) -> str:
        """Return the text of a literal or a parameter if it has a backslash, or else an empty string."""
        text = read_text(operand, self._draft.inputs) or ""
        return text if "\\" in text else ""

    def _set_literal(self, literal: Json, text: str) -> None:
        if text != read_text(literal, self._draft.inputs):
            self._literals.append((literal, text))

    def _is_record_text(self, operand: Json) -> bool:
        """Return whether an operand is the cast of a record's bytes to text, or a column that has only such casts."""
        values = [one.expression or {} for one in self._draft.binding.list_origins(operand)] or [operand]
        return all(
            get_cast_target(one) == Kind.TEXT and self._is_record_bytes(get_node(one, "child")) for one in values
        )

    def _casts_other_bytes(self, operand: Json) -> bool:
        """Return whether an operand casts a BLOB to text that does not come from a record, such as `unhex(id)`."""
        if get_cast_target(operand) != Kind.TEXT:
            return False
        child = get_node(operand, "child")
        return self._types.find_kind(child) == Kind.BLOB and not self._types.may_be_record_bytes(child)

    def _needs_condition(self, join: Join, query: Relation) -> bool:
        """Return whether USING compares bytes with text, in a join whose merged columns are those of its left side."""
        pairs = [*zip(join.partners, join.using, strict=True)]
        if not any(
            {self._types.find_kind(left), self._types.find_kind(right)} == {Kind.BLOB, Kind.TEXT}
            for left, right in pairs
        ):
            return False
        names = {fold_name(one.name) for one in join.using}
        other_names = {fold_name(one.name) for other in query.joins if other is not join for one in other.using}
        has_aliases = all(one.source is not None and one.source.alias for pair in pairs for one in pair)
        is_plain = join.node["join_type"] in {"INNER", "LEFT"} and join.node.get("ref_type") == "REGULAR"
        return is_plain and has_aliases and names.isdisjoint(other_names)

    def _replace_using(self, join: Join, query: Relation) -> None:
        """Turn USING into ON, and keep the meaning of the merged names and of stars."""
        binding = self._draft.binding
        stars = [one for one in query.expressions if one["class"] == "STAR" and not one.get("relation_name")]
        conditions: list[Json] = []
        for left, right in zip(join.partners, join.using, strict=True):
            is_mixed = {self._types.find_kind(left), self._types.find_kind(right)} == {Kind.BLOB, Kind.TEXT}
            first, second = (
                make_bytes(_qualify(one)) if is_mixed and self._types.find_kind(one) == Kind.TEXT else _qualify(one)
                for one in (left, right)
            )
            conditions.append({"class": "COMPARISON", "type": "COMPARE_EQUAL", "left": first, "right": second})
            for node in binding.expressions:
                column = binding.columns.get(id(node))
                if column is not None and right in column.merged:
                    node["column_names"] = _qualify(left)["column_names"]
            for star in stars:
                if fold_name(right.name) not in map(fold_name, get_strings(star, "exclude_list")):
                    table, name = get_strings(_qualify(right), "column_names")
                    hidden: Json = {"table": table, "column": name}
                    star["qualified_exclude_list"] = [*get_nodes(star, "qualified_exclude_list"), hidden]
        del join.node["using_columns"]
        conjunction: Json = {"class": "CONJUNCTION", "type": "CONJUNCTION_AND", "children": conditions}
        join.node["condition"] = conjunction if len(conditions) > 1 else conditions[0]


def _override_parameter(parameter: Json, text: str) -> Json:
    """Return a text in place of a parameter, which stays in the statement because DuckDB rejects excess values."""
    return make_call("concat", make_call("left", {**parameter}, make_integer(0)), make_string(text))


def _qualify(column: Column) -> Json:
    assert column.source is not None
    return make_reference(column.name, column.source.alias)
