"""Checks that a MATCH_RECOGNIZE clause finds the same matches in a time range as in the whole topic. Pure."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from store.errors import InvalidQueryError
from store.model.fields import AttributeType
from store.model.schema import Schema

from ...patterns.match_recognize_planner import parse_within_ms
from ...patterns.parser import NameScope, parse_condition, parse_expression
from ...patterns.plan import BUILTIN_COLUMNS
from ...patterns.row_patterns import BranchStep, RowPattern, RowStep, compile_row_pattern
from ...patterns.syntax_tree import (
    Attribute,
    ExpressionTree,
    FunctionCall,
    MatchAggregate,
    PreviousAttribute,
    get_operands,
    iter_subtrees,
    list_attributes,
)
from ...sql.syntax.lexer import tokenize
from ...sql.syntax.match_recognize_parser import MatchClause
from ...sql.syntax.quoting import quote_name
from ..errors import UnsupportedQueryError
from ..step_sql import INPUT_RANGE

_REASON: Final = "its matches would depend on unbounded history"
_CEP: Final = "or use a pattern in a cep app (docs/cep/patterns.md)."


class CheckedPattern(NamedTuple):
    """`text` is the clause with its input, and `attributes` are those that it reads.

    `spelled` has the expressions that it converts to text.
    """

    text: str
    within_ms: int
    attributes: list[str]
    spelled: list[ExpressionTree]


def check_pattern(clause: MatchClause, source: str, schema: Schema | None) -> CheckedPattern:
    """Check a clause that the SQL service has accepted. Raises: InvalidQueryError."""
    defined = {name.lower(): name for name in clause.define}
    pattern = compile_row_pattern(clause.pattern, lambda name: defined.get(name.lower(), name))
    places = _locate_variables(pattern)
    last = max(max(one) for one in places.values())
    columns = NameScope({**(schema.attributes if schema else {}), **BUILTIN_COLUMNS}, now_ms=0)
    names = replace(columns, steps=pattern.variables)
    if (within_ms := parse_within_ms(clause.within, names)) is None:
        raise UnsupportedQueryError("a pattern without WITHIN", _REASON, f"Add WITHIN INTERVAL 1 minute, {_CEP}")
    if clause.skip.upper() != "TO NEXT ROW":
        feature = f"AFTER MATCH SKIP {clause.skip or 'PAST LAST ROW, which is the default'}"
        raise UnsupportedQueryError(feature, _REASON, f"Write AFTER MATCH SKIP TO NEXT ROW, {_CEP}")
    conditions = {name: parse_condition(one, replace(names, current_step=name)) for name, one in clause.define.items()}
    measures = {name.lower(): parse_expression(one, names) for name, one in clause.measures.items()}
    for name, tree in conditions.items():
        _check_previous(tree, min(places[name]), places)
    for tree in measures.values():
        _check_previous(tree, last, places)
    if not _is_last_time(measures.get("_ts"), {name for name, one in places.items() if last in one}):
        raise InvalidQueryError(
            "The pattern of a materialized view needs the time of its last row. Add LAST(_ts) AS _ts to MEASURES, and"
            " select _ts."
        )
    trees = [
        *conditions.values(),
        *measures.values(),
        *([parse_condition(clause.where, columns)] if clause.where else []),
    ]
    calls = [part for tree in trees for part in iter_subtrees(tree) if isinstance(part, FunctionCall)]
    spelled = [call.operands[0] for call in calls if call.function == "cast" and call.kind is AttributeType.STRING]
    return CheckedPattern(_format_clause(clause, source), within_ms, [*clause.by, *list_attributes(trees)], spelled)


def list_changed_texts(before: CheckedPattern, after: CheckedPattern) -> list[str]:
    """Return the attributes behind the texts that a clause makes from other types after a change of the schema."""
    pairs = zip(before.spelled, after.spelled, strict=True)
    return list_attributes(new for old, new in pairs if old.kind != new.kind)


def format_as_select(clause: MatchClause, source: str) -> str:
    """Return a SELECT that uses the source's names as the clause does. It is only parsed."""
    variables = {one.text.lower().strip('"') for one in tokenize(clause.pattern) if one.is_name}
    items = *map(quote_name, clause.by), *clause.measures.values(), *clause.define.values(), clause.where or "true"
    tokens = [*tokenize(text := "\n, ".join(items))]
    for before, one, after in [*zip(tokens[-1:] + tokens, tokens, tokens[1:], strict=False)][::-1]:
        if one.text.lower().strip('"') in variables and after.text == "." != before.text:
            text = text[: one.start] + text[after.end :]
        elif one.text.lower() in {"final", "running"} and after.is_name and text[after.end :].lstrip()[:1] == "(":
            text = text[: one.start] + text[one.end :]
    return f"SELECT {text} FROM {quote_name(source)}"  # noqa: S608 - the name is quoted


def _locate_variables(pattern: RowPattern) -> dict[str, set[int]]:
    """Return the rows of a match that each variable can take, counted from 0."""
    rows_before: dict[int, int] = {0: 0}
    places: dict[str, set[int]] = {}
    for at, step in enumerate(pattern.steps):
        count = rows_before[at]
        if isinstance(step, RowStep):
            places.setdefault(step.variable, set()).add(count)
            count += 1
        successors = step.steps if isinstance(step, BranchStep) else [at + 1]
        if pattern.rounds or any(rows_before.setdefault(one, count) != count for one in successors):
            raise UnsupportedQueryError(
                "a pattern with a varying number of rows",
                "a later event could extend a match that is already final",
                f"Use a fixed count such as a{{3}}, {_CEP}",
            )
    return places


def _check_previous(tree: ExpressionTree, place: int, places: Mapping[str, set[int]]) -> None:
    """`place` is the earliest row of a match for which the expression is evaluated."""
    if isinstance(tree, PreviousAttribute) and tree.offset > place:
        advice = f"Begin the pattern with a variable that has no condition, {_CEP}"
        raise UnsupportedQueryError("PREV of a row before the match", _REASON, advice)
    if isinstance(tree, MatchAggregate):
        own_place = max(place - tree.offset, 0) if tree.function == "last" else 0
        place = own_place if tree.step is None else min(places[tree.step])
    for operand in get_operands(tree):
        _check_previous(operand, place, places)


def _is_last_time(tree: ExpressionTree | None, last_variables: set[str]) -> bool:
    if isinstance(tree, MatchAggregate) and tree.function in {"last", "max"} and not tree.offset:
        tree = tree.argument if tree.step is None or last_variables == {tree.step} else None
    return isinstance(tree, Attribute) and tree.name == "_ts"


def _format_clause(clause: MatchClause, source: str) -> str:
    where = f"({clause.where}) AND {INPUT_RANGE}" if clause.where else INPUT_RANGE
    by = f"PARTITION BY {', '.join(map(quote_name, clause.by))} " if clause.by else ""
    measures = ", ".join(f"{text} AS {quote_name(name)}" for name, text in clause.measures.items())
    define = ", ".join(f"{quote_name(name)} AS {text}" for name, text in clause.define.items())
    return (
        f"(SELECT * FROM {quote_name(source)} WHERE {where}) MATCH_RECOGNIZE ({by}ORDER BY _ts"  # noqa: S608 - quoted
        f" MEASURES {measures} AFTER MATCH SKIP TO NEXT ROW PATTERN ({clause.pattern}) WITHIN {clause.within}"
        f" DEFINE {define})"
    )
