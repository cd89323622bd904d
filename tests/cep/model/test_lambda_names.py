"""Lambdas get the names that Python 3.11 gave them. The expected names are the output of that version."""

import runpy
from functools import cache, partial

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
        (*[cache(lambda event: event) for _ in ONE], "<listcomp>.<lambda>"),
        (build(), "build.<locals>.<dictcomp>.<lambda>"),
        (*Rules.listed, "Rules.<listcomp>.<lambda>"),
    ],
)
def test_the_name_includes_the_comprehensions_around_a_lambda(function, name):
    assert to_setting(function).python_311_text == name


def test_a_lambda_without_source_keeps_its_name():
    (function,) = eval("[lambda event: event for _ in [1]]")
    assert to_setting(function).python_311_text == "<lambda>"


def test_a_renamed_lambda_keeps_its_name():
    (function,) = [lambda event: event for _ in ONE]
    function.__qualname__ = "is_large"
    assert to_setting(function).python_311_text == "is_large"


def test_a_lambda_in_a_deeply_nested_file_keeps_its_name(tmp_path):
    (app := tmp_path / "app.py").write_text(f"function = lambda event: event\ntotal = 0{' + 1' * 1_500}\n")
    assert to_setting(runpy.run_path(str(app))["function"]).python_311_text == "<lambda>"
