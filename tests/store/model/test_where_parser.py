"""The syntax of `where`: precedence, lists, limits and error positions."""

import pytest

from store.errors import InvalidQueryError
from store.model.queries import AnyOf, Condition
from store.model.where_parser import CONDITIONS_MAX, LIST_VALUES_MAX, PARENTHESES_MAX, parse_where

A, B, C = (Condition(name, "=", 1) for name in "abc")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a=1 or b=1 and c=1", [AnyOf([[A], [B, C]])]),
        ("a=1 and b=1 OR c=1", [AnyOf([[A, B], [C]])]),
        (" (a=1 or b=1)and(c=1) ", [AnyOf([[A], [B]]), C]),
        ("((a=1) and (b=1))", [A, B]),
        ("a in(1, -2.5,'x,''y)', null,TRUE)", [Condition("a", "in", (1, -2.5, "x,'y)", None, True))]),
        ('"a (b)" NOT\tIN (1)', [Condition("a (b)", "not in", (1,))]),
        ("a='x or b=1'", [Condition("a", "=", "x or b=1")]),
        ("or=1 and in=1 and and=1 and not=1", [Condition(name, "=", 1) for name in ("or", "in", "and", "not")]),
        ("in in (1) or not not in (1)", [AnyOf([[Condition("in", "in", (1,))], [Condition("not", "not in", (1,))]])]),
    ],
)
def test_filters_are_parsed_with_the_precedence_of_sql(text, expected):
    assert parse_where(text) == expected


@pytest.mark.parametrize(
    ("text", "character", "fact"),
    [
        ("", 1, "attribute = value"),
        ("a=1 or", 7, "ends"),
        ("a=1 order=2", 5, "order=2"),
        ("a=1 and (b=1 or c=1", 20, "character 9"),
        ("a=1)", 4, "')'"),
        ("a in 1", 6, "parentheses"),
        ("a in ()", 7, "number"),
        ("a in (1 2)", 9, "`,`"),
        ("a not in (1, X)", 14, "a not in (1, 'X'"),
        ("a='it''s", 3, "closing quote"),
        ("(a=1) = 1", 10, "condition"),
        ("unit price>1", 6, "double quotes"),
    ],
)
def test_an_error_gives_the_position_and_the_cause(text, character, fact):
    with pytest.raises(InvalidQueryError, match=f"at character {character},") as raised:
        parse_where(text)
    assert fact in str(raised.value)


@pytest.mark.parametrize(
    ("limit", "build"),
    [
        (CONDITIONS_MAX, lambda count: " or ".join(["a=1"] * count)),
        (LIST_VALUES_MAX, lambda count: f"a in ({','.join('1' * count)})"),
        (PARENTHESES_MAX, lambda count: f"{'(' * count}a=1{')' * count}"),
    ],
)
def test_a_filter_may_reach_each_limit_but_not_exceed_it(limit, build):
    assert len(parse_where(build(limit))) == 1
    for count in (limit + 1, 100_000):
        with pytest.raises(InvalidQueryError, match=f"at most {limit} "):
            parse_where(build(count))


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("a + 1 > 2", "SQL"),
        ("a not like 'x'", "SQL"),
        ("a like 'x%'", "SQL"),
        ("a", "a = true"),
        ("(a) or b = 1", "a = true"),
        ("a and b = 1", "a = true"),
        ("a island = 1", "double quotes"),
    ],
)
def test_an_sql_condition_is_rejected_with_its_equivalent(text, advice):
    with pytest.raises(InvalidQueryError, match=advice):
        parse_where(text)
