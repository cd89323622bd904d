"""Lambdas get the names that Python 3.11 gave them. The expected names are the output of that version."""

from functools import partial

import pytest

from cep.model.expressions import to_setting

ONE = [1]


def build():
    return {number: lambda event: event["x"] and event["y"] for number in ONE}[1]


class Rules:
    listed = tuple([lambda event: 1 if event else 0 for _ in ONE])


@pytest.mark.parametrize(
    ("function", "name"),
    [
        (lambda event: event, "<lambda>"),
        (*[lambda event: event for _ in ONE], "<listcomp>.<lambda>"),
        (*{lambda _: None for _ in ONE}, "<setcomp>.<lambda>"),
        (*(lambda event: event for _ in ONE), "<genexpr>.<lambda>"),
        (*[[lambda event: event for _ in ONE][0] for _ in ONE], "<listcomp>.<listcomp>.<lambda>"),  # noqa: RUF015
        (*[function for function in [lambda event: event] if function], "<lambda>"),
        (*[(lambda: lambda event: event)() for _ in ONE], "<listcomp>.<lambda>.<locals>.<lambda>"),  # noqa: PLC3002
        (*[partial(lambda number, _: number, number) for number in ONE], "partial(<listcomp>.<lambda>)"),
        (build(), "build.<locals>.<dictcomp>.<lambda>"),
        (*Rules.listed, "Rules.<listcomp>.<lambda>"),
    ],
)
def test_the_name_includes_the_comprehensions_around_a_lambda(function, name):
    assert to_setting(function).python_311_text == name


def test_a_lambda_without_source_keeps_its_name():
    (function,) = eval("[lambda event: event for _ in [1]]")
    assert to_setting(function).python_311_text == "<lambda>"
