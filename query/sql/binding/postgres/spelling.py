"""Respells the syntax of PostgreSQL that DuckDB's parser would misread without a trace in the tree. Pure."""

import re
from collections.abc import Iterator
from typing import Final

from store.errors import InvalidQueryError

from ...syntax.lexer import iter_tokens

JSON_OPERATORS: Final = {
    "->": "~member",
    "#>": "~json_extract_path",
    "#>>": "~json_extract_path_text",
    "?": "~has_key",
    "?|": "~has_any_key",
    "?&": "~has_all_keys",
}
"""Each becomes the schema of an operator that has the right precedence. DuckDB's `->` binds more weakly than AND."""
LIKE_FUNCTIONS: Final = {"~~": "like", "!~~": "not_like", "~~*": "ilike", "!~~*": "not_ilike"}
QUANTIFIED_LIKES: Final = tuple(f"~{name}_{word}" for name in LIKE_FUNCTIONS.values() for word in ("any", "all"))
"""`x NOT LIKE ALL (array)` becomes `x LIKE "~not_like_all"(array)`, which DuckDB can parse."""
_WORDS_BEFORE_VALUES: Final = frozenset((
    "all", "and", "both", "case", "distinct", "else", "for", "from", "having", "ilike", "in", "leading", "like",
    "limit", "not", "offset", "on", "or", "placing", "select", "then", "to", "trailing", "when", "where",
))  # fmt: skip
_UNRESERVED_WORDS_BEFORE_VALUES: Final = frozenset((
    "between", "by", "escape", "first", "glob", "groups", "if", "interval", "next", "qualify", "range", "rows", "zone",
))  # fmt: skip
"""Each can also be the name of a column, as in `groups ? 'admin'`."""
_OPERATOR_WITH_KEYS: Final = re.compile(r"(?i)\?[|&]?\s*+(?:'|[$?]|array\b)")
_MISREAD: Final = re.compile(
    r"""(?ix) (?<!<)->(?!>) | \#>>? | \?[|&]? | \b[ex]' | (?P<fields>\binterval \s++ (?:year|month|day|hour|minute)\b)
    | (?P<like>\b(?:not\s++)?i?like\b|!?~~\*?) \s*+ (?P<quantifier>any|some|all)
        (?=\s*+\(\s*+(?P<query>(?:select|with|values)\b)?)
    | \b(?P<time>timestamp|time) \s*+ (?P<digits>\(\s*+\d\s*+\)) (?:\s*+with(?:out|(?P<zone>)) \s++time\s++zone\b)?
    | (?P<cast>::|\bas\b(?=\s++\w++\s*+[()])) \s*+ n?char(?:acter)?\b (?!\s*+varying) (?P<size>\s*+\()?"""
)
_ESCAPE: Final = re.compile(r"(?>\\u[0-9a-fA-F]{4}|\\U[0-9a-fA-F]{8})++|\\.")


def respell(text: str) -> str:
    """Raises: InvalidQueryError."""
    parts, end = list[str](), 0
    tokens = _iter_tokens_except_placeholders(text) if _MISREAD.search(text) else ()
    for token in tokens:
        if token.start() >= end and (found := _MISREAD.match(text, token.start())):
            if found["fields"]:
                raise InvalidQueryError(f"The type {found[0]} is not supported. Use interval with date_trunc().")
            if found[0].lower() == "x'":
                raise InvalidQueryError("A bit string in hex is not supported. Write its bits, as in B'1010'.")
            if found["time"]:  # The parser keeps the precision of a quoted type.
                spelled = f'"{found["time"]}{"" if found["zone"] is None else "tz"}"{found["digits"]}'
            elif found["cast"]:
                spelled = f"{found['cast']} bpchar{found['size'] or '(1)'}"
            elif found["like"]:
                spelled = _spell_quantified_like(found)
            elif found[0] in JSON_OPERATORS:
                spelled = f' OPERATOR("{JSON_OPERATORS[found[0]]}".||) '
            else:
                spelled = _ESCAPE.sub(_decode_escapes, token[0])
            parts += [text[end : token.start()], spelled]
            end = max(found.end(), token.end())
    return "".join(parts) + text[end:]


def _iter_tokens_except_placeholders(text: str) -> Iterator[re.Match[str]]:
    """Skip each `?` that is DuckDB's parameter. PostgreSQL's operator `?` follows an operand."""
    previous, follows_operand = "", False
    openers: list[str] = []  # The word before each open parenthesis.
    for token in iter_tokens(text):
        word = token[0].lower()
        if word == "?" and previous in _UNRESERVED_WORDS_BEFORE_VALUES and not follows_operand:
            follows_operand = _OPERATOR_WITH_KEYS.match(text, token.start()) is not None
        is_placeholder = word == "?" and not follows_operand
        if not is_placeholder:
            yield token

        if word == "(":
            openers.append(previous)
        if word == ")" and openers:
            follows_operand = openers.pop() not in {"distinct on", "operator"}
        elif word in _WORDS_BEFORE_VALUES or word in _UNRESERVED_WORDS_BEFORE_VALUES:
            follows_operand = previous == "."
        else:
            follows_operand = is_placeholder or re.search(r"""[\w'"\]$]$""", word) is not None
        previous = "distinct on" if (previous, word) == ("distinct", "on") else word


def _spell_quantified_like(found: re.Match[str]) -> str:
    if found["query"]:
        raise InvalidQueryError(f"{found[0]} takes no subquery. Write {found[0]} (ARRAY(SELECT …)).")
    name = LIKE_FUNCTIONS.get(found["like"]) or "_".join(found["like"].lower().split())
    quantifier = "all" if found["quantifier"].lower() == "all" else "any"
    return f' LIKE "~{name}_{quantifier}"'


def _decode_escapes(found: re.Match[str]) -> str:
    if found[0][1] not in "uU":
        return found[0]
    try:
        text = found[0].encode().decode("unicode_escape").encode("utf-16", "surrogatepass").decode("utf-16")
    except UnicodeError:
        raise InvalidQueryError(rf"{found[0]} is not a Unicode character. Write \uXXXX or \UXXXXXXXX.") from None
    return "".join(f"\\{ord(one):03o}" if one.isascii() else one for one in text)
