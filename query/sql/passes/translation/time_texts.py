"""Rules that convert text in one of PostgreSQL's own spellings (`time_spellings.py`) to a time or an interval."""

from functools import partial

from store.errors import InvalidQueryError

from ...analysis.lineage import TEXT_TYPES
from ...syntax.constant_times import get_cast_type
from ...syntax.expressions import make_cast, replace_node, wrap
from ...syntax.relative_times import NOW, RelativeTime, parse_relative_time
from ...syntax.syntax_tree import Json, get_node
from ...syntax.time_spellings import SPELLINGS, TWELVE_HOURS, respell_time
from ..draft import Purpose
from ..local_times import replace_text
from .rules import Call


def respell_constants(call: Call) -> None:
    """Respell the literals and parameters that a call converts to a time or an interval."""
    for position, operand in enumerate(_list_operands(call)):
        text = call.read_text(operand)
        if not text or all(respell_time(text, kind) == text for kind in ("TIMESTAMP", "TIME", "INTERVAL")):
            continue
        kind = _find_target_type(call, position)
        respelled = text if kind is None else respell_time(text, kind)
        if kind is None or respelled == text:
            continue
        replace_text(operand, respelled)
        if operand["class"] != "CONSTANT":  # Unlike a literal, it is no longer converted implicitly.
            wrap(operand, partial(make_cast, type_name=kind.replace("_NS", "TZ")))


def replace_relative_times(call: Call) -> str | None:
    """Compute 'now', 'today' and the like from `now()`, so that no plan or template holds a time that goes stale."""
    for position, operand in enumerate(_list_operands(call)):
        relative = parse_relative_time(call.read_text(operand) or "")
        kind = None if relative is None else _find_target_type(call, position)
        template = None if relative is None or kind is None else _spell_relative_time(relative, kind)
        if template is None:
            continue
        if call.draft.purpose is Purpose.DEFINE:
            raise InvalidQueryError(
                f"A materialized view cannot use the time {call.read_text(operand)!r}, because its rows must depend"
                " only on the source's events. Use _ts for the time."
            )
        if call.name.startswith("::"):
            return template
        is_subtracted = (call.name, position) == ("-", 1)
        if not is_subtracted:  # A later rule casts that text, which also gives the difference its type.
            replace_node(operand, call.fill(template))
    return None


def _spell_relative_time(relative: RelativeTime, kind: str) -> str | None:
    """Return an expression that `constant_times.py` can fold, or None if the type does not accept the literal."""
    if kind == "INTERVAL" or (kind == "TIME" and relative != NOW):
        return None
    if relative.clock is None:
        spellings = {"DATE": "now()::DATE", "TIMESTAMP": "now()::TIMESTAMP", "TIME": "now()::TIMESTAMP::TIME"}
        return spellings.get(kind, "now()")
    clock = relative.clock
    clock_us = ((clock.hour * 60 + clock.minute) * 60 + clock.second) * 1_000_000 + clock.microsecond
    local_time = f"now()::DATE + INTERVAL '{relative.days} days'"
    if clock_us:
        local_time += f" + to_microseconds({clock_us})"
    return f"({local_time})::{kind.removesuffix('_NS')}"


def convert_text(kind: str, template: str) -> str:
    """Return a template that casts the text `$1` to a type, and leaves DuckDB's own spellings to `template`."""
    spelling = SPELLINGS[kind]
    respelled = "$1"
    for pattern, replacement in spelling.repairs.items():
        respelled = f"regexp_replace({respelled}, '{pattern}', '{replacement}', 'g')"
    return f"CASE WHEN regexp_full_match($1, '{spelling.shape}') THEN {respelled}::{kind} ELSE {template} END"


def convert_twelve_hours(kind: str, template: str) -> str:
    """Return a template that casts the text `$1` to a time if it has AM or PM, and leaves others to `template`."""
    groups = f"regexp_extract($1, '^{TWELVE_HOURS}$', ['date', 'hour', 'rest', 'half', 'zone'])"
    date = r"regexp_replace(_time['date'], '^(....)-?(..)-?', '\1-\2-')"
    hour = "printf('%02d', _time['hour']::INT % 12 + if(_time['half'] IN ('p', 'P'), 12, 0))"
    rest = "if(length(_time['rest']) = 3, _time['rest'] || ':00', _time['rest'])"
    text = f"list_transform([{groups}], lambda _time: {date} || {hour} || {rest} || _time['zone'])[1]"
    return f"CASE WHEN regexp_full_match($1, '{TWELVE_HOURS}') THEN {text}::{kind} ELSE {template} END"


def _list_operands(call: Call) -> list[Json]:
    """Look through the first cast of `$1::text::date`, with which the users of asyncpg pass a time as a string."""
    is_cast_of_cast = call.name.startswith("::") and get_cast_type(call.operands[0]) in TEXT_TYPES
    return [get_node(call.operands[0], "child")] if is_cast_of_cast else call.operands


def _find_target_type(call: Call, position: int) -> str | None:
    if call.name.startswith("::"):
        return call.name.removeprefix("::")
    kind = next((name for name in SPELLINGS if name in call.type_names), None)
    is_step = (call.name, position) in {("time_bucket", 0), ("generate_series", 2)}
    if kind is not None and (is_step or call.name == "+"):
        return "INTERVAL"
    if kind == "DATE" and call.name in {"age", "generate_series"}:
        return "TIMESTAMPTZ"  # PostgreSQL has these functions only for timestamps.
    return kind
