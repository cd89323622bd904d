"""Rules for LIKE with an array, and for regular expressions, which are translated for DuckDB's engine, RE2."""

import re
from itertools import pairwise
from typing import Final

from store.errors import InvalidQueryError

from ...binding.postgres.spelling import QUANTIFIED_LIKES
from ...syntax.quoting import quote_literal
from .rule_actions import flatten_texts, guard, read_constant, with_constant
from .rules import BOTH, Call, Rule
from .signatures import ANY, BLOB, NULL_TYPE, TEXT, takes

ALTERNATIVES_MAX: Final = 256
_SPACE: Final = r"\s\v\x{1680}\x{2000}-\x{2006}\x{2008}-\x{200a}\x{2028}\x{2029}\x{205f}\x{3000}"
_CLASSES: Final = {
    r"\w": r"\pL\p{Nd}_", r"\s": _SPACE, "[:word:]": r"\pL\p{Nd}_", "[:space:]": _SPACE, "[:alpha:]": r"\pL",
    "[:alnum:]": r"\pL\p{Nd}", "[:upper:]": r"\p{Lu}", "[:lower:]": r"\p{Ll}", "[:punct:]": r"\pP\pS",
    "[:print:]": r"\PC", "[:graph:]": r"\pL\pM\pN\pP\pS", "[:cntrl:]": r"\p{Cc}",
}  # fmt: skip
"""The classes that have only ASCII characters in RE2."""
_ESCAPES: Final = {r"\b": r"\x08", r"\B": r"\\", r"\e": r"\x1b", r"\Z": r"\z"}
_ESCAPE: Final = r"\\(?:x[0-9a-fA-F]++|u[0-9a-fA-F]{4}|.)"
_TOKEN: Final = re.compile(rf"(?s){_ESCAPE}|(\[\^?+)(\]?+(?>\[:\w+:\]|\\.|[^]])*+\]?)|\(\?(?!:|i\)).")
_ATOM: Final = re.compile(rf"(?s)(\((?:\?:)?|\\0[0-7]{{,2}}|{_TOKEN.pattern[4:]}|.)([*+?]|\{{\d+,?\d*\}}|)")
_MEMBER: Final = re.compile(rf"(?s){_ESCAPE}|\[:\w+:\]|\[[.=]|\[:[<>]|[()|]")
_UNSUPPORTED: Final = re.compile(r"\\[yYmMW1-9]|\(\?.|\[[.=]|\[:[<>]")
_FLAT_GROUP: Final = re.compile(r"(^\(\?i\)|^|\((?>\?:)?+)([^()]*+)(?=\)|$)")
_WORDS: Final = re.compile(r"\^?\(?[\w |]*\)?\$?")
_COMPUTED: Final = guard(
    r"regexp_matches($2, '\\[wWbB]|\[[:.=]|\(\?[^:i]')",
    r"A pattern with \w, \b, a named class or options must be a literal or a parameter.", "$2",
)  # fmt: skip


def _translate(found: re.Match[str]) -> str:
    if found[1]:
        return found[1] + _MEMBER.sub(_translate_member, found[2])
    members = _CLASSES.get(found[0].lower())
    return f"[{'^' * found[0].isupper()}{members}]" if members else _translate_member(found)


def _translate_member(found: re.Match[str]) -> str:
    if _UNSUPPORTED.fullmatch(token := found[0]):
        raise InvalidQueryError(
            rf"{token} is not supported at this place in a pattern. For the edge of a word, write (^|\W) or (\W|$),"
            " and for a lookahead, a second condition. regexp_extract() takes the syntax of RE2."
        )
    if token[-1] in "()|":  # Those that remain are the pattern's structure.
        return rf"\x{ord(token[-1]):x}"
    return rf"\x{{{token[2:]}}}" if token[1] in "xu" and token[2:] else (_CLASSES | _ESCAPES).get(token, token)


def _prefer_longest(group: re.Match[str]) -> str:
    """Move an alternative before its prefixes, because RE2 takes the first that matches, and PostgreSQL the longest."""
    choices = group[2].split("|", ALTERNATIVES_MAX)
    return group[1] + "|".join(sorted(choices, key=lambda one: -sum(map(one.startswith, choices))))


def _build_pattern(call: Call, flags: str) -> str:
    if flags.strip("gis"):
        raise InvalidQueryError(f"The flags {flags!r} are not supported. Use g or i, or split the text into lines.")
    options = "(?si)" if "i" in flags else "(?s)"
    if (text := read_constant(call, 2)) is None:
        return f"'{options}' || {_COMPUTED}"
    kinds = {*re.findall(r"(?<!\()(?:[*+?]|,\d*\})(\??)", _TOKEN.sub("_", text))}
    if len(kinds) > 1 and call.name not in {"regexp_matches", "regexp_like"} and not text.endswith("$"):
        # In PostgreSQL, the first quantifier decides whether the whole match is the longest or the shortest.
        raise InvalidQueryError("A pattern must not mix greedy and lazy quantifiers. Write [^x]* instead of .*?.")
    pattern = quote_literal(options + _FLAT_GROUP.sub(_prefer_longest, _TOKEN.sub(_translate, text)))
    return f"{pattern} || left($2::VARCHAR, 0)"  # The operand may be null, or a parameter that must stay.


def _reverse(text: str, start: str) -> str:
    """Translate a greedy pattern into one for reversed text, with `start` in place of its anchors at the start."""
    anchors, groups = {"^": start, r"\A": start, "$": "^", r"\Z": "^"}, [""]
    for atom, *_, count in _ATOM.findall(text.removeprefix("(?i)")):
        if atom[0] == "(":
            groups.append("")
        else:
            own = groups.pop() if atom == ")" and groups[1:] else anchors.get(atom) or _TOKEN.sub(_translate, atom)
            groups[-1] = (atom if atom == "|" else f"(?:{own}){count}") + groups[-1]
    return groups[0]


def _test_longer(text: str, own: str, flags: str) -> str:
    """Return SQL for whether a match could be longer. In reversed text, the leftmost match to its start is longest."""
    options = "(?si)" if "i" in flags or text.startswith("(?i)") else "(?s)"
    first, later = (quote_literal(f"{options}(?:{_reverse(text, one)})$") for one in ("$", r"\b\B"))
    find = f"regexp_extract_all(_text, {quote_literal(f'{options}.*?({own})')}"
    ends = f"list_transform({find})[:{-1 if 'g' in flags else 1}], lambda _part: length(_part))"
    facts = f"{{steps: {ends}, found: {find}, 1), back: array_to_string(list_reverse(string_split(_text, '')), '')}}"
    size, before = "length(_all['found'][_at])", "list_transform(_all['steps'][:_at - 1], lambda _n: greatest(_n, 1))"
    start = f"(coalesce(list_sum({before}), 0)::BIGINT + _step - {size})"
    inner = f"regexp_extract(left(_all['back'], -{start}), {later})"
    is_short = f"length(if(_at = 1 AND _step = {size}, regexp_extract(_all['back'], {first}), {inner})) > {size}"
    test = f"len(list_filter(_all['steps'], lambda _step, _at: {is_short})) > 0"
    return f"list_transform(list_transform([$1::VARCHAR], lambda _text: {facts}), lambda _all: {test})[1]"


def _guard_length(call: Call, flags: str, template: str) -> str:
    """Fail if a later alternative or an optional group gives a longer match, or a shorter one in a lazy pattern."""
    if (text := read_constant(call, 2)) is None:
        return guard("$2 ~ '[|]|[)][?*]'", "A pattern with choices must be a literal or a parameter.", template)
    own = _FLAT_GROUP.sub(_prefer_longest, _TOKEN.sub(_translate, text))
    variants, bars = list[str](), [list[int]()]
    for at, mark in enumerate("" if _WORDS.fullmatch(own) else own):
        bars = [*bars, []] if mark == "(" else bars[:-1] or bars if mark == ")" else bars
        if mark == "|":
            bars[-1].append(at)  # The variant makes this group's alternatives so far fail.
            variants.append(r"\b\B".join(own[start:end] for start, end in pairwise([0, *bars[-1], None])))
        elif own.startswith((")?", ")*"), at):
            variants.append(f"{own[:at]}){'+' if own[at + 1] == '*' else '{1}'}{own[at + 2 :]}")
        if len(variants) > ALTERNATIVES_MAX:
            raise InvalidQueryError(f"The pattern has over {ALTERNATIVES_MAX} choices. Use regexp_extract().")
    find = f"regexp_extract{'_all' * ('g' in flags)}($1, '(?s{flags.replace('g', '')})' || {{}})".format
    is_lazy = re.search(r"[*+?}]\?", _TOKEN.sub("_", text))
    order = "<" if is_lazy and not bars[0] else ">"
    tests = [f"{find(quote_literal(f'{one}|{own}'))} {order} {find(quote_literal(own))}" for one in variants]
    if not is_lazy and (
        re.search(r"\)[*+{]", own) or (variants and ")" in own and len(re.findall(r"\)|[^(][*+?]", own)) > 1)
    ):
        tests = [_test_longer(text, own, flags)]  # A variant changes only one choice, and in all repetitions alike.
    advice = "The pattern has matches of several lengths. Put the longer alternative first, or use regexp_extract()."
    return guard(" OR ".join(tests), advice, template) if tests else template


def _list_groups(call: Call) -> range:
    """Return the numbers of the groups that a match returns, where 0 is all of it."""
    if (text := read_constant(call, 2)) is None:
        raise InvalidQueryError("The pattern must be a literal or a parameter here. Otherwise, use regexp_extract().")
    count = len(re.findall(r"\((?!\?)", _TOKEN.sub("_", text)))
    return range(min(count, 1), count + 1)


def _find_matches(call: Call, flags: str) -> str:
    pattern = _build_pattern(call, flags)
    lists = [f"regexp_extract_all($1, {pattern}, {one})" for one in _list_groups(call)]
    members = ", ".join(f"_match[{at + 1}]" for at in range(len(lists)))
    matches = f"list_transform(list_zip({', '.join(lists)}), lambda _match: [{members}])"
    return f"({_guard_length(call, flags, matches)})[:{-1 if 'g' in flags else 1}]"


def _find_substring(call: Call) -> str | None:
    if not call.draft.is_postgresql and re.fullmatch(r"[-+\d. ]*", read_constant(call, 2) or ""):
        return None  # In DuckDB's dialect, such text is a position.
    return _guard_length(call, "", f"regexp_extract_all($1, {_build_pattern(call, '')}, {_list_groups(call)[0]})[1]")


def _guard_empty_match(call: Call, condition: str, template: str) -> str:
    """Reject a pattern such as `a*`, whose empty match after another match the two engines count differently."""
    may_be_empty = f"$2 ~ '[*?]|{{0' AND regexp_matches('', {_build_pattern(call, '')}) AND {condition}"
    return guard(may_be_empty, "The pattern must not match empty text here. Write + instead of *.", template)


def _replace(call: Call, flags: str) -> str:
    # PostgreSQL has \& for the whole match, and keeps a backslash that starts no escape.
    replacement = (
        r"replace(regexp_replace(replace($3, '\\', chr(0)), '\\([^1-9&]|$)', chr(0) || '\1', 'g'), '\&', '\0')"
    )
    start = rf"regexp_replace($1, {_build_pattern(call, flags)}, replace({replacement}, chr(0), '\\')"
    result = _guard_length(call, flags, f"{start}, 'g')" if "g" in flags else f"{start})")
    return _guard_empty_match(call, "$3 <> '' AND $2 NOT LIKE '^%'", result) if "g" in flags else result


def _split(call: Call, flags: str) -> str:
    parts = f"CASE WHEN $2 IS NOT NULL THEN regexp_split_to_array($1, {_build_pattern(call, flags)}) END"
    return _guard_empty_match(call, "true", _guard_length(call, f"g{flags}", parts))


def _match_patterns(call: Call) -> str:
    """Translate `x LIKE ANY (array)` and its relatives, which are null if only a null could decide them."""
    operator, _, quantifier = call.name.removeprefix("~").rpartition("_")
    deciding = quantifier == "any"
    text = "$1::VARCHAR" if call.types[0] in BLOB | NULL_TYPE else "$1"
    given = f"[{{text: {text}, patterns: {flatten_texts(call, 2)}}}]"  # DuckDB allows no subquery in a lambda.
    matches = rf"list_transform(_given['patterns'], lambda _pattern: {operator}_escape(_given['text'], _pattern, '\'))"
    result = f"""CASE WHEN list_contains(_matches, {deciding}) THEN {deciding}
        WHEN list_count(_matches) = len(_matches) THEN {not deciding} END"""
    return f"list_transform(list_transform({given}, lambda _given: {matches}), lambda _matches: {result})[1]"


RULES: Final = (
    Rule(" ".join(QUANTIFIED_LIKES), 2, _match_patterns),
    # DuckDB parses the operator ~ as `regexp_matches`, and `rewriting.py` renames PostgreSQL's function of that name.
    Rule("regexp_matches regexp_like", None,
        with_constant(3, lambda call, flags: f"$1 ~ ({_build_pattern(call, flags)})")),
    Rule("postgres_matches", None, with_constant(3, _find_matches)),
    Rule("regexp_match", None, with_constant(3, lambda call, flags: f"{_find_matches(call, flags)}[1]"), BOTH),
    Rule("substring", takes(TEXT, TEXT), _find_substring, BOTH),
    Rule("regexp_replace", takes(ANY, ANY, ANY) | takes(ANY, ANY, ANY, TEXT), with_constant(4, _replace)),
    Rule("regexp_split_to_array", None, with_constant(3, _split)),
    Rule("regexp_split_to_table", 2, "unnest(again(regexp_split_to_array($1, $2)))"),
)  # fmt: skip
