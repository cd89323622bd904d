"""Parser for `where` filters, which queries and sync destinations use.

    filter     = all {"or" all}
    all        = term {"and" term}
    term       = "(" filter ")" | name operator value | name ["not"] "in" "(" value {"," value} ")"

Keywords are recognized by their position, so an attribute may be called `or` or `in`.
"""

import re
from typing import Final

from ..errors import InvalidQueryError
from .identifiers import QUOTED, unquote_name
from .queries import AnyOf, Condition, Constant, Filter

CONDITIONS_MAX: Final = 32
LIST_VALUES_MAX: Final = 1_000
PARENTHESES_MAX: Final = 16
EXCERPT_CHARACTERS: Final = 30

# The input is untrusted, so the quantifiers are possessive, which keeps matching linear in the length of the text.
_WORD_END: Final = r"(?![\w.\[\]-])"
_SPACE: Final = re.compile(r"\s*+")
_NAME: Final = re.compile(rf"{QUOTED}|[\w.\[\]-]++")
_OPERATOR: Final = re.compile(rf"<=|>=|!=|==|<>|=|<|>|(?:not\s++)?in{_WORD_END}", re.IGNORECASE)
_SQL_OPERATOR: Final = re.compile(rf"(?:not\s++)?(is|between|i?like){_WORD_END}", re.IGNORECASE)
_VALUE: Final = re.compile(r"'(?>[^']|'')*+'|[^\s'(),]++")
_NUMBER: Final = re.compile(r"[+-]?(?:\d{1,40}|(?:\d++\.?+\d*+|\.\d++)(?:[eE][+-]?\d{1,4})?)", re.ASCII)
_AND: Final = re.compile(rf"and{_WORD_END}", re.IGNORECASE)
_OR: Final = re.compile(rf"or{_WORD_END}", re.IGNORECASE)
_OPEN: Final = re.compile(r"\(")
_CLOSE: Final = re.compile(r"\)")
_COMMA: Final = re.compile(",")
_END: Final = re.compile(r"\Z")
_KEYWORD_VALUES: Final = {"true": True, "false": False, "null": None}
# The spellings of Python and SQL are accepted too.
_OPERATOR_ALIASES: Final = {"==": "=", "<>": "!="}


def parse_where(text: str) -> list[Filter]:
    """Parse a filter such as `symbol in ('A', 'B') and (qty > 5 or price < 1)`. Raises InvalidQueryError."""
    return _WhereParser(text).parse()


class _WhereParser:
    """A recursive descent parser. `_position` is always at the start of a token or at the end of the text."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._position = len(text) - len(text.lstrip())
        self._condition_count = 0

    def parse(self) -> list[Filter]:
        filters = self._parse_filter(0)
        self._expect(_END, "`and`, `or` or the end of the filter")
        return filters

    def _parse_filter(self, depth: int) -> list[Filter]:
        alternatives = [self._parse_term(depth)]
        while True:
            if self._accept(_AND):
                alternatives[-1] += self._parse_term(depth)
            elif self._accept(_OR):
                alternatives.append(self._parse_term(depth))
            else:
                return alternatives[0] if len(alternatives) == 1 else [AnyOf(alternatives)]

    def _parse_term(self, depth: int) -> list[Filter]:
        start = self._position
        if not self._accept(_OPEN):
            return [self._parse_condition()]
        if depth == PARENTHESES_MAX:
            raise _make_error(start, f"parentheses may be nested at most {PARENTHESES_MAX} deep.")
        filters = self._parse_filter(depth + 1)
        self._expect(_CLOSE, f"`and`, `or` or a `)` that closes the `(` at character {start + 1}")
        return filters

    def _parse_condition(self) -> Condition:
        self._condition_count += 1
        if self._condition_count > CONDITIONS_MAX:
            raise _make_error(
                self._position, f"at most {CONDITIONS_MAX} conditions are allowed. A list with `in` counts as one."
            )
        name = self._expect(_NAME, "a condition of the form `attribute = value`")
        advice = self._suggest_operator(name)
        written = self._expect(_OPERATOR, f"one of = != < <= > >=, `in` or `not in` after {name}", advice)
        if not written[0].isalpha():
            value = self._parse_value(f"{name}{written}", "")
            return Condition(unquote_name(name), _OPERATOR_ALIASES.get(written, written), value)
        operator = "not in" if written[0] in "nN" else "in"
        self._expect(_OPEN, f"a list in parentheses, such as {name} {operator} (1, 2)")
        values: list[Constant] = []
        while not values or self._accept(_COMMA):
            if len(values) == LIST_VALUES_MAX:
                raise _make_error(self._position, f"a list may have at most {LIST_VALUES_MAX} values.")
            values.append(self._parse_value(f"{name} {operator} (", ")"))
        self._expect(_CLOSE, "`,` or the `)` that ends the list")
        return Condition(unquote_name(name), operator, tuple(values))

    def _suggest_operator(self, name: str) -> str:
        """Return the advice to give if no operator follows a name."""
        if name.lower() == "not":
            return "To negate a condition, use != or `not in`."
        if any(token.match(self._text, self._position) for token in (_END, _CLOSE, _AND, _OR)):
            return f"To test a boolean, write {name} = true."
        keyword = _SQL_OPERATOR.match(self._text, self._position)
        match keyword[1].lower() if keyword else "":
            case "is":
                return f"Write {name} = null or {name} != null, and for a boolean {name} = true."
            case "between":
                return f"Write two comparisons, as in {name} >= 1 and {name} <= 9."
            case "like" | "ilike":
                return "Use SQL to match a pattern, or `find` to search for text."
            case _:
                return "Put a name that contains spaces in double quotes."

    def _parse_value(self, before: str, after: str) -> Constant:
        """Parse a value. `before` and `after` surround it in the example that an error message gives."""
        start = self._position
        advice = "The text has no closing quote." if self._text.startswith("'", start) else ""
        text = self._expect(_VALUE, "a number, true, false, null or 'text'", advice)
        if text.startswith("'"):
            return text[1:-1].replace("''", "'")
        if text.lower() in _KEYWORD_VALUES:
            return _KEYWORD_VALUES[text.lower()]
        if _NUMBER.fullmatch(text):
            return int(text) if text.lstrip("+-").isdecimal() else float(text)
        bare = text.strip('"')
        raise _make_error(
            start,
            f"text values need quotes, as in {before}'{bare}'{after}. In a shell, put \" around the entire condition.",
        )

    def _accept(self, token: re.Pattern[str]) -> re.Match[str] | None:
        if (matched := token.match(self._text, self._position)) and (space := _SPACE.match(self._text, matched.end())):
            self._position = space.end()
        return matched

    def _expect(self, token: re.Pattern[str], expected: str, advice: str = "") -> str:
        if matched := self._accept(token):
            return matched[0]
        rest = self._text[self._position : self._position + EXCERPT_CHARACTERS]
        found = f"found {rest!r}" if rest else "the filter ends"
        raise _make_error(self._position, f"expected {expected}, but {found}. {advice}".rstrip())


def _make_error(position: int, cause: str) -> InvalidQueryError:
    return InvalidQueryError(f"where: at character {position + 1}, {cause}")
