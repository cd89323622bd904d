"""Makes `timestamp(ns)` attributes behave as points in time, although their SQL type has no time zone.

DuckDB drops the UTC offset of text that it converts to TIMESTAMP_NS, does not compare that type with a zoned time, and
takes it for a local time in AT TIME ZONE. Its zoned type for nanoseconds supports almost no functions. So the column
keeps its type, and the operands and arguments around it are converted. No result column changes its type, except that
AT TIME ZONE gives a local time, as for `_ts`. In every session the column shows UTC, and so is a time without a zone
that is compared with it.

The binder knows the types of plain columns. Any other operand is a point in time if DuckDB would give it a time zone
once the attributes had one. A second plan, with casts that let DuckDB bind it, shows which of those have nanoseconds.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import re
from collections.abc import Mapping, Sequence
from datetime import UTC
from functools import partial
from itertools import chain
from typing import Final

from store.errors import InvalidQueryError
from store.inspection.warning_codes import WarningCode
from store.limits.nonblocking import before_long_work
from store.model.schema import AttributeType

from ..analysis.lineage import list_stored
from ..binding.bindings import Column
from ..syntax.constant_times import StatementInputs, fold_timestamp_us, get_arguments, read_text
from ..syntax.expressions import (
    CHOOSING_FUNCTIONS,
    get_function,
    list_alike,
    make_call,
    make_cast,
    make_string,
    move_receiver_to_arguments,
    wrap,
)
from ..syntax.syntax_tree import Json, fold_name, get_bare_name, get_node, get_text
from ..syntax.time_macros import TO_BOUND, TO_INSTANT, TO_MICROSECONDS, TO_NANOSECONDS, ZONE_SUFFIX
from .draft import Draft, Purpose

_MEANS: Final = frozenset(("avg", "mean"))
_IN_MICROSECONDS: Final = _MEANS | {
    "+", "-", "add", "age", "approx_quantile", "date_add", "date_diff", "date_part", "date_sub", "date_trunc",
    "datediff", "datepart", "datesub", "datetrunc", "epoch", "epoch_ms", "epoch_us", "generate_series", "hour",
    "microsecond", "millisecond", "minute", "range", "second", "subtract", "time_bucket",
}  # fmt: skip
"""The functions that get a time in microseconds.

Some fail on nanoseconds, or on a mix of them and zoned times. Others would give a result that ends in 2262, or would
truncate where the rest round, so that a time could have the hour of one day and the date of the next.
"""
_MAKING_ANY_TYPE: Final = frozenset(("from_json", "from_json_strict", "json_transform", "json_transform_strict"))
_MAKING_NANOSECONDS: Final = _MAKING_ANY_TYPE | {"make_timestamp_ns", "strptime", "try_strptime"}
_MAKING_DATES: Final = _MAKING_ANY_TYPE | {"current_date", "date", "last_day", "make_date", "today"}
_DATE: Final = "DATE"
_PRECISE: Final = "TIMESTAMP_NS"
_PRECISE_SPELLINGS: Final = frozenset((_PRECISE, "DATETIME"))
"""DATETIME has nanoseconds if its precision is above 6."""
ZONED: Final = "TIMESTAMP WITH TIME ZONE"
_PRECISE_RANGE_US: Final = range(-(1 << 63) // 1_000, (1 << 63) // 1_000)
PLANS_MAX: Final = 8
"""Each level of choices between times, as in `least(coalesce(a, b), c)`, needs another plan."""


def admit_far_times(draft: Draft) -> bool:
    """Compute a choice such as `coalesce(field, '9999-12-31')` in microseconds, because nanoseconds end in 2262.

    Before:
        SELECT coalesce(paid_at, '9999-12-31') AS due FROM events
    After:
        SELECT coalesce(paid_at::TIMESTAMPTZ, '9999-12-31'::TIMESTAMPTZ) AS due FROM events
    """
    if draft.fields is None:
        return False
    bounded, rounded = list[Json](), list[Json]()
    for choice in filter(_is_choice, draft.binding.expressions):
        operands = list_alike(choice)
        columns = dict.fromkeys(list_stored(operands, draft.binding))
        precise = [column for column in columns if is_precise_field(draft, *column)]
        far_constants = [operand for operand in operands if _is_far_constant(operand, draft.inputs)]
        has_far_field = any(draft.fields.has_far_time(*column) for column in columns)
        if not precise or not (far_constants or has_far_field):
            continue
        if not has_far_field and _is_compared_with_near_times(choice, draft):
            # The nearest time that has nanoseconds compares in the same way, so nothing is lost.
            bounded += far_constants
            continue
        rounded += operands
        for table, name in precise:
            cause = f"{name} is combined with a time outside the years 1677 to 2262, so it loses its nanoseconds"
            remedy = (
                f"To accept microseconds, write {name}::timestamptz. To keep the nanoseconds, write 'infinity' or"
                " '-infinity' for the other time."
            )
            draft.warn(WarningCode.LOST_NANOSECONDS, table, name, cause, f"The field {cause}. {remedy}")
    for operand in bounded:
        wrap(operand, partial(make_call, TO_BOUND))
    for operand in rounded:
        wrap(operand, partial(make_cast, type_name="TIMESTAMPTZ"))
    return bool(bounded or rounded)


def is_precise_field(draft: Draft, table: str, name: str) -> bool:
    """Return whether a column is an undeclared field whose times have nanoseconds."""
    field = None if draft.fields is None else draft.fields.get_fields(table).get(name)
    return field is not None and field.column_type is AttributeType.TIMESTAMP_NS


def _is_far_constant(operand: Json, inputs: StatementInputs) -> bool:
    time_us = fold_timestamp_us(operand, inputs)
    return time_us is not None and time_us not in _PRECISE_RANGE_US


def _is_compared_with_near_times(choice: Json, draft: Draft) -> bool:
    """Return whether a choice is only compared with constants between 1677 and 2262, as in `coalesce(…) > now()`."""
    if get_function(choice) == "nullif":
        return False
    for use in draft.binding.expressions:
        operands = list_alike(use) if use["class"] in {"COMPARISON", "BETWEEN"} else []
        others = [operand for operand in operands if operand is not choice]
        if len(others) < len(operands):
            times_us = [fold_timestamp_us(other, draft.inputs) for other in others]
            return all(time_us is not None and time_us in _PRECISE_RANGE_US for time_us in times_us)
    return False


def convert_times(draft: Draft) -> bool:
    """Convert the operands that meet a time with nanoseconds, such as `sent`, so that their UTC offsets count.

    A parameter without a value is not converted, so that DuckDB can still infer its type.

    Before:
        SELECT median(n) FROM events WHERE sent > '2026-01-05 10:00:00+01'
    After:
        SELECT median(n) FROM events WHERE sent > nanosecond_bound('2026-01-05 10:00:00+01')
    """
    kinds = [
        *(one.attributes for one in draft.schemas.values() if one),
        *(one.plan.columns for one in draft.matches.values()),
    ]
    names = {name.lower() for one in kinds for name, kind in one.items() if kind is AttributeType.TIMESTAMP_NS}
    if not names or (draft.statement.columns is not None and names.isdisjoint(draft.statement.columns)):
        return False
    has_method_calls = _rewrite_method_calls(draft)
    uses = [one for one in draft.binding.expressions if list_operands(one)]
    if is_local := draft.inputs.zone is not UTC:  # A cast then shifts its operand as AT TIME ZONE does.
        casts = filter(is_zoned_cast, draft.binding.expressions)
        uses += [make_call("timezone", make_string(""), get_node(one, "child")) for one in casts]
    times = _find_times(uses, draft)
    groups = [own for own in map(list_operands, uses) if is_local and not times.keys().isdisjoint(map(id, own))]
    changes = [change for one in uses for change in _list_changes(one, times, draft.inputs)]
    for operand, target in changes:
        is_macro = target in {TO_BOUND, TO_INSTANT, TO_NANOSECONDS}
        wrap(operand, partial(make_call, target) if is_macro else partial(make_cast, type_name=target))
    is_changed = _convert_mixed(groups, times, draft) or bool(changes) or has_method_calls
    if is_local and draft.purpose is not Purpose.STEP:
        draft.current_binding = None
        _reject_mixed_columns(draft)
    return is_changed


def convert_computed_times(draft: Draft) -> bool:
    """Give microseconds to the functions that need them, also where no attribute has the nanoseconds.

    DuckDB would also compute the mean of dates in nanoseconds.

    Before:
        SELECT epoch_ms(make_timestamp_ns(n)) AS began FROM events
    After:
        SELECT epoch_ms(make_timestamp_ns(n)::TIMESTAMP) AS began FROM events
    """
    expressions = [*draft.binding.expressions]
    uses = [use for use in expressions if _get_name(use) in _IN_MICROSECONDS]
    means = [use for use in uses if _get_name(use) in _MEANS]
    has_dates = bool(means) and any(map(_may_make_date, expressions))
    is_changed = has_dates and _convert_averaged_dates(means, draft)
    if not uses or not any(map(_may_make_nanoseconds, expressions)):
        return is_changed
    if is_changed:
        draft.current_binding = None
    operands = [operand for use in uses for operand in get_arguments(use)]
    types = draft.find_types(operands)
    precise = [operand for operand in operands if types.get(id(operand)) == _PRECISE]
    for operand in precise:
        wrap(operand, partial(make_cast, type_name="TIMESTAMP"))
    return is_changed or bool(precise)


def _convert_averaged_dates(means: Sequence[Json], draft: Draft) -> bool:
    operands = [operand for use in means for operand in get_arguments(use)]
    operands = [operand for operand in operands if _may_be_date(operand, draft)]
    types = draft.find_types(operands)
    # Without the conversion, DuckDB rejects `avg(day) > now()`, and then gives no types. The macro needs none.
    dates = [operand for operand in operands if types.get(id(operand), _DATE) == _DATE]
    for operand in dates:
        wrap(operand, partial(make_call, TO_MICROSECONDS))
    return bool(dates)


def _may_be_date(operand: Json, draft: Draft) -> bool:
    origins = draft.binding.list_origins(operand)
    is_attribute = bool(origins) and all(column.stored for column in origins)
    return not is_attribute and operand["class"] not in {"CONSTANT", "PARAMETER"}


def _may_make_nanoseconds(expression: Json) -> bool:
    return get_function(expression) in _MAKING_NANOSECONDS or _get_target_type(expression) in _PRECISE_SPELLINGS


def _may_make_date(expression: Json) -> bool:
    return get_function(expression) in _MAKING_DATES or _get_target_type(expression) == _DATE


def _rewrite_method_calls(draft: Draft) -> bool:
    """Rewrite calls such as `sent.epoch_ms()`, whose operand is no node that could be converted."""
    calls = [
        use
        for use in draft.binding.expressions
        if id(use) in draft.binding.receivers and fold_name(get_text(use, "function_name")) in _IN_MICROSECONDS
    ]
    for call in calls:
        move_receiver_to_arguments(call)
    if calls:
        draft.current_binding = None
    return bool(calls)


def _get_name(use: Json) -> str:
    """Return the name of the function that an expression calls, with or without a window."""
    return fold_name(get_text(use, "function_name")) if use["class"] == "WINDOW" else get_function(use)


def _reject_mixed_columns(draft: Draft) -> None:
    """Reject a set operation, USING or IN (SELECT) in which DuckDB would take such a time for a local one."""
    binding, results = draft.binding, {id(one.node): one.columns for one in draft.binding.queries}
    groups = [one.inputs for query in binding.queries if query.operands for one in query.columns]
    groups += [own for one in binding.queries for by in one.joins for own in zip(by.using, by.partners, strict=True)]
    for use in (one for one in binding.expressions if one.get("subquery_type") == "ANY"):
        values = get_arguments(left) if get_function(left := get_node(use, "child")) == "row" else [left]
        columns = [binding.resolve(one) or Column("", expression=one) for one in values]
        groups += zip(columns, results.get(id(get_node(get_node(use, "subquery"), "node")), ()), strict=False)
    origins = [Column("", own).list_origins() for own in groups]
    types = draft.find_types(one.expression for own in origins for one in own if one.expression)
    for own in origins:
        kinds = {one: one.stored.kind if one.stored else types.get(id(one.expression)) for one in own}
        plain = [one.expression or {} for one in own if kinds[one] in {"TIMESTAMP", _PRECISE}]
        is_zoned = {ZONED, AttributeType.TIMESTAMP, AttributeType.TIMESTAMP_US} & {*kinds.values()}
        for column in chain(own, *map(binding.list_inputs, plain)) if is_zoned else ():
            if column.stored and column.stored.kind is AttributeType.TIMESTAMP_NS:
                raise InvalidQueryError(
                    f"{column.name} has no time zone, so outside UTC a set operation, USING or IN (SELECT) cannot"
                    f" combine it with a time that has one. Write {column.name}::timestamptz."
                )


def _convert_mixed(groups: list[list[Json]], times: Mapping[int, bool], draft: Draft) -> bool:
    """Give a zone to the times that meet a zoned one, because DuckDB would take them for local times."""
    if not (groups := [own for own in groups if TO_BOUND not in map(get_function, own)]):
        return False
    draft.current_binding = None
    types = draft.find_types(one for own in groups for one in own)
    zoned = {name for name, one in draft.inputs.parameters.items() if getattr(one, "tzinfo", None)}
    mixed = [own for own in groups if any(types.get(id(one)) == ZONED or one.get("identifier") in zoned for one in own)]
    plain = [one for own in mixed for one in own if id(one) in times and types.get(id(one)) == "TIMESTAMP"]
    for one in plain:
        wrap(one, partial(make_call, TO_INSTANT))
    return bool(plain)


def is_zoned_cast(expression: Json) -> bool:
    return _get_target_type(expression) in {ZONED, "TIMESTAMPTZ", "TIMESTAMPTZ_NS"}


def _get_target_type(expression: Json) -> str:
    """Return the upper-case type of a CAST or TRY_CAST, or an empty string for any other expression."""
    return get_text(get_node(expression, "type_expr"), "type_name").upper()


def _find_times(uses: list[Json], draft: Draft) -> dict[int, bool]:
    """Return whether each operand that is a time of such an attribute still has nanoseconds, by its id."""
    import pyarrow as pa

    def is_precise(column: Column) -> bool:
        if column.stored and column.table in draft.matches:
            return draft.matches[column.table].plan.columns.get(column.stored.name) is AttributeType.TIMESTAMP_NS
        return column.stored is None or column.stored.kind is AttributeType.TIMESTAMP_NS

    operands, times, computed = [one for use in uses for one in list_operands(use)], dict[int, bool](), list[Json]()
    for one in operands:
        before_long_work()
        if (origins := draft.binding.list_origins(one)) and all(each.stored and is_precise(each) for each in origins):
            times[id(one)] = True
        elif any(map(is_precise, draft.binding.list_inputs(one))) and get_bare_name(one) != "current_timestamp":
            computed.append(one)
    if not computed:
        return times
    zoned = {
        name: pa.schema(
            one.with_type(pa.timestamp("us", "UTC")) if one.type == pa.timestamp("ns") else one for one in own
        )
        for name, own in draft.list_tables().items()
    }
    compared = {id(one): "VARCHAR" for use in uses if not _is_choice(use) for one in list_alike(use)}
    if types := draft.find_types(computed, compared, zoned):
        computed = [one for one in computed if types.get(id(one)) == ZONED]
        times |= dict.fromkeys(map(id, computed), False)
    planned = None
    for _ in range(PLANS_MAX):
        choices = [own for own in map(list_alike, filter(_is_choice, uses)) if any(times.get(id(one)) for one in own)]
        casts = dict.fromkeys(times, ZONED) | compared | {id(one): _PRECISE for own in choices for one in own}
        if casts == planned:
            break
        times |= {number: True for number, kind in draft.find_types(computed, casts).items() if kind == _PRECISE}
        planned = casts
    return times


def _list_changes(use: Json, times: Mapping[int, bool], inputs: StatementInputs) -> list[tuple[Json, str]]:
    """Return the operands of an expression that need a conversion, each with its macro or its type."""
    name, operands = _get_name(use), list_operands(use)
    own, others = [one for one in operands if id(one) in times], [one for one in operands if id(one) not in times]
    zoned, suffix = ("TIMESTAMPTZ", ".") if inputs.zone is UTC else (TO_INSTANT, ZONE_SUFFIX)
    if name == "timezone":
        # `AT TIME ZONE 'UTC'` is the usual way to give such a time its zone, and is right as it is.
        is_shifted = len(operands) == 2 and (read_text(operands[0], inputs) or "").upper() != "UTC"
        return [(one, zoned) for one in own if is_shifted]
    if name == "time_bucket" and len(operands) == 3 and read_text(operands[2], inputs) is not None:
        return [(one, zoned) for one in own]
    if name in _IN_MICROSECONDS:
        return [(one, "TIMESTAMP") for one in own if times[id(one)]]
    if any(times[id(one)] for one in own):
        known = [one for one in operands if one["class"] != "PARAMETER" or one["identifier"] in inputs.parameters]
        return [(one, TO_NANOSECONDS if _is_choice(use) else TO_BOUND) for one in known if not times.get(id(one))]
    texts = [one for one in others if own and re.search(suffix, read_text(one, inputs) or "")]
    return [(one, "TIMESTAMPTZ") for one in texts if not _is_choice(use)]


def list_operands(use: Json) -> list[Json]:
    name = _get_name(use)
    return get_arguments(use) if name in _IN_MICROSECONDS or name == "timezone" else list_alike(use)


def _is_choice(expression: Json) -> bool:
    return (
        expression.get("type") in {"CASE_EXPR", "OPERATOR_COALESCE"} or get_function(expression) in CHOOSING_FUNCTIONS
    )
