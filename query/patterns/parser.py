"""Translates expressions of history queries, such as `price < high.price - 1 and symbol in ('ACME', 'INIT')`.

As in all queries, attribute names may be in double quotes (`"dep delay"`), and strings are in single quotes.
`high.price` refers to the last event of the step `high`. `first(high.price)`, `sum(high.qty)`, `count(high)` and
`prev(price, 2)` are function calls. This module does no I/O.
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from decimal import Decimal
from itertools import islice
from typing import Final

from store.errors import InvalidQueryError, InvalidTimeError
from store.model.durations import SQL_UNITS_MS, parse_duration_ms
from store.model.grammar import NUMBER, SIGN, TEXT, Parser, Token, compile_tokens
from store.model.identifiers import QUOTED, unquote_name
from store.model.name_suggestions import suggest_name
from store.model.schema import AttributeType
from store.runs.predicate_pushdown import NO_SCHEMA

from ..number_texts import DECIMAL_DIGITS_MAX
from .postgres_differences import check_postgres_call
from .scalar_functions import FUNCTION_SYNONYMS, SCALAR_FUNCTIONS, make_call, make_case, make_cast, reject_zero_divisor
from .syntax_tree import (
    EDGES,
    FOLDS,
    Attribute,
    Constant,
    DecimalType,
    ExpressionTree,
    MatchAggregate,
    get_operands,
    make_aggregate,
    make_operation,
    make_previous,
    parse_time_constant,
    replace_decimal,
)

CHARACTERS_MAX: Final = 8_192
# Python's limit for converting text to an integer.
DIGITS_MAX: Final = 4_300
DEPTH_MAX: Final = 50
TREE_DEPTH_MAX: Final = 250
NODES_PER_TOKEN_MAX: Final = 20
"""A query may have many expressions, so the cost of planning each one must be proportional to its length."""
OFFSET_MAX: Final = 1_000
"""The largest offset of `prev`, `first` and `last`. For `prev`, that many values are kept for every group."""
PREVIOUS: Final = "prev"
_CAST_FUNCTIONS: Final = ("cast", "try_cast")
FUNCTIONS: Final = (*sorted(EDGES), *sorted(FOLDS), PREVIOUS, *SCALAR_FUNCTIONS, *_CAST_FUNCTIONS)
_SYNONYMS: Final = {"avg": "mean", **FUNCTION_SYNONYMS}
_KEYWORDS: Final = frozenset(("and", "or", "not", "is", "in", "between"))
_CONSTANTS: Final[Mapping[str, Constant]] = {
    "true": Constant(True, AttributeType.BOOLEAN),
    "false": Constant(False, AttributeType.BOOLEAN),
    "null": Constant(None, None),
}
_COUNT: Final = re.compile(r"\d{1,12}(?:\.\d{1,9})?", re.ASCII)
_OFFSET: Final = re.compile(r"[0-9]{1,9}")
_NAME: Final = rf"(?:[^\W\d]\w*|{QUOTED})"
_PART: Final = re.compile(rf"{QUOTED}|[^.]+")


@dataclass(frozen=True, slots=True)
class NameScope:
    """The names that an expression may use: attributes with their types, and pattern steps.

    `now_ms` is set only for SQL, where names are case-insensitive. `current_step` is the step whose condition is being
    parsed. `RecognizeSpec` describes the other fields.
    """

    attributes: Mapping[str, AttributeType]
    steps: Sequence[str] = ()
    now_ms: int | None = None
    current_step: str | None = None
    is_postgresql: bool = False
    rejects_zero_divisor: bool = False

    def resolve_attribute(self, name: str) -> str:
        """Resolve an attribute name to its declared spelling. Raises: InvalidQueryError if it is unknown."""
        if (found := self._lookup(name, self.attributes)) is None:
            has_no_schema = all(one.startswith("_") for one in self.attributes)
            advice = NO_SCHEMA if has_no_schema else suggest_name(name, self.attributes)
            raise InvalidQueryError(f"Unknown attribute {name!r}: {advice}")
        return found

    def has_attribute(self, name: str) -> bool:
        return any(one.lower() == name for one in self.attributes)

    def find_step(self, name: str) -> str | None:
        return self._lookup(name, self.steps)

    def _lookup(self, name: str, known: "Mapping[str, object] | Sequence[str]") -> str | None:
        if name in known or self.now_ms is None:
            return name if name in known else None
        return next((one for one in known if one.lower() == name.lower()), None)


def parse_expression(text: str, names: NameScope) -> ExpressionTree:
    """Parse and type-check an expression, whose result is a double instead of a decimal. Raises: InvalidQueryError."""
    if len(text) > CHARACTERS_MAX:
        raise InvalidQueryError(f"The expression has {len(text)} characters, but at most {CHARACTERS_MAX} are allowed.")
    parser = _ExpressionParser(text, names)
    return replace_decimal(parser.check_size(parser.parse(), 0))


def parse_condition(text: str, names: NameScope) -> ExpressionTree:
    """Parse a boolean expression. Raises: InvalidQueryError, also if the expression has another type."""
    tree = parse_expression(text, names)
    if tree.kind not in {AttributeType.BOOLEAN, None}:
        raise InvalidQueryError(f"{text!r} is not a condition. Compare it with a value.")
    return tree


class _ExpressionParser(Parser[ExpressionTree]):
    tokens = compile_tokens(number=NUMBER, name=rf"{_NAME}(?:\.{_NAME})*(?:\.\*)?", text=TEXT, sign=SIGN)
    depth_max = DEPTH_MAX

    def __init__(self, text: str, names: NameScope) -> None:
        super().__init__(text)
        self._names = names
        self._argument_steps: set[str | None] | None = None
        """Inside an aggregate or `prev`, the steps that the attributes of its argument have named so far."""

    def check_size(self, tree: ExpressionTree, start: int) -> ExpressionTree:
        """Reject a tree that is too deep, or too large for the tokens from `start` on.

        IN, BETWEEN and CASE repeat an operand, so nesting them grows a tree exponentially.
        """
        count_max = NODES_PER_TOKEN_MAX * (self._token_count - start)
        level, count = [tree], 1
        for _ in range(TREE_DEPTH_MAX):
            level = [*islice((child for node in level for child in get_operands(node)), count_max)]
            if (count := count + len(level)) > count_max:
                raise InvalidQueryError(
                    f"The expression expands to more than {count_max} operations. Nest IN, BETWEEN, CASE and nullif()"
                    " less deeply."
                )
            if not level:
                return tree
        raise InvalidQueryError(f"The expression has more than {TREE_DEPTH_MAX} levels of nested operations.")

    def _build(self, operator: str, *operands: ExpressionTree) -> ExpressionTree:
        match operator, operands:
            case "and" | "or", _:
                return _join_balanced(operator, operands)
            case "in", (left, *values):
                return _join_balanced("or", [make_operation("=", left, one) for one in values])
            case "between", (left, lower, upper):
                return make_operation("and", make_operation(">=", left, lower), make_operation("<=", left, upper))
            case "negative", (operand,):
                return _negate(operand)
            case "/" | "%" | "||", _:
                return self._build_call("mod" if operator == "%" else operator, operands)
            case _:
                return make_operation(operator, *operands)

    def _build_call(self, name: str, arguments: Sequence[ExpressionTree]) -> ExpressionTree:
        tree = make_operation(name, *arguments) if name == "/" else make_call(name, arguments)
        if self._names.is_postgresql:
            check_postgres_call(name, arguments)
        has_divisor = name in {"/", "mod"}
        return reject_zero_divisor(tree) if has_divisor and self._names.rejects_zero_divisor else tree

    def _parse_operand(self) -> ExpressionTree:
        # SQL's prefixes FINAL and RUNNING have no effect.
        while (
            self._names.now_ms is not None and self._next.word in {"final", "running"} and self._peek().kind == "name"
        ):
            self._advance()
        if self._next.kind in {"", "sign"} or self._next.text.lower() in _KEYWORDS:
            raise self._make_expected_error("a value")
        token = self._advance()
        if token.kind == "number":
            return _parse_number(token.text)
        if token.kind == "text":
            return Constant(token.text[1:-1].replace("''", "'"), AttributeType.STRING)
        # `case` is not reserved, because it may be the name of an attribute.
        if token.text.lower() == "case" and (self._next.word == "when" or not self._names.has_attribute("case")):
            return self._parse_case()
        if self._next.text == "(" and self._next.kind == "sign":
            return self._parse_call(token)
        if (constant := _CONSTANTS.get(token.text.lower())) is not None:
            return constant
        if self._names.now_ms is not None and (found := self._try_parse_sql(token)) is not None:
            return found
        return self._parse_reference(token.text)

    def _try_parse_sql(self, token: Token) -> ExpressionTree | None:
        """Parse SQL-only syntax, such as `INTERVAL '5' MINUTE` or `TIMESTAMP '2026-01-05'`, or return None."""
        word = token.word
        if word in {"timestamp", "timestamptz", "date"} and self._next.kind == "text":
            return parse_time_constant(self._advance().text[1:-1])
        if word != "interval" or self._next.kind not in {"text", "number"}:
            return None
        length = self._advance().text.strip("'").split()
        with suppress(InvalidTimeError):  # A duration such as '1.5s'; otherwise it must be SQL's `5 minutes`.
            return Constant(parse_duration_ms(" ".join(length)), AttributeType.LONG)
        length += [self._advance().text] if len(length) == 1 and self._next.kind == "name" else []
        unit_ms = SQL_UNITS_MS.get(length[-1].lower().removesuffix("s")) if len(length) == 2 else None
        if unit_ms is None or _COUNT.fullmatch(length[0]) is None:
            raise InvalidQueryError(
                f"INTERVAL {' '.join(length)!r} is invalid. Use a number and a unit of at most weeks, such as"
                " INTERVAL 5 minutes."
            )
        return Constant(round(float(length[0]) * unit_ms), AttributeType.LONG)

    def _parse_reference(self, text: str) -> ExpressionTree:
        step, name = self._resolve_path(text)
        attribute = Attribute(name, self._names.attributes[name])
        if self._argument_steps is not None:
            self._argument_steps.add(step)
            return attribute
        # In a step's own condition, the step's last event is the current event.
        return attribute if step in {None, self._names.current_step} else make_aggregate("last", step, attribute)

    def _parse_case(self) -> ExpressionTree:
        """Parse `[value] WHEN … THEN … [ELSE …] END`."""
        subject = None if self._next.word == "when" else self._parse()
        conditions, results = list[ExpressionTree](), list[ExpressionTree]()
        self._expect("when")
        while not conditions or self._accept("when"):
            when = self._parse()
            conditions.append(when if subject is None else make_operation("=", subject, when))
            self._expect("then")
            results.append(self._parse())
        if self._accept("else"):
            results.append(self._parse())
        self._expect("end")
        return make_case(conditions, results)

    def _parse_call(self, token: Token) -> ExpressionTree:
        """Parse a function call, such as `first(high.price)`, `count(*)`, `prev(price, 2)` or `abs(price - 1)`."""
        word = _SYNONYMS.get(token.text.lower(), token.text.lower())
        self._expect("(")
        if word == "now" and self._names.now_ms is not None:
            tree = Constant(self._names.now_ms, AttributeType.TIMESTAMP)
        elif word in _CAST_FUNCTIONS:
            tree = self._parse_cast(word)
        elif word in SCALAR_FUNCTIONS:
            arguments = [self._parse()]
            while self._accept(",") or (word == "substring" and self._accept("from" if len(arguments) == 1 else "for")):
                arguments.append(self._parse())
            tree = self._build_call(word, arguments)
        elif word not in FUNCTIONS:
            raise InvalidQueryError(f"Unknown function {token.text}(): {suggest_name(word, FUNCTIONS)}")
        elif self._argument_steps is not None:
            raise InvalidQueryError(
                f"{word}() cannot be inside an aggregate, first(), last() or prev(). Only prev(first(…)) and"
                " prev(last(…)) may be nested."
            )
        else:
            tree = self._parse_previous() if word == PREVIOUS else self._parse_aggregate(word)
        self._expect(")")
        return tree

    def _parse_cast(self, word: str) -> ExpressionTree:
        tree = self._parse()
        self._expect("as")
        if self._next.kind != "name":
            raise self._make_expected_error("a type")
        target = self._advance().text.lower()
        if target == "double":
            self._accept("precision")
        cast = make_cast(tree, target, is_try=word == "try_cast")
        if self._names.is_postgresql and cast.kind is AttributeType.STRING:
            check_postgres_call("text", [tree])
        return cast

    def _parse_aggregate(self, word: str) -> MatchAggregate:
        if word == "count" and self._accept("*"):
            return make_aggregate(word, None, None)
        token = self._next
        if word == "count" and self._is_lone_name() and token.text not in self._names.attributes:
            step = self._names.find_step(unquote_name(token.text.removesuffix(".*")))
            if step is not None:
                self._advance()
                return make_aggregate(word, step, None)
        step, argument = self._parse_argument(word)
        if word in FOLDS and self._next.word == ",":
            raise InvalidQueryError(f"{word}() takes exactly one argument.")
        return make_aggregate(word, step, argument, self._parse_offset(word, 0))

    def _parse_previous(self) -> ExpressionTree:
        """Parse the arguments of `prev`, which goes back from the current event, or from an event of a step."""
        if self._next.text.lower() in {"final", "running"} and self._peek().text.lower() in EDGES:
            self._advance()
        if (word := self._next.text.lower()) in EDGES and self._peek().text == "(":
            self._advance()
            self._expect("(")
            edge = self._parse_aggregate(word)
            self._expect(")")
            assert edge.argument is not None
            return replace(edge, argument=make_previous(edge.argument, self._parse_offset(PREVIOUS, 1)))
        step, argument = self._parse_argument(PREVIOUS)
        previous = make_previous(argument, self._parse_offset(PREVIOUS, 1))
        return previous if step in {None, self._names.current_step} else make_aggregate("last", step, previous)

    def _parse_argument(self, word: str) -> tuple[str | None, ExpressionTree]:
        """Parse an expression over a single event, and return it with the step that its attributes name."""
        start = self._token_count
        steps = self._argument_steps = set[str | None]()
        tree = self._parse_reference(self._advance().text) if self._is_lone_name() else self._parse()
        self._argument_steps = None
        if len(steps) > 1:
            names = " and ".join(sorted(step or "no step" for step in steps))
            raise InvalidQueryError(f"All attributes inside {word}() must name the same step, but they name {names}.")
        return next(iter(steps), None), self.check_size(tree, start)

    def _parse_offset(self, word: str, default: int) -> int:
        if not self._accept(","):
            return default
        text = self._next.text
        if _OFFSET.fullmatch(text) is None or int(text) > OFFSET_MAX:
            raise self._make_expected_error(f"a whole number from 0 to {OFFSET_MAX} as the offset of {word}()")
        return int(self._advance().text)

    def _resolve_path(self, text: str) -> tuple[str | None, str]:
        """Resolve a dotted name to a step (None if it names no step) and an attribute."""
        first, *others = (unquote_name(part) for part in _PART.findall(text))
        if others and (step := self._names.find_step(first)) is not None:
            return step, self._names.resolve_attribute(".".join(others))
        return None, self._names.resolve_attribute(".".join([first, *others]))

    def _is_lone_name(self) -> bool:
        """Return whether the next argument is only a name, which may then be a keyword."""
        return self._next.kind == "name" and self._peek().text in {",", ")"}

    def _make_error(self, cause: str) -> InvalidQueryError:
        return InvalidQueryError(f"Syntax error in {self._text!r}: {cause}")


def _negate(tree: ExpressionTree) -> ExpressionTree:
    match tree:
        case Constant(int() | float() as value, kind) if not isinstance(value, bool):
            return Constant(-value, kind)
        case _ if tree.kind is AttributeType.DOUBLE:
            # A subtraction would lose the sign of zero.
            return make_operation("*", Constant(-1, AttributeType.LONG), tree)
        case _:
            return make_operation("-", Constant(0, AttributeType.LONG), tree)


def _parse_number(text: str) -> Constant:
    """Read a literal as DuckDB does: a fraction is a decimal, unless it has an exponent or too many digits."""
    if len(text) > DIGITS_MAX:
        raise InvalidQueryError(f"A number has {len(text)} digits, but at most {DIGITS_MAX} are allowed.")
    if text.isdecimal():
        return Constant(int(text), AttributeType.LONG)
    whole, _, fraction = text.partition(".")
    digits = whole + fraction
    if digits.isdecimal() and len(digits) <= DECIMAL_DIGITS_MAX:
        return Constant(Decimal(text), DecimalType(len(fraction)))
    return Constant(float(text), AttributeType.DOUBLE)


def _join_balanced(operator: str, operands: Sequence[ExpressionTree]) -> ExpressionTree:
    """Join operands with an operator as a balanced tree, so that a long list does not make the tree deep."""
    if len(operands) == 1:
        return operands[0]
    middle = len(operands) // 2
    return make_operation(
        operator, _join_balanced(operator, operands[:middle]), _join_balanced(operator, operands[middle:])
    )
