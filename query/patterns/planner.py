"""Query planner for history queries: compiles patterns and windows to `cep` operators. Does no I/O."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from cep.dsl.windows import WindowKind, WindowMethods
from cep.errors import PlanError
from cep.model.aggregates import Aggregate
from cep.model.aggregates import Kind as Function
from cep.model.patterns import SkipStrategy
from cep.operators.pattern_match import MatchPlan, PatternMatcher
from store.errors import InvalidQueryError
from store.model.name_suggestions import suggest_name
from store.model.queries import Measure
from store.model.schema import JSON_ADVICE, AttributeType

from .evaluator import compile_measure
from .match_recognize_planner import plan_match_recognize
from .parser import NameScope, parse_expression
from .patterns import PatternBuilder, TopicCondition
from .plan import BUILTIN_COLUMNS, ID, NULL_COMPARISON, ColumnKind, EventListType, QueryPlan
from .predicate_pushdown import Alternatives, pushdown_predicates, union_filters
from .query_specs import PARTIAL_MAX, CepQuery, PatternSpec, WindowAggregateSpec, WindowsWanted
from .syntax_tree import (
    NUMBERS,
    ExpressionTree,
    compares_with_null,
    find_ordered_texts,
    get_column_type,
    list_attributes,
    list_previous,
)

FOREVER_MS: Final = 1 << 61
"""The `within` that is given to a pattern that has a skip strategy but no `within`.

It lets matches that wait for an earlier match be emitted at the end of the input.
"""
RESERVED_COLUMNS: Final = frozenset((ID, "_unsettled"))
ANY_TYPE_FUNCTIONS: Final = frozenset((Function.FIRST, Function.LAST, Function.DISTINCT))
COUNTS: Final = frozenset((Function.COUNT, Function.DISTINCT))
WINDOW_OPTIONS: Final[Mapping[str, Sequence[str]]] = {
    "tumbling": ("origin",),
    "hopping": ("every", "origin"),
    "sliding": (),
    "session": (),
    "count": ("every",),
}
"""The options that each kind of window accepts."""
TYPE_PRESERVING: Final = frozenset(
    (Function.SUM, Function.MIN, Function.MAX, Function.FIRST, Function.LAST, Function.OHLC)
)


def plan_query(query: CepQuery) -> QueryPlan:
    """Validate a pattern, window or MATCH_RECOGNIZE query and build its plan. Raises: InvalidQueryError."""
    names = NameScope({**query.attributes, **BUILTIN_COLUMNS})
    for name in query.by:
        if names.attributes[names.resolve_attribute(name)] is AttributeType.JSON:
            raise InvalidQueryError(f"Cannot group by {name}, which is a json attribute. {JSON_ADVICE}")
    if len(set(query.by)) < len(query.by):
        raise InvalidQueryError(f"`by` names an attribute twice: {', '.join(query.by)}.")
    try:
        if isinstance(query.asked, PatternSpec):
            plan = _plan_pattern(query, query.asked, names)
        elif isinstance(query.asked, WindowAggregateSpec):
            plan = _plan_windows(query, query.asked, names)
        else:
            return plan_match_recognize(query, query.asked, names.attributes)
    except PlanError as error:
        raise InvalidQueryError(str(error)) from error
    if conflict := next((name for name in plan.columns if name in RESERVED_COLUMNS), None):
        raise InvalidQueryError(f"The column name {conflict!r} is reserved. Choose another name.")
    return plan


def _plan_pattern(query: CepQuery, spec: PatternSpec, names: NameScope) -> QueryPlan:
    builder = PatternBuilder(spec, names)
    plan = partial(MatchPlan, query.name or "match", by=query.by, topics=query.topics, partial_max=PARTIAL_MAX)
    match_plan = plan(builder.pattern)
    if builder.pattern.skip is not SkipStrategy.NONE and builder.pattern.within_ms is None:
        match_plan = plan(replace(builder.pattern, within_ms=FOREVER_MS))
    projection = _select_columns(spec.columns, query, names)
    measures = {name: _parse_measure(name, text, builder.scope) for name, text in spec.measures.items()}
    columns: dict[str, ColumnKind] = {
        "match_start": AttributeType.TIMESTAMP,
        "match_end": AttributeType.TIMESTAMP,
        **{name: names.attributes[name] for name in query.by},
        **dict.fromkeys(match_plan.steps, EventListType(projection)),
    }
    if conflict := next((name for name in measures if name in columns), None):
        raise InvalidQueryError(
            f"The measure {conflict!r} has the same name as another column of the match. Choose another name."
        )
    trees = [*(one.tree for one in builder.conditions if one.tree is not None), *measures.values()]
    previous = list_previous(trees)
    needs_all = bool(previous) or match_plan.rules.needs_all
    return QueryPlan(
        make_operator=partial(PatternMatcher, match_plan),
        columns={**columns, **{name: get_column_type(tree) for name, tree in measures.items()}},
        reads=list(dict.fromkeys([*query.by, *projection, *list_attributes(trees)])),
        shown_only=frozenset(projection) - {*query.by, *list_attributes(trees)},
        ordered_texts=find_ordered_texts(trees),
        previous=previous,
        warnings=[NULL_COMPARISON] if compares_with_null(trees) else [],
        scan_filters={topic: None if needs_all else _build_filter(builder.conditions, topic) for topic in query.topics},
        start_filters=None
        if previous
        else {topic: _build_filter(builder.start_conditions, topic) for topic in query.topics},
        measures={name: compile_measure(tree) for name, tree in measures.items()},
        steps=match_plan.steps,
    )


def _build_filter(conditions: Sequence[TopicCondition], topic: str) -> Alternatives | None:
    """Return a scan filter for the events of a topic that can satisfy any of these step conditions.

    None means that all events must be read, and an empty list that no event can match.
    """
    trees = [one.tree for one in conditions if one.topic in {None, topic}]
    return union_filters([None if tree is None else pushdown_predicates(tree) for tree in trees])


def _parse_measure(name: str, text: str, names: NameScope) -> ExpressionTree:
    try:
        return parse_expression(text, names)
    except InvalidQueryError as error:
        raise InvalidQueryError(f"Invalid measure {name!r}: {error}") from error


def _select_columns(requested: Sequence[str] | None, query: CepQuery, names: NameScope) -> Mapping[str, AttributeType]:
    chosen = list(query.attributes) if requested is None else requested
    if missing := next((name for name in chosen if name not in names.attributes), None):
        raise InvalidQueryError(
            f"Unknown attribute {missing!r} in `columns`: {suggest_name(missing, names.attributes)}"
        )
    if not chosen:
        return {"_ts": AttributeType.TIMESTAMP}
    return {name: names.attributes[name] for name in chosen}


def _plan_windows(query: CepQuery, spec: WindowAggregateSpec, names: NameScope) -> QueryPlan:
    aggregates = tuple(_make_aggregate(one, names) for one in spec.measures)
    kind = _make_window_kind(spec.windows)
    name = query.name or f"{kind.label}-{'-'.join(query.by) or 'all'}"
    plan = kind.plan(name=name, by=tuple(query.by), aggregates=aggregates)
    return QueryPlan(
        make_operator=partial(kind.operator, plan),
        columns={
            "window_start": AttributeType.TIMESTAMP,
            "window_end": AttributeType.TIMESTAMP,
            **{name: names.attributes[name] for name in query.by},
            **{column: _infer_type(one, names) for one in aggregates for column in one.columns},
        },
        reads=list(dict.fromkeys([*query.by, *(one.attribute for one in aggregates if one.attribute)])),
        scan_filters=dict.fromkeys(query.topics),
        measures={},
    )


def _make_aggregate(spec: Measure, names: NameScope) -> Aggregate:
    """Convert a measure to a `cep` aggregate, and check its attribute's type. Raises: InvalidQueryError."""
    aggregate = Aggregate(Function(spec.function.value), spec.attribute, spec.word or "", spec.rank or 0.5)
    if aggregate.attribute is not None:
        kind = names.attributes[names.resolve_attribute(aggregate.attribute)]
        if aggregate.kind not in ANY_TYPE_FUNCTIONS and kind not in NUMBERS:
            raise InvalidQueryError(
                f"The aggregate {aggregate.columns[0]} needs a numeric attribute, but {aggregate.attribute} has type"
                f" {kind.value}."
            )
    return aggregate


def _infer_type(aggregate: Aggregate, names: NameScope) -> AttributeType:
    if aggregate.attribute is None or aggregate.kind in COUNTS:
        return AttributeType.LONG
    return names.attributes[aggregate.attribute] if aggregate.kind in TYPE_PRESERVING else AttributeType.DOUBLE


def _make_window_kind(spec: WindowsWanted) -> WindowKind:
    """Validate a window specification and convert it to a `cep` window kind. Raises: InvalidQueryError, PlanError."""
    given = {kind: size for kind in WINDOW_OPTIONS if (size := getattr(spec, kind)) is not None}
    if len(given) != 1:
        raise InvalidQueryError(
            f"`windows` needs exactly one of {', '.join(WINDOW_OPTIONS)}, but it has {', '.join(given) or 'none'}."
        )
    ((kind, size),) = given.items()
    options = {name: value for name in ("every", "origin") if (value := getattr(spec, name)) is not None}
    if other := next((name for name in options if name not in WINDOW_OPTIONS[kind]), None):
        raise InvalidQueryError(f"The option `{other}` cannot be used with {kind} windows.")
    if kind == "hopping" and "every" not in options:
        raise InvalidQueryError('Hopping windows need `every`, such as {"hopping": "1h", "every": "5m"}.')
    begin = getattr(_WindowKindFactory(), "count_window" if kind == "count" else kind)
    return begin(size, **options)


class _WindowKindFactory(WindowMethods[WindowKind]):
    """An adapter that makes the window methods of `cep` return only the window kind."""

    def windowed(self, kind: WindowKind) -> WindowKind:
        return kind
