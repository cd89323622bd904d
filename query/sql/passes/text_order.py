"""Fails a statement whose result depends on whether numbers in text are ordered as text or as numbers.

That concerns undeclared fields, and the string attributes that were chosen for numbers (docs/decisions/0135).

The check puts a *sort prefix* before each quoted number that the statement orders, and runs it twice over the same
snapshots: with one prefix for all numbers, and with a prefix that sorts by their value. The results must have the same
digest. Nothing else may distinguish the runs, so they have one thread, one `now()` and one random seed.

For example, both runs compute `max(price)` as `remove_sort_prefix(max(add_sort_prefix(price)))`. For "9.50" and
"10.25", the first run returns "9.50" and the second "10.25", so the statement fails.

A number's *shape* is its count of digits on each side of the point. Numbers of one shape have the same order in both
meanings, which saves the runs.

A word among numbers has no place in their order. If the scans have met one, the second run moves each word to the other
end, so the statement fails if its result depends on that place.

SUMMARIZE and ASOF JOIN with USING have no place for a prefix, so they fail unless all numbers have one shape.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from random import SystemRandom
from typing import Final, NamedTuple, cast

from sharding.errors import TimedOutError
from store.errors import InvalidQueryError
from store.inspection.documents import show_value

from ...decoding.fidelity import Fidelity
from ...number_texts import NUMBER, choose_cast
from ..analysis.functions import Trait, get_row
from ..analysis.lineage import Reach, iter_values
from ..binding.bindings import Binding, Column, Relation
from ..engine.executor import StatementExecutor
from ..engine.process import SqlConnection
from ..sources.fields.resolver import FieldResolver
from ..sources.fields.uses import INEQUALITY, list_pivot_expressions
from ..syntax.constant_times import get_arguments, read_text
from ..syntax.error_hints import OWN_ERROR_MARK
from ..syntax.errors import DuckDbError, SqlFault
from ..syntax.expressions import (
    NULL,
    get_function,
    get_integer,
    is_aggregate,
    iter_expressions,
    list_alike,
    list_sort_keys,
    make_call,
    make_integer,
    make_reference,
    move_receiver_to_arguments,
    replace_node,
    wrap,
)
from ..syntax.quoting import quote_name
from ..syntax.syntax_tree import Json, get_node, get_nodes, get_path, get_text, to_canonical_json
from .draft import Draft
from .modifier_nesting import nest_query

_ADD: Final = "add_sort_prefix"
"""The macro for sort keys and arguments, which keeps the text after the prefix."""
_ONLY: Final = "only_sort_prefix"
"""The macro for comparisons, in which two spellings of a number are equal."""
_REMOVE: Final = "remove_sort_prefix"
_START: Final = "0~quoted number~"
"""It fills the bytes that DuckDB sorts by radix, so the order of ties depends only on the outcome of comparisons."""
_MACRO: Final = """CREATE OR REPLACE TEMP MACRO {name}(operand) AS list_transform([operand], lambda v: CASE
    WHEN typeof(v) = 'VARCHAR' THEN cast_to_type(list_transform([v::VARCHAR], lambda x: {body})[1], v)
    WHEN typeof(v) LIKE '%VARCHAR%' THEN cast_to_type(list_aggregate(
        list_transform(string_split(to_json(v), '"'), lambda x: {body}), 'string_agg', '"')::JSON, v)
    ELSE v END)[1]"""
"""Applies `body` to text, or to each text in a nested value. Overloads would take every aggregate for text."""
_ALL_COLUMNS: Final[Json] = {"class": "STAR", "type": "STAR", "columns": True}

_Attribute = tuple[str, str]
"""The names of a table and of its column."""
_Results = Mapping[int, Sequence[Column]]
"""The result columns of each query, by the id of its node."""


class _Ordering(NamedTuple):
    """One place at which a statement orders values."""

    node: Json
    """The expression that orders its operands, or a key of the query's ORDER BY, or the node of the clause."""
    operands: Sequence[Json]
    """The operands of the expression that need a prefix. A method call stands for its own receiver."""
    values: Sequence[Json | Column]
    """The expressions and columns that supply the ordered values."""
    query: Relation | None = None
    """The query that `node` sorts, if that is a sort key."""
    clause: str = ""
    """The syntax that orders the values, if it has no place for a prefix."""


def watch_shapes(resolver: FieldResolver, binding: Binding) -> bool:
    """Return whether a statement orders quoted numbers. The scans then note the shapes of those. Blocks."""
    ordered = [field for ordering in _iter_orderings(binding) for field in _trace_fields(resolver, ordering, binding)]
    for field in ordered:
        # Digits beside words may be labels, such as "1", "2" and "3+". A mixed field gets `mixed_types` instead.
        are_labels = field.has_labels and (field.longest or "").isdigit()
        field.watches_words = not are_labels and not resolver.is_mixed(field)
        field.shape = _make_shape(field.longest)
    return bool(ordered)


def _trace_fields(resolver: FieldResolver, ordering: _Ordering, binding: Binding) -> dict[Fidelity, str]:
    """Return the undeclared fields of quoted numbers that one place orders, with their names."""
    quoted = resolver.trace_quoted_numbers(iter_values(ordering.values, binding, Reach.EDITS), binding)
    # An identifier is text, although it consists of digits, so its order is not in doubt.
    return {field: name for field, name in quoted.items() if not field.is_identifier}


def find_ordered_attributes(text_numbers: Mapping[str, Sequence[str]], binding: Binding) -> set[_Attribute]:
    """Return the attributes among `text_numbers`, which has columns by table, that a statement orders."""
    if not any(text_numbers.values()):
        return set()
    return {one for ordering in _iter_orderings(binding) for one in _trace_attributes(text_numbers, ordering, binding)}


def reject_ordered_attributes(draft: Draft) -> None:
    """Reject a materialized view that orders such an attribute, because its steps cannot compare both meanings."""
    names = sorted({column for _, column in find_ordered_attributes(draft.text_numbers, draft.binding)})
    if names:
        cause = f"The values of {' and '.join(names)} are numbers in text, so their order is ambiguous."
        raise InvalidQueryError(f"{cause} {_format_remedy(names, 'DECIMAL(38, 9)')}")


def _trace_attributes(
    text_numbers: Mapping[str, Sequence[str]], ordering: _Ordering, binding: Binding
) -> list[_Attribute]:
    return [
        (leaf.table, leaf.stored.name)
        for leaf in iter_values(ordering.values, binding, Reach.EDITS)
        if isinstance(leaf, Column) and leaf.stored and _is_text_number(text_numbers, leaf)
    ]


def _is_text_number(text_numbers: Mapping[str, Sequence[str]], leaf: Json | Column) -> bool:
    if not isinstance(leaf, Column) or leaf.stored is None:
        return False
    return leaf.stored.stored in text_numbers.get(leaf.table, ())


class OrderCheck:
    """The places where a statement orders the numbers in `fields` and `attributes`. Creating it blocks."""

    def __init__(self, draft: Draft, binding: Binding) -> None:
        self._draft = draft
        self._binding = binding
        self._orderings: list[_Ordering] = []
        self.fields: dict[Fidelity, str] = {}
        self.attributes: set[_Attribute] = set()
        for ordering in _iter_orderings(binding):
            fields = {} if draft.fields is None else _trace_fields(draft.fields, ordering, binding)
            attributes = _trace_attributes(draft.text_numbers, ordering, binding)
            if fields or attributes:
                self._orderings.append(ordering)
                self.fields |= fields
                self.attributes.update(attributes)

    @property
    def sorts_result(self) -> bool:
        """Whether quoted numbers sort the result, so that all records are read before its first row."""
        return any(ordering.query is self._binding.queries[0] for ordering in self._orderings)

    def may_differ(self) -> bool:
        """Return False if the rows that have been read so far are known to have the same order in both meanings."""
        return bool(self._find_words()) or any(map(self._mixes_shapes, self._orderings))

    def _find_words(self) -> dict[str, str]:
        """Return a word that has been read among the numbers, by the name of each field that has one."""
        return {name: field.word for field, name in self.fields.items() if field.word is not None}

    async def compare(self, executor: StatementExecutor, parameters: Sequence[object] | Mapping[str, object]) -> None:
        """Run both meanings, which changes the draft's tree and ends its running query.

        Raises: InvalidQueryError, TimedOutError.
        """
        names = sorted({*self.fields.values(), *(column for _, column in self.attributes)})
        examples = [field.longest or "" for field in self.fields]
        for attribute in sorted(self.attributes):
            examples += await executor.run(partial(_check_numbers, attribute=attribute))
        number_type = choose_cast(*examples)
        subject = f"The values of {' and '.join(names)} are text"
        remedy = _format_remedy(names, number_type)

        await executor.run(partial(_begin_check, number_type=number_type))
        digest_query = await executor.run(self._format_digest_query)
        seed = SystemRandom().random()

        def compute_digest(connection: SqlConnection, *, is_numeric: bool) -> object:
            connection.run(f"SET VARIABLE is_numeric = {is_numeric}")
            connection.run(f"SET VARIABLE moves_words = {is_numeric and bool(self._find_words())}")
            connection.compute("SELECT setseed(?)", [seed])
            try:
                return connection.query(digest_query, parameters).read_all().to_pylist()
            except DuckDbError as error:
                if error.fault is not SqlFault.STATEMENT:
                    raise
                # The rest of DuckDB's message quotes the rewritten statement, which the user has never seen.
                cause = str(error).partition("\n")[0]
                message = f"{subject}, and the check of their order as numbers failed ({cause}). {remedy}"
                raise DuckDbError(error.fault, f"{OWN_ERROR_MARK}{message}{OWN_ERROR_MARK}") from error

        async def run_whole_statement(step: Callable[[SqlConnection], object]) -> object:
            try:
                return await executor.run(step)
            except TimedOutError as error:
                cause = f"{subject}, so the whole result is computed to check their order before a row is sent"
                raise TimedOutError(f"{error} {cause}. A cast avoids that check. {remedy}") from error

        # The first run reads all the records that the statement needs, so the shapes are known only after it.
        text_digest = await run_whole_statement(partial(compute_digest, is_numeric=False))
        clause = await executor.run(lambda _: self._find_doubtful_clause())
        if clause:
            cause = f"{subject}, and their order as numbers may give a different result in {clause}"
            raise InvalidQueryError(f"{cause}, so select them with a cast in its input. {remedy}")

        def differs_as_numbers(connection: SqlConnection) -> bool:
            return self.may_differ() and compute_digest(connection, is_numeric=True) != text_digest

        if await run_whole_statement(differs_as_numbers):
            if words := self._find_words():
                name, word = min(words.items())
                cause = f"The values of {name} are numbers in text, but some are words such as {show_value(word)}"
                raise InvalidQueryError(f"{cause}, so their order is unknown. TRY_CAST makes those null. {remedy}")
            raise InvalidQueryError(f"{subject}, and their order as numbers gives a different result. {remedy}")
        await executor.run(lambda connection: connection.run("ROLLBACK"))

    def _iter_leaves(self, ordering: _Ordering) -> Iterator[Json | Column]:
        return iter_values(ordering.values, self._binding, Reach.EDITS)

    def _find_doubtful_clause(self) -> str:
        """Return a clause that orders words or several shapes and has no place for a prefix, or an empty string."""
        for ordering in self._orderings:
            if ordering.clause and (self._find_words() or self._mixes_shapes(ordering)):
                return ordering.clause
        return ""

    def _mixes_shapes(self, ordering: _Ordering) -> bool:
        """Return False if all ordered values are known to be numbers of one shape."""
        shapes: set[str | None] = set()
        for leaf in self._iter_leaves(ordering):
            leaf_shapes = self._list_shapes(leaf)
            if leaf_shapes:
                shapes.update(leaf_shapes)
            elif not ordering.clause:
                # Only the two runs can decide on other values. A clause cannot be run twice, so it ignores them.
                shapes.add(None)
        return len(shapes) > 1 or None in shapes

    def _list_shapes(self, leaf: Json | Column) -> list[str | None]:
        """Return the shapes of the quoted numbers in a column or a constant. None stands for no single shape."""
        if _is_text_number(self._draft.text_numbers, leaf):
            return [None]  # The scans note the shapes only of undeclared fields.
        if isinstance(leaf, Column):
            fields = self._draft.find_quoted_numbers([leaf], self._binding)
            return [field.shape for field in fields]
        text = read_text(leaf, self._draft.inputs) or ""
        return [_make_shape(text)] if re.match(NUMBER, text) else []

    def _format_digest_query(self, connection: SqlConnection) -> str:
        """Add the prefixes to the draft's tree, and return a query for the digest of its result."""
        self._pin_column_names(connection)
        self._add_prefixes()
        statement = self._draft.parser.format_sql(connection, self._draft.tree)

        # A sum ignores the order of the rows, so they are numbered if the statement asks for an order.
        is_sorted = any(map(_list_query_keys, self._binding.queries))
        row = "row(row_number() OVER (), *COLUMNS(*))" if is_sorted else "row(*COLUMNS(*))"
        rows = f"SELECT {row}::VARCHAR AS r FROM ({statement})"  # noqa: S608 - DuckDB has formatted it
        return f"SELECT sum(hash(r)) FROM ({rows})"  # noqa: S608

    def _pin_column_names(self, connection: SqlConnection) -> None:
        """Give an alias to each column that is named after its text, because an outer query may use that name."""
        for item in self._binding.list_unnamed():
            if item["class"] != "POSITIONAL_REFERENCE":
                item["alias"] = self._draft.parser.format_expression(connection, item)

    def _add_prefixes(self) -> None:
        marked_keys: dict[Relation, list[Json]] = {}
        for ordering in self._orderings:
            if ordering.query is not None:
                marked_keys.setdefault(ordering.query, []).append(ordering.node)
        # A key is matched with a result column by its text and by the binding, so that must precede any wrapping.
        positions = {query: _locate_keys(query, keys, self._binding) for query, keys in marked_keys.items()}

        self._prefix_operands()
        for query, keys in marked_keys.items():
            _rewrite_sort(query, keys, positions[query])
        for ordering in self._orderings:
            if "subquery" in ordering.node:
                _prefix_subquery(ordering.node)

    def _prefix_operands(self) -> None:
        # `wrap` moves a node's content, so a call must be complete before it is wrapped as an operand.
        # Nodes are collected by id, because several orderings can share one, which must be wrapped only once.
        operands: dict[int, tuple[Json, str]] = {}
        calls: dict[int, Json] = {}
        for ordering in self._orderings:
            is_call = "function_name" in ordering.node
            if is_call:
                calls[id(ordering.node)] = ordering.node
            macro = _ADD if is_call else _ONLY
            for operand in _make_operands_explicit(ordering):
                operands[id(operand)] = (operand, macro)

        # A call such as `max` returns one of its operands, which must lose the prefix again.
        for call in calls.values():
            wrap(call, partial(make_call, _REMOVE))
        for operand, macro in operands.values():
            if not self._is_null(operand):  # The macros need a type.
                wrap(operand, partial(make_call, macro))

    def _is_null(self, operand: Json) -> bool:
        parameters = self._draft.inputs.parameters
        name = get_text(operand, "identifier")
        is_null_parameter = name in parameters and parameters[name] is None
        return is_null_parameter or operand.get("literal") == NULL["literal"]


def _check_numbers(connection: SqlConnection, attribute: _Attribute) -> list[str]:
    """Return the longest and the largest number in a column of a table that the statement has defined.

    Raises InvalidQueryError if a value is not a number, because both runs would order that value as text.
    """
    table, column = map(quote_name, attribute)
    longest = f"arg_max({column}, length({column})) FILTER (regexp_matches({column}, ?))"
    largest = f"arg_max({column}, abs(TRY_CAST({column} AS DOUBLE)))"
    has_other = f"bool_or({column} IS NOT NULL AND isfinite(TRY_CAST({column} AS DOUBLE)) IS NOT TRUE)"
    items = f"{longest} AS longest, {largest} AS largest, {has_other} AS has_other"
    query = f"SELECT {items} FROM {table}"  # noqa: S608 - all are quoted
    [found] = connection.query(query, [NUMBER]).read_all().to_pylist()
    examples = [found["longest"] or "", found["largest"] or ""]
    if found["has_other"]:
        _, name = attribute
        remedy = _format_remedy([name], choose_cast(*examples))
        raise InvalidQueryError(
            f"The attribute {name} holds numbers in text, but some of its values are not numbers in SQL's spelling, so"
            f" their order is unknown. TRY_CAST makes those null. {remedy}"
        )
    return examples


def _format_remedy(names: Sequence[str], number_type: str) -> str:
    as_numbers = " and ".join(f"TRY_CAST({quote_name(name)} AS {number_type})" for name in names)
    as_text = " and ".join(f"CAST({quote_name(name)} AS VARCHAR)" for name in names)
    return (
        f"Write {as_numbers} for the order of numbers, or {as_text} for the order of text."
        " If a text function such as trim reads the field, cast the function's result instead."
    )


def _make_shape(text: str | None) -> str | None:
    """Return a pattern for the numbers with as many digits on both sides of the point. They have only one order."""
    # With a sign or an exponent, even numbers of one length have two orders.
    if not text or not re.fullmatch("[0-9.]+", text):
        return None
    pattern = re.sub("[0-9]", "[0-9]", re.escape(text))
    return f"^{pattern}$"


def _begin_check(connection: SqlConnection, number_type: str) -> None:
    """Define the macros, in a transaction that gives both runs one `now()`. The variable `is_numeric` selects a run."""
    connection.run("BEGIN")

    # In the run as text, all numbers get the prefix of zero, so the text after it decides.
    number = "if(getvariable('is_numeric'), x, '0')"
    # A double orders numbers of any size, and the exact type then separates those that round to the same double.
    key_types = dict.fromkeys(["DOUBLE", number_type])
    keys = ", ".join(f"TRY_CAST({number} AS {key_type}), 'asc nulls last'" for key_type in key_types)
    prefix = f"'{_START}' || hex(create_sort_key({keys})) || '~'"
    is_number = "isfinite(TRY_CAST(x AS DOUBLE))"
    # The hexadecimal key of every number sorts between these two.
    other_end = f"'{_START}' || if(x > '{_START}', '00~', 'z~')"
    word = f"if(getvariable('moves_words'), {other_end} || x, x)"
    bodies = {
        _ADD: f"if({is_number}, {prefix} || x, {word})",
        _ONLY: f"if({is_number}, {prefix} || if(getvariable('is_numeric'), '', x), {word})",
        _REMOVE: rf"regexp_replace(x, '{_START}\w+~', '', 'g')",
    }
    for name, body in bodies.items():
        connection.run(_MACRO.format(name=name, body=body))
    connection.run("CREATE OR REPLACE TEMP MACRO uuidv7() AS uuid()")  # The seed does not determine its time.


def _iter_orderings(binding: Binding) -> Iterator[_Ordering]:
    """Yield every place at which a statement orders values of any type."""
    results = {id(query.node): query.columns for query in binding.queries}
    for query in binding.queries:
        yield from _iter_clause_orderings(query, results)
        for key in _list_query_keys(query):
            yield from _iter_key_orderings(key, query, binding)
    for expression in (*binding.expressions, *list_pivot_expressions(binding)):
        yield from _iter_expression_orderings(expression, binding, results)


def _iter_clause_orderings(query: Relation, results: _Results) -> Iterator[_Ordering]:
    """Yield the orderings in a FROM clause that have no operand which could be wrapped."""
    for join in query.joins:
        if join.node.get("ref_type") == "ASOF":
            # ASOF JOIN orders by the last column of USING, and equates the others.
            columns = [*join.partners[-1:], *join.using[-1:]]
            yield _Ordering(join.node, [], columns, clause="ASOF JOIN")
    for source in query.sources:
        if source.node.get("show_type") == "SUMMARY":
            # SUMMARIZE reports the minimum and the maximum of every column.
            for column in results.get(id(source.node.get("query")), []):
                yield _Ordering(source.node, [], [column], clause="SUMMARIZE")


def _iter_key_orderings(key: Json, query: Relation, binding: Binding) -> Iterator[_Ordering]:
    """Yield the orderings of one key of a query's ORDER BY."""
    if _is_all_of_known_columns(key, query):
        # `_locate_keys` puts these positions into the tree, so that each column can get its own prefix.
        for position, column in enumerate(query.columns, 1):
            yield _Ordering(make_integer(position), [], [column], query)
        return

    position = _find_position(key, query, binding)
    column = _get_sure_column(query, position)
    if column is not None:
        yield _Ordering(key, [], [column], query)
    elif position or _is_all(key):
        # The binder cannot tell which columns the key means, so any of them counts.
        candidates = [key, *query.columns, *get_nodes(query.node, "select_list")]
        yield _Ordering(key, [], candidates, query)
    else:
        for [member] in _split_rows([key]):
            yield _Ordering(member, [], [member], query)


def _iter_expression_orderings(expression: Json, binding: Binding, results: _Results) -> Iterator[_Ordering]:
    arguments = get_arguments(expression)
    receiver = binding.receivers.get(id(expression))
    if receiver is not None:
        # The receiver in `price.max()` has no node of its own, so the call stands for it.
        arguments = [expression, *arguments]

    groups: list[Sequence[Json]] = [*_iter_operand_groups(expression, arguments)]
    # All columns of a subquery get a prefix, so a row that is compared with them must get one as a whole.
    if "subquery" not in expression:
        groups = [members for group in groups for members in _split_rows(group)]

    for operands in groups:
        values = [receiver if receiver and operand is expression else operand for operand in operands]
        subquery = get_node(expression, "subquery").get("node")
        subquery_columns = results.get(id(subquery), [])
        yield _Ordering(expression, operands, [*values, *subquery_columns])


def _iter_operand_groups(expression: Json, arguments: list[Json]) -> Iterator[list[Json]]:
    """Yield each group of operands that an expression orders, and that must therefore get the prefix together."""
    # These are the ORDER BY clauses of a window, of an aggregate, and of a window function's arguments.
    keys = list_sort_keys([expression, get_node(expression, "order_bys"), {"orders": expression.get("arg_orders")}])
    if keys and expression.get("distinct"):
        # DISTINCT allows only an order by the arguments, so the argument must change along with the keys.
        yield keys + arguments[:1]
    else:
        for key in keys:
            yield [key]

    traits = get_row(expression).traits
    comparison = get_text(expression, "comparison_type") or get_text(expression, "type")
    if Trait.ORDERS_FIRST in traits:
        yield arguments[:1]
    elif Trait.ORDERS_SECOND in traits:
        yield arguments[1:2]
    elif Trait.ORDERS_ALL in traits:
        yield arguments
    elif INEQUALITY.match(comparison):
        # In `price > ANY (SELECT …)`, the left side is the child.
        yield list_alike(expression) or [get_node(expression, "child")]


def _split_rows(operands: Sequence[Json]) -> list[Sequence[Json]]:
    """Return the corresponding members of rows such as `(order_id, price)`, so that an identifier keeps its order."""
    if not _are_matching_rows(operands):
        return [operands]
    groups: list[Sequence[Json]] = []
    for members in zip(*map(get_arguments, operands), strict=True):
        groups += _split_rows(members)
    return groups


def _are_matching_rows(operands: Sequence[Json]) -> bool:
    """Return whether all operands construct rows, or all construct structs, with the same members in the same order."""
    layouts = {_get_argument_names(operand) for operand in operands}
    if len(layouts) != 1:
        return False
    [names] = layouts
    functions = {get_function(operand) for operand in operands}
    # A member without a name is named after its text, which a prefix would change.
    are_named_structs = functions == {"struct_pack"} and all(names)
    return functions == {"row"} or are_named_structs


def _get_argument_names(call: Json) -> tuple[str, ...]:
    return tuple(get_text(argument, "name") for argument in get_nodes(call, "arguments"))


def _make_operands_explicit(ordering: _Ordering) -> Iterator[Json]:
    """Yield the operands as nodes that can be wrapped. For that, a method call such as `a.max()` becomes `max(a)`."""
    call = ordering.node
    for operand in ordering.operands:
        if operand is call:
            yield move_receiver_to_arguments(call)
        else:
            yield operand


def _prefix_subquery(comparison: Json) -> None:
    """Add the prefix to the right side of a comparison such as `price > ANY (SELECT …)`."""
    select = get_node(get_node(comparison, "subquery"), "node")
    nest_query(select)
    select["select_list"] = [make_call(_ONLY, _ALL_COLUMNS)]


def _list_query_keys(query: Relation) -> list[Json]:
    return list_sort_keys(get_nodes(query.node, "modifiers"))


def _is_all(key: Json) -> bool:
    """Return whether a sort key is ALL, which DuckDB parses as a star."""
    return key["class"] == "STAR" and "expr" not in key and "exclude_list" not in key


def _is_all_of_known_columns(key: Json, query: Relation) -> bool:
    return _is_all(key) and query.sure_count is None


def _list_sure_columns(query: Relation) -> list[Column]:
    """Return the first result columns, whose positions are certain."""
    return query.columns[: query.sure_count]


def _get_sure_column(query: Relation, position: int) -> Column | None:
    """Return the result column at a position that is counted from 1, if it is certain."""
    columns = _list_sure_columns(query)
    return columns[position - 1] if 0 < position <= len(columns) else None


def _find_position(key: Json, query: Relation, binding: Binding) -> int:
    """Return the position of the result column that a sort key names or repeats, or 0."""
    if key["class"] == "POSITIONAL_REFERENCE":
        return cast("int", key.get("index", 0))
    number = get_integer(key)
    if number:
        return number

    columns = _list_sure_columns(query)
    named = binding.resolve(key)
    path = get_path(key)
    if named is not None:
        matches = (named in (column, *column.inputs) for column in columns)
    elif query.operands and path:
        # A set operation has no FROM clause, so a name means its result column whatever the qualifier is.
        matches = (column.name == path[-1] for column in columns)
    else:
        text = to_canonical_json(key)
        matches = (_is_computed_by(column, text, query) for column in columns)
    for position, is_match in enumerate(matches, 1):
        if is_match:
            return position
    return 0


def _is_computed_by(column: Column, canonical_json: str, query: Relation) -> bool:
    """Return whether a result column has this expression, which for a set operation may be in any operand."""
    candidates = column.inputs if query.operands else [column]
    return any(to_canonical_json(candidate.expression or {}) == canonical_json for candidate in candidates)


def _locate_keys(query: Relation, marked: Sequence[Json], binding: Binding) -> dict[int, int]:
    """Return the position of each sort key by its id. ALL becomes a list of positions, with those that are `marked`."""
    marked_by_position = {get_integer(key): key for key in marked}
    for modifier in get_nodes(query.node, "modifiers"):
        orders = get_nodes(modifier, "orders")
        if orders and _is_all_of_known_columns(get_node(orders[0], "expression"), query):
            # The marked nodes themselves must enter the tree, because they are the ones that get wrapped.
            positions = range(1, len(query.columns) + 1)
            keys = [marked_by_position.get(position, make_integer(position)) for position in positions]
            orders[:1] = [orders[0] | {"expression": key} for key in keys]
    return {id(key): _find_position(key, query, binding) for key in _list_query_keys(query)}


def _rewrite_sort(query: Relation, marked: Sequence[Json], positions: Mapping[int, int]) -> None:
    """Add the prefix to the `marked` keys of an ORDER BY.

    Inside a call, a key can no longer refer to a result column. So either the ORDER BY moves to an outer SELECT, for
    which the result columns are input, or the key is replaced by the expression of its column.
    """
    modifiers = get_nodes(query.node, "modifiers")
    keys = list_sort_keys(modifiers)
    needs_only_result = all(positions[id(key)] or _is_all(key) for key in keys)
    # DISTINCT ON chooses its rows by the ORDER BY, so the two must stay together.
    has_distinct_on = "distinct_on_targets" in modifiers[0]
    is_set_operation = bool(query.operands)

    if is_set_operation or (needs_only_result and not has_distinct_on):
        has_distinct = modifiers[0]["type"] == "DISTINCT_MODIFIER"
        nest_query(query.node, kept_count=1 if has_distinct else 0)
        for key in keys:
            position = positions.get(id(key), 0)
            if position:
                replace_node(key, {"class": "POSITIONAL_REFERENCE", "type": "POSITIONAL_REFERENCE", "index": position})
    else:
        for key in marked:
            column = _get_sure_column(query, positions.get(id(key), 0))
            if column is not None:
                _replace_by_expression(key, column, query)

    for key in marked:
        wrap(key, partial(make_call, _ADD))


def _replace_by_expression(key: Json, column: Column, query: Relation) -> None:
    """Make a sort key compute a result column instead of referring to it."""
    if column.expression:
        replace_node(key, column.expression)
    else:
        # The column comes from a star.
        origin = column.inputs[0] if column.inputs else column
        qualifier = origin.source.alias if origin.source else ""
        replace_node(key, make_reference(origin.name, qualifier))
    key.pop("alias", None)

    is_grouped_by_all = query.node.get("aggregate_handling") == "FORCE_AGGREGATES"
    is_group_key = not any(is_aggregate(node) or node["class"] == "WINDOW" for node in iter_expressions(key))
    if is_grouped_by_all and is_group_key:
        wrap(key, partial(make_call, "first"))  # No expression can use a key of GROUP BY ALL.
