"""Rules for the functions that take a format: `to_char`, `to_date`, `to_timestamp` and `format`."""

import re
from itertools import groupby
from typing import Final

from store.errors import InvalidQueryError

from ...binding.postgres.macros import QUOTED_NAME
from ...syntax.quoting import quote_literal
from .rule_actions import guard, with_constant
from .rules import BOTH, DUCKDB, Call, Rule
from .signatures import ANY, DATE, INTERVAL, NULL_TYPE, TIME, TIMESTAMPS, takes

_PARSED: Final = {
    "YYYY": "%Y", "MM": "%m", "DDD": "%j", "DD": "%d", "HH24": "%H", "HH12": "%I", "HH": "%I", "MI": "%M", "SS": "%S",
    "MS": "%g", "US": "%f", "MONTH": "%B", "MON": "%b", "DAY": "%A", "DY": "%a", "AM": "%p", "PM": "%p", "OF": "%z",
}  # fmt: skip
_PRINTED: Final = _PARSED | {
    "YY": "%y", "IYYY": "%G", "IW": "%V", "ID": "%u", "FF3": "%g", "FF6": "%f", "Q": "quarter($1)::VARCHAR",
    "D": "(dayofweek($1) + 1)::VARCHAR", "W": "((day($1) + 6) // 7)::VARCHAR",
    "WW": "printf('%02d', (dayofyear($1) + 6) // 7)",
}  # fmt: skip
"""The code of `strftime`, or else the template, for each field."""
_OTHERS: Final = "SSSS Y,YYY YYY Y IYY IY IDDD I BC AD B.C. A.D. A.M. P.M. CC J RM TZ FX FF1 FF2 FF4 FF5"
_FIELDS: Final = "|".join(map(re.escape, sorted([*_PRINTED, *_OTHERS.split()], key=len, reverse=True)))
_PREFIX: Final = "FM|fm|TM|tm"
"""`TM` translates names, which in the locale C only removes their padding."""
_TIME_TOKEN: Final = re.compile(
    rf"(?s)({_PREFIX})?((?:Month|Mon|Day|Dy|{_FIELDS}|{_FIELDS.lower()})(?:TH|th|SP)?)"
    rf'|(?:{_PREFIX})\Z|(?:{_PREFIX})?(?:"((?>\\.|[^"])*+)"?|(\\"|.))'
)
_NUMBER_TEXT: Final = r"""(?>FM|fm|"(?>\\.|[^"])*+"|\\"|[^A-Za-z0-9.,"\\])*+"""
"""Matches the text before or after the digits. Letters must be quoted, because many of them are fields."""
_NUMBER: Final = re.compile(rf"(?s)({_NUMBER_TEXT})([90][90,Gg]{{0,40}})(?:[.Dd]([90]{{1,18}}))?({_NUMBER_TEXT})")
_NUMBER_TEXT_TOKEN: Final = re.compile(r'(?s)(FM|fm)|"((?>\\.|[^"])*+)"|(\\"|.)')
_SIGNIFICANT_DIGITS: Final = {"FLOAT": 6, "DOUBLE": 15}
"""PostgreSQL prints no decimal places of a floating-point number beyond these digits."""
_SPECIFIER: Final = re.compile(r"(?s)%(?:([1-9]\d{0,3})\$)?(-?)(\d{0,6})(.?)|([^%]+)")
_CONVERSIONS: Final = {
    "s": "again(concat({0}))", "L": "again(quote_nullable(CASE WHEN {0} IS NOT NULL THEN again(concat({0})) END))",
    "I": QUOTED_NAME.format("{0}::VARCHAR"),
}  # fmt: skip


def _read_time_format(text: str, codes: dict[str, str]) -> list[tuple[str, str, bool]]:
    """Return the code of each part of a format, its field as it is spelled, and whether it is padded."""
    parts = list[tuple[str, str, bool]]()
    for prefix, field, quoted, other in _TIME_TOKEN.findall(text):
        if field and field.upper() not in codes:
            remedy = "OF for the UTC offset" if field.upper() == "TZ" else "strftime() or strptime()"
            raise InvalidQueryError(f"The field {field} of a format is not supported. Use {remedy}.")
        literal = re.sub(r"\\(.)", r"\1", quoted + other).replace("%", "%%")
        is_name = field.upper() in {"MONTH", "DAY"}
        is_padded = not prefix or (prefix.upper() == "TM" and not is_name)
        parts.append((codes[field.upper()] if field else literal, field, is_padded))
    return parts


def _print_time(_: Call, text: str) -> str:
    parts = list[tuple[bool, str]]()
    for code, field, is_padded in _read_time_format(text, _PRINTED):
        part = plain = f"strftime($1, '{code}')"
        if not code:
            part = "''"  # strftime() rejects an empty format.
        if field and code[0] != "%":
            part = code
        if code in {"%B", "%b", "%A", "%a", "%p"}:
            part = f"upper({part})" if field.isupper() else f"lower({part})" if field.islower() else part
            part = f"rpad({part}, 9, ' ')" if is_padded and code.isupper() else part
        elif not is_padded and code not in {"%g", "%f"}:
            part = rf"regexp_replace({part}, '^(\D?)0+(\d)', '\1\2')"
        parts.append((part == plain, code if part == plain else part))
    # Adjacent codes share one call, because each call converts the time to its zone.
    runs = [(is_plain, [one for _, one in run]) for is_plain, run in groupby(parts, lambda one: one[0])]
    calls = [f"strftime($1, {quote_literal(''.join(run))})" if is_plain else " || ".join(run) for is_plain, run in runs]
    return f"CASE WHEN isfinite($1) THEN {' || '.join(calls) or 'NULL::VARCHAR'} END"


def _print_duration(_: Call, text: str) -> str:
    parts = ["left($1::VARCHAR, 0)"]
    for code, field, is_padded in _read_time_format(
        text, {"DD": "day", "HH24": "hour", "MI": "minute", "SS": "second"}
    ):
        width = 2 if is_padded else 1
        parts.append(f"printf('%0{width}d', {code}($1))" if field else f"printf({quote_literal(code)})")
    return guard("$1::VARCHAR LIKE '%-%'", "to_char() takes no negative interval. Cast it to text.", " || ".join(parts))


def _parse_time(call: Call, text: str) -> str:
    codes = [code for code, _, _ in _read_time_format(text or "YYYY", _PARSED)]
    if "%Y" not in codes or ("%I" in codes) != ("%p" in codes):
        raise InvalidQueryError(f"The format {text!r} needs YYYY, and either HH24 or HH12 with AM. Or use strptime().")
    return f"strptime($1, {quote_literal(''.join(codes))})::{'DATE' if call.name == 'to_date' else 'TIMESTAMPTZ'}"


def _read_number_text(text: str) -> tuple[str, bool]:
    """Return an expression for the text beside the digits of a format, and whether `FM` is in it."""
    tokens = _NUMBER_TEXT_TOKEN.findall(text)
    literal = "".join(re.sub(r"(?s)\\(.)", r"\1", quoted + other) for _, quoted, other in tokens)
    # A template would take `$1` for an operand.
    expression = " || chr(36) || ".join(map(quote_literal, literal.split("$")))
    return expression, any(fill_mode for fill_mode, _, _ in tokens)


def _print_number(call: Call, text: str) -> str:
    if not text:
        return "CASE WHEN $1 IS NOT NULL THEN '' END"
    if (found := _NUMBER.fullmatch(text)) is None:
        raise InvalidQueryError(
            f"The format {text!r} is not supported. Use one like 'FM$9,990.00\" net\"', or printf()."
        )
    before, whole, fraction, after = found.groups("")
    whole = whole.upper().replace("G", ",")
    prefix, is_filled_before = _read_number_text(before)
    suffix, is_filled_after = _read_number_text(after)
    fill_mode = is_filled_before or is_filled_after
    places, scale = whole.replace(",", ""), len(fraction)
    optional_places = scale - len(fraction.rstrip("9"))
    printed_places = "length(split_part(_number, '.', 2))::INTEGER"
    cut_places = f"({scale} - {printed_places})"
    digits, zeros = "ltrim(split_part(_number, '.', 1), '-0')", max(len(places.lstrip("9")), int(not fraction))
    padded = f"lpad(lpad({digits}, greatest(length({digits})::INTEGER, {zeros}), '0'), {len(places)}, ' ')"
    groups = [f"(.{{{len(one)}}})" for one in whole.split(",")]
    commas = ",".join(f"\\{at + 1}" for at in range(len(groups)))
    body = f"ltrim(regexp_replace({padded}, '{''.join(groups)}', '{commas}'), ' ,') || regexp_extract(_number, '[.].*')"
    if fill_mode:
        optional_zeros = rf"'(\.\d{{{scale - optional_places}}}\d*?)0*$'"
        body = rf"regexp_replace(regexp_replace({body}, {optional_zeros}, '\1'), '^[.]$', '0.')"
    overflows = f"length({digits}) > {len(places)}"
    hashes = f"'{re.sub('[90]', '#', whole)}{'.' if fraction else ''}' || repeat('#', {printed_places})"
    body = f"regexp_extract(_number, '-') || if({overflows}, {hashes}, {body})"
    has_point = f"({scale} > 0 AND ({printed_places} > 0 OR {overflows}))"
    if not fill_mode:
        body = f"lpad({body}, {len(whole) + 1} + {has_point}::INTEGER + {printed_places}, ' ')"
    if after and call.types[0].name in _SIGNIFICANT_DIGITS:
        # PostgreSQL's result ends at the first place that it must print and has no digit for.
        spare_places = f"if({has_point}, {optional_places}, 0)" if fill_mode else "0"
        suffix = f"if({cut_places} > {spare_places}, '', {suffix})"
    body = guard("_number LIKE '%n%'", "to_char() takes only finite numbers. Cast others to text.", body)
    return f"list_transform([{_round_number(call, scale)}], lambda _number: {prefix} || {body} || {suffix})[1]"


def _round_number(call: Call, scale: int) -> str:
    """Return a template for the text of a number with at most `scale` decimal places."""
    if call.types[0].name not in _SIGNIFICANT_DIGITS:
        return f"$1::VARCHAR::DECIMAL(38, {scale})::VARCHAR"
    significant_places = f"{_SIGNIFICANT_DIGITS[call.types[0].name]} - length(printf('%.0f', abs(_value)))"
    rounded = f"printf('%.*f', greatest(0, least({scale}, {significant_places}))::INTEGER, _value)"
    return f"list_transform([$1], lambda _value: {rounded})[1]"


def _format(call: Call, text: str) -> str | None:
    if re.search(r"\{\d*(:[^}]*)?\}", text) and not re.search(r"%[-\d$*]*[sIL]", text) and call.operands[1:]:
        return None  # This is DuckDB's function of the same name.
    parts, number = list[str](), 1
    for position, minus, width, kind, literal in _SPECIFIER.findall(text):
        if literal or kind == "%":
            parts.append(quote_literal(literal or kind))
            continue
        number = int(position or number) + 1
        if kind not in _CONVERSIONS or number > len(call.operands):
            raise InvalidQueryError("format() takes %s, %I and %L, each with an argument. For others, use printf().")
        value = _CONVERSIONS[kind].format(f"${number}")
        parts += [f"repeat(' ', {width} - length({value}))", value][:: -1 if minus else 1] if width else [value]
    return f"concat({', '.join(parts) or 'NULL::VARCHAR'})"


def _format_in_duckdb(call: Call) -> str | None:
    if len(call.operands) < 2 or (text := call.read_text(call.operands[0])) is None or "{" in text:
        return None
    values = "".join(f", concat(${at + 1})" for at in range(1, len(call.operands)))
    return _format(call, text) if re.search("%[IL]", text.replace("%%", "")) else f"printf($1{values})"


RULES: Final = (
    Rule("to_char", takes(DATE, ANY), "again(to_char($1::TIMESTAMPTZ, $2))", BOTH),
    Rule("to_char", takes(NULL_TYPE, ANY), "left($1::VARCHAR || $2, 0)", BOTH),
    Rule("to_char", takes(TIMESTAMPS, ANY), with_constant(2, _print_time), BOTH),
    Rule("to_char", takes(INTERVAL | TIME, ANY), with_constant(2, _print_duration), BOTH),
    Rule("to_char", 2, with_constant(2, _print_number), BOTH),
    Rule("to_date to_timestamp", 2, with_constant(2, _parse_time), BOTH),
    Rule("format", takes(ANY, rest=ANY), with_constant(1, _format)),
    Rule("format", None, _format_in_duckdb, DUCKDB),
)
