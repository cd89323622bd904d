"""Seeded fuzz cases for paths and field types: random fields, and nested JSON values that they often match."""

import random
from collections.abc import Callable

from store.model.field_paths import FieldPath, RecordPart
from store.model.fields import AttributeType, Field, TimeUnit

KINDS = [AttributeType(name) for name in ("long", "double", "string", "boolean", "timestamp", "timestamp", "json")]
STEPS = (*"aaaaaabbbé", "a.b", "payload", 0, 0, 1, 3)
# These include escaped spellings of the steps, and flat names of short paths.
NAMES = ('"a"', '"a"', '"\\u0061"', '"b"', '"b"', '"é"', '"\\u00e9"', '"a.b"', '"a.a"', '"a[0]"', '"[0].a"', '"x"')
NAMES += ('"payload"', '"schema"')
BLANKS = ("", "", "", " ", "\n\t\r ")
QUOTED_WORDS = (
    "true",
    "false",
    "TRUE",
    "False",
    "\\u0074rue",
    "truer",
    "tru",
    "fal\u017fe",
    "NaN",
    "",
    " N/a ",
    "n\\/a",
    "n\\u000fa",
    "\\\\N",
    "\u2013",
    "#DIV/0!",
    "nul",
    ".",
    "1_0",
    "\u0661",
)
# The first and last times that fit into int64 nanoseconds, and their neighbours.
EDGE_TIMES = (
    "1677-09-21T00:12:43.145224191Z",
    "1677-09-21T00:12:43.145224192Z",
    "2262-04-11T23:47:16.854775807Z",
    "2262-04-11T23:47:16.854775808Z",
    "1969-12-31T23:59:59.9999999999Z",
)


def random_fields(rng: random.Random) -> list[Field]:
    """Return fields whose paths often repeat, or are prefixes of each other."""
    fields: list[Field] = []
    for _ in range(rng.choice((1, 3, 12, 30))):
        steps = tuple(rng.choices(STEPS, k=rng.choices((0, 1, 2, 3), (1, 30, 30, 10))[0]))
        kind = rng.choice(KINDS)
        unit = rng.choice((None, *TimeUnit)) if kind is AttributeType.TIMESTAMP else None
        path = FieldPath(steps, RecordPart.VALUE if steps else RecordPart.KEY)
        fields.append(Field(kind, path, unit))
    return fields


def random_document(rng: random.Random, other_value: Callable[[random.Random], str], depth: int = 0) -> str:
    """Return a JSON value with duplicate members. Some of its leaves come from `other_value`."""
    kind = rng.random()
    if kind > (0.97, 0.6, 0.25, 0)[depth]:
        text = _leaf(rng) if rng.random() < 0.6 else other_value(rng)
    else:
        items = [random_document(rng, other_value, depth + 1) for _ in range(rng.choice((0, 2, 4, 5)))]
        if rng.random() < 0.3:
            text = f"[{','.join(items)}{rng.choice(BLANKS)}]"
        else:
            members = ",".join(f"{rng.choice(BLANKS)}{rng.choice(NAMES)}{rng.choice(BLANKS)}:{item}" for item in items)
            text = f"{{{members}{rng.choice(BLANKS)}}}"
    return f"{rng.choice(BLANKS)}{text}{rng.choice(BLANKS)}"


def _leaf(rng: random.Random) -> str:
    kind = rng.random()
    if kind < 0.002:
        # The strict text of this string is close to the limit for `json`.
        return f'"{"x" * (65_520 + rng.randrange(16))}{rng.choice(("", chr(1), "é"))}"'
    if kind < 0.1:
        return f'"{rng.choice(EDGE_TIMES)}"'
    if kind < 0.2:
        return rng.choice(("true", "false"))
    if kind < 0.5:
        return rng.choice(("", "-")) + _magnitude(rng)
    number = rng.choice(("", "", "-", "+", "00", ".", "\\u0031")) + _magnitude(rng) + rng.choice(("", "", "", ".", "e"))
    text = rng.choice(QUOTED_WORDS) if kind < 0.65 else number
    return f'"{rng.choice(BLANKS)}{text}{rng.choice((*BLANKS, chr(12)))}"'


def _magnitude(rng: random.Random) -> str:
    """Return a JSON number without a sign, often with the digits of int64's limit."""
    digits = str(rng.choice((2**63 + rng.randint(-2, 1), rng.randrange(10 ** rng.randint(1, 24)), 0)))
    point = rng.choice((len(digits), len(digits), max(1, len(digits) - 3), rng.randint(1, len(digits))))
    fraction = digits[point:] + rng.choice(("", "", "0", "0" * 25 + "1"))
    exponent = rng.choice(("", "", "", f"e{rng.randint(-25, 25)}", "E+03", f"e{rng.choice('+-')}{'9' * 30}"))
    return digits[:point] + (f".{fraction}" if fraction else "") + exponent
