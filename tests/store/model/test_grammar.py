"""The shared grammar: texts that its three uses read differently, and conditions on which they must agree."""

import random
from itertools import product

import numpy as np
import pytest

from query.patterns.evaluator import compile_expression
from query.patterns.parser import NameScope, parse_expression
from store.errors import StoreError
from store.model.blocks import Block, Column
from store.model.computed_columns import Formula
from store.model.queries import Condition
from store.model.schema import Schema
from store.model.where_parser import parse_where
from store.runs.predicate_pushdown import Conditions

EVENT = {"a": 5, "b": 2, "not": 3, "null": 4, "case": 6, "a.1": 7}
SCHEMA = Schema.of({"a": "long", "b": "long"})
NAMES = NameScope(dict.fromkeys(EVENT, SCHEMA.attributes["a"]))
REJECTED = "rejected"


def read_filter(text):
    (condition,) = parse_where(text)
    return condition


def compute_formula(text):
    return Formula.parse(text).evaluate({name: Column(np.array([one])) for name, one in EVENT.items()}).values[0]


def compute_expression(text):
    return compile_expression(parse_expression(text, NAMES)).compute(EVENT)


@pytest.mark.parametrize(
    ("text", "in_filter", "in_formula", "in_step"),
    [
        ("a-b", REJECTED, 3, 3),
        ("a-b = 3", Condition("a-b", "=", 3), REJECTED, True),
        ("-a<-1e+0", Condition("-a", "<", -1.0), REJECTED, True),
        ("- <> +1", Condition("-", "!=", 1), REJECTED, REJECTED),
        ("1 == 1", Condition("1", "=", 1), REJECTED, True),
        ("a[0].b = ''''", Condition("a[0].b", "=", "'"), REJECTED, REJECTED),
        ("a != null", Condition("a", "!=", None), REJECTED, None),
        ("null = 4", Condition("null", "=", 4), REJECTED, None),
        ("not in (3)", Condition("not", "in", (3,)), REJECTED, REJECTED),
        ("not not in(3)", Condition("not", "not in", (3,)), REJECTED, REJECTED),
        ("between = 'is null'", Condition("between", "=", "is null"), REJECTED, REJECTED),
        ("a \u0130N (5)", Condition("a", "in", (5,)), REJECTED, True),
        ("a = b", REJECTED, REJECTED, False),
        ("a=5and b=2", REJECTED, REJECTED, True),
        ("a = 5 = true", REJECTED, REJECTED, REJECTED),
        ("not a = 5 = true", REJECTED, REJECTED, REJECTED),
        ("not - a", REJECTED, -2, REJECTED),
        ("null * case", REJECTED, 24, None),
        ("a.1 - --b", REJECTED, 5, REJECTED),
        ("+a", REJECTED, REJECTED, 5),
        ("a % b", REJECTED, REJECTED, 1),
        pytest.param("(" * 499 + "a" + ")" * 499, REJECTED, 5, REJECTED, id="deepest formula"),
        pytest.param("a+(" * 249 + "a" + ")" * 249, REJECTED, 1250, REJECTED, id="deepest sum"),
        pytest.param("-" * 999 + "a", REJECTED, -5, -5, id="most signs"),
        pytest.param("(" * 1000, REJECTED, REJECTED, REJECTED, id="unclosed"),
    ],
)
def test_each_use_keeps_its_released_reading(text, in_filter, in_formula, in_step):
    for read, expected in (read_filter, in_filter), (compute_formula, in_formula), (compute_expression, in_step):
        if expected is REJECTED:
            with pytest.raises(StoreError):
                read(text)
        else:
            assert read(text) == expected


@pytest.mark.parametrize("text", ["_text is null", "_text = 'a' and _text = 'b'", "not _text = 'a'"])
def test_a_text_condition_that_is_not_one_search_is_rejected(text):
    with pytest.raises(StoreError, match="find"):
        Conditions(parse_where(text), SCHEMA)


def test_a_filter_and_a_step_select_the_same_events():
    rng, rows = random.Random(1), [*product((None, 0, 1, 2, 3), repeat=2)]
    tests = ["= 1", "<> 1", "< 2", "<= 2", "> 1", ">= 1", "is null", "is not null", "in (0, 2)", "not in (0, 2)"]
    tests += ["between 1 and 2", "not between 1 and 2"]

    def generate(depth):
        if not depth:
            return f"{rng.choice('ab')} {rng.choice(tests)}"
        form = rng.choice(["{} and {}", "{} or {}", "not {}", "not ({})", "({})"])
        return form.format(generate(depth - 1), generate(depth - 1))

    columns = {
        name: Column(np.array([row[at] or 0 for row in rows]), np.array([row[at] is None for row in rows]))
        for at, name in enumerate("ab")
    }
    block = Block(np.arange(len(rows)), np.zeros(len(rows), np.int32), np.arange(len(rows)), columns)
    for text in (generate(number % 4) for number in range(200)):
        step = compile_expression(parse_expression(text, NAMES))
        expected = [step.compute({"a": a, "b": b}) is True for a, b in rows]
        assert Conditions(parse_where(text), SCHEMA).evaluate(block).tolist() == expected, text
