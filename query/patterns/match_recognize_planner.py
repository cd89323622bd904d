"""Query planner for MATCH_RECOGNIZE. Does no I/O."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, cast

from cep.model.events import Attributes
from store.errors import InvalidQueryError
from store.model.name_suggestions import suggest_name
from store.model.schema import AttributeType

from .evaluator import compile_expression, compile_measure
from .match_recognize import AfterMatchSkip, RecognizeOperator, RecognizePlan, RowContext, RowPredicate
from .parser import NameScope, parse_condition, parse_expression
from .plan import NULL_COMPARISON, ColumnKind, QueryPlan
from .predicate_pushdown import pushdown_predicates, union_filters
from .query_specs import CepQuery, RecognizeSpec
from .row_patterns import BranchStep, LoopStep, RowPattern, RowStep, compile_row_pattern
from .syntax_tree import (
    Constant,
    ExpressionTree,
    can_fail,
    compares_with_null,
    depends_on_match,
    find_cast_only,
    find_ordered_texts,
    get_column_type,
    list_attributes,
    list_previous,
)

SKIPS: Final = "PAST LAST ROW, TO NEXT ROW, TO FIRST variable, TO LAST variable"


def plan_match_recognize(query: CepQuery, spec: RecognizeSpec, attributes: Mapping[str, AttributeType]) -> QueryPlan:
    """Compile a MATCH_RECOGNIZE clause to a query plan. Raises: InvalidQueryError."""
    defined = {name.lower(): name for name in spec.define}
    pattern = compile_row_pattern(spec.pattern, lambda name: defined.get(name.lower(), name))
    if unused := next((name for name in spec.define if name not in pattern.variables), None):
        raise InvalidQueryError(
            f"DEFINE names the variable {unused}, which is not in PATTERN: {suggest_name(unused, pattern.variables)}"
        )
    names = NameScope(
        attributes,
        pattern.variables,
        spec.now_ms,
        is_postgresql=spec.is_postgresql,
        rejects_zero_divisor=spec.rejects_zero_divisor,
    )
    trees = {
        name: _parse_clause(f"DEFINE {name}", text, replace(names, current_step=name), is_condition=True)
        for name, text in spec.define.items()
    }
    measures = {name: _parse_clause(f"MEASURES {name}", text, names) for name, text in spec.measures.items()}
    used = [*trees.values(), *measures.values()]
    previous = list_previous(used)
    skip, target = _parse_skip(spec.skip, names)
    first = _find_first_variables(pattern)
    # The prefilter also tests rows at which no match is attempted, so it must not raise errors.
    can_prefilter = first is not None and all(
        one in trees and not depends_on_match(trees[one]) and not can_fail(trees[one]) for one in first
    )
    plan = RecognizePlan(
        pattern=pattern,
        conditions={name: _compile_predicate(name, tree) for name, tree in trees.items()},
        by=query.by,
        measures={name: compile_measure(tree) for name, tree in measures.items()},
        skip=skip,
        skip_target=target,
        within_ms=parse_within_ms(spec.within, names),
        depends_on_match=any(map(depends_on_match, trees.values())),
        first=[compile_expression(trees[one]) for one in first or ()] if can_prefilter else None,
    )
    columns: dict[str, ColumnKind] = {name: attributes[name] for name in query.by}
    columns |= {name: get_column_type(tree) for name, tree in measures.items()}
    if not columns:
        raise InvalidQueryError(
            "MATCH_RECOGNIZE needs MEASURES or PARTITION BY, because its result would otherwise have no columns."
        )
    filters = None if first is None else [pushdown_predicates(trees[one]) if one in trees else None for one in first]
    start_filters = None if filters is None else union_filters(filters)
    return QueryPlan(
        make_operator=partial(RecognizeOperator, plan),
        columns=columns,
        reads=list(dict.fromkeys([*query.by, *list_attributes(used)])),
        cast_only=find_cast_only(used).difference(query.by),
        ordered_texts=find_ordered_texts(used),
        previous=previous,
        warnings=[NULL_COMPARISON] if compares_with_null(used) else [],
        scan_filters=dict.fromkeys(query.topics),
        start_filters=None if previous or start_filters is None else dict.fromkeys(query.topics, start_filters),
        measures={},
    )


def _parse_clause(clause: str, text: str, names: NameScope, *, is_condition: bool = False) -> ExpressionTree:
    try:
        return (parse_condition if is_condition else parse_expression)(text, names)
    except InvalidQueryError as error:
        raise InvalidQueryError(f"{clause}: {error}") from error


def _compile_predicate(variable: str, tree: ExpressionTree) -> RowPredicate:
    compute = compile_expression(tree).compute
    if depends_on_match(tree):
        return lambda row, last: bool(compute(cast("Attributes", RowContext(row, last, variable))))
    return lambda row, _: bool(compute(row[4]))


def _parse_skip(text: str, names: NameScope) -> tuple[AfterMatchSkip, str]:
    """Parse the text after AFTER MATCH SKIP into a strategy and its target variable. Raises: InvalidQueryError."""
    words = text.split()
    normalized = " ".join(words).upper()
    if not words or normalized in {AfterMatchSkip.PAST_LAST.value, AfterMatchSkip.TO_NEXT.value}:
        return (AfterMatchSkip(normalized) if words else AfterMatchSkip.PAST_LAST), ""
    is_to = words[0].upper() == "TO" and len(words) in {2, 3}
    strategy = (
        AfterMatchSkip.TO_LAST
        if len(words) < 3
        else {"FIRST": AfterMatchSkip.TO_FIRST, "LAST": AfterMatchSkip.TO_LAST}.get(words[1].upper())
    )
    target = names.find_step(words[-1].strip('"'))
    if not is_to or strategy is None or target is None:
        variables = ", ".join(names.steps)
        raise InvalidQueryError(
            f"AFTER MATCH SKIP {text} is invalid. Use one of: {SKIPS}. The variables are {variables}."
        )
    return strategy, target


def parse_within_ms(text: str, names: NameScope) -> int | None:
    """Parse a WITHIN clause into milliseconds, or return None if it is empty. Raises: InvalidQueryError."""
    if not text:
        return None
    tree = _parse_clause("WITHIN", text, names)
    if not isinstance(tree, Constant) or not isinstance(tree.value, int) or tree.value <= 0:
        raise InvalidQueryError(
            f"WITHIN {text} is invalid. Use a positive interval, such as WITHIN INTERVAL 5 minutes."
        )
    return tree.value


def _find_first_variables(pattern: RowPattern) -> Sequence[str] | None:
    """Return the variables that can match the first row, or None if the pattern can match zero rows."""
    variables, seen, pending = dict[str, None](), set[int](), [0]
    while pending:
        at = pending.pop()
        if at in seen:
            continue
        seen.add(at)
        if at == len(pattern.steps):
            return None
        match pattern.steps[at]:
            case RowStep(variable):
                variables[variable] = None
            case BranchStep(steps):
                pending += steps
            case LoopStep(_, exit_step):
                pending += [at + 1, exit_step]
    return list(variables)
