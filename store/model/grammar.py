"""The grammar of conditions and expressions, which filters, formulas and history queries share.

    expression = all {"or" all}
    all        = {"not"} comparison {"and" {"not"} comparison}
    comparison = value [sign value | "is" ["not"] "null" | ["not"] "in" list | ["not"] "between" value "and" value]
    value      = factor {("||" | "+" | "-" | "*" | "/" | "%") factor}, with the precedence of SQL
    factor     = {"+" | "-"} ("(" expression ")" | operand)

Each use spells its own operands, because `a-b` is one name in a filter and a subtraction elsewhere.
"""

import re
from abc import ABC, abstractmethod
from collections.abc import Container
from typing import ClassVar, Final, Generic, NamedTuple, TypeVar

Tree = TypeVar("Tree")

# The input is untrusted, so the quantifiers are possessive, which keeps matching linear in the length of the text.
NUMBER: Final = r"(?:\d++\.?+\d*+|\.\d++)(?:[eE][+-]?\d++)?"
TEXT: Final = r"'(?>[^']|'')*+'"
SIGN: Final = r"<=|>=|<>|!=|==|\|\||[-+*/%(),=<>]"
EXCERPT_CHARACTERS: Final = 30
COMPARISONS: Final = frozenset(("=", "!=", "<", "<=", ">", ">="))
OR, AND, COMPARISON, CONCATENATION, SUM, PRODUCT, FACTOR = range(1, 8)
LEVELS: Final = {"or": OR, "and": AND, "||": CONCATENATION, "+": SUM, "-": SUM, **dict.fromkeys("*/%", PRODUCT)}
LEVELS.update(dict.fromkeys((*COMPARISONS, "is", "not", "in", "between"), COMPARISON))
# The spellings of Python and SQL, and `in` after a change of case in a Turkish locale.
_ALIASES: Final = {"==": "=", "<>": "!=", "\u0131n": "in", "i\u0307n": "in"}


class Token(NamedTuple):
    """`kind` is empty at the end of the text and for an unknown character. `word` is the normalized `text`."""

    kind: str
    text: str
    word: str
    start: int
    end: int


def compile_tokens(**kinds: str) -> re.Pattern[str]:
    return re.compile(rf"\s*+(?:{'|'.join(f'(?P<{kind}>{pattern})' for kind, pattern in kinds.items())})?")


class Parser(ABC, Generic[Tree]):
    """A precedence climbing parser. A subclass parses the operands, and translates the operators that it supports."""

    tokens: ClassVar[re.Pattern[str]]
    depth_max: ClassVar[int]
    lowest_level: ClassVar[int] = OR
    prefix_signs: ClassVar[Container[str]] = ("+", "-")

    def __init__(self, text: str) -> None:
        self._text = text
        self._next = self._scan(0)
        self._token_count = self._depth = 0

    def parse(self) -> Tree:
        tree = self._parse(self.lowest_level)
        if self._next.start < len(self._text):
            raise self._make_expected_error("an operator or the end")
        return tree

    @abstractmethod
    def _parse_operand(self) -> Tree: ...

    @abstractmethod
    def _build(self, operator: str, *operands: Tree) -> Tree:
        """Translate an operator. `and`, `or` and `in` have any number of operands, and a unary minus is `negative`."""

    @abstractmethod
    def _make_error(self, cause: str) -> Exception: ...

    def _parse(self, floor: int = OR) -> Tree:
        """Parse the operators from level `floor` on. Parentheses take one stack frame, as formulas may nest 499."""
        if self._depth > self.depth_max and floor == self.lowest_level:
            raise self._make_error_here(f"at most {self.depth_max} levels of nested parentheses are allowed.")
        self._depth += floor == self.lowest_level
        is_not = is_negative = False
        while floor <= COMPARISON and self._accept_negation():
            is_not = not is_not
        if is_not:
            tree = self._build("not", self._parse(COMPARISON))
        else:
            while self._next.word in self.prefix_signs:
                is_negative ^= self._advance().word == "-"
            start = self._next.start
            if self._accept("("):
                tree = self._parse(self.lowest_level)
                self._expect(")", f"an operator or a `)` that closes the `(` at character {start + 1}")
            else:
                tree = self._parse_operand()
            tree = self._build("negative", tree) if is_negative else tree
        ceiling = AND if is_not else FACTOR
        while floor <= (level := LEVELS.get(operator := self._next.word, 0)) <= ceiling:
            if level == COMPARISON:
                tree, ceiling = self._parse_comparison(tree), AND
                continue
            operands = [tree]
            while (level <= AND or len(operands) == 1) and self._accept(operator):
                operands.append(self._parse(level + 1))
            tree, ceiling = self._build(operator, *operands), level
        self._depth -= floor == self.lowest_level
        return tree

    def _parse_comparison(self, left: Tree) -> Tree:
        if self._next.word in COMPARISONS:
            return self._build(self._advance().word, left, self._parse_value())
        is_null_test, is_not = self._accept("is"), self._accept("not")
        if is_null_test:
            self._expect("null")
            tree = self._build("is null", left)
        elif self._accept("between"):
            lower = self._parse_value()
            self._expect("and")
            tree = self._build("between", left, lower, self._parse_value())
        else:
            self._expect("in", "`in` or `between`")
            self._expect("(", "a list in parentheses, such as (1, 2)")
            values = [self._parse_value()]
            while self._accept(","):
                values.append(self._parse_value())
            self._expect(")", "`,` or the `)` that ends the list")
            tree = self._build("in", left, *values)
        return self._build("not", tree) if is_not else tree

    def _parse_value(self) -> Tree:
        return self._parse(CONCATENATION)

    def _accept_negation(self) -> bool:
        return self._accept("not")

    def _scan(self, position: int, tokens: re.Pattern[str] | None = None) -> Token:
        match = (tokens or self.tokens).match(self._text, position)
        assert match is not None
        word = (text := match[0].lstrip()).lower()
        return Token(match.lastgroup or "", text, _ALIASES.get(word, word), match.end() - len(text), match.end())

    def _peek(self) -> Token:
        """Return the token after the next one."""
        return self._scan(self._next.end)

    def _advance(self) -> Token:
        token, self._next = self._next, self._peek()
        self._token_count += 1
        return token

    def _accept(self, word: str) -> bool:
        return self._next.word == word and bool(self._advance())

    def _expect(self, word: str, expected: str = "") -> None:
        if not self._accept(word):
            raise self._make_expected_error(expected or repr(word))

    def _make_expected_error(self, expected: str, advice: str = "") -> Exception:
        rest = self._text[self._next.start :][:EXCERPT_CHARACTERS]
        if rest.startswith("'") and not re.match(TEXT, self._text[self._next.start :]):
            advice = "The text has no closing quote."
        found = f"found {rest!r}" if rest else "the text ends"
        return self._make_error_here(f"expected {expected}, but {found}. {advice}".rstrip())

    def _make_error_here(self, cause: str) -> Exception:
        return self._make_error(f"at character {self._next.start + 1}, {cause}")
