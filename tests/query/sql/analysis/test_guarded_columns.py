"""A column whose values need a check or a conversion gets it behind every function that returns its argument."""

import random

import pytest

from query.sql.analysis.functions import FUNCTIONS, Flow, Sources, Trait, select_names
from store.errors import InvalidQueryError
from tests.support.tiers import sampled
from tests.support.view_node import view_node

ROUND_COUNT = 24
WINDOW_FUNCTIONS = {
    "first_value": "first_value({}) OVER (PARTITION BY n)",
    "last_value": "last_value({}) OVER (PARTITION BY n)",
    "nth_value": "nth_value({}, 1) OVER (PARTITION BY n)",
    "lag": "lag({}, 0) OVER ()",
    "lead": "lead({}, 0) OVER ()",
}
SECOND_ARGUMENTS = {
    **dict.fromkeys(("nullif", "ifnull"), "NULL"),
    **dict.fromkeys(("array_extract", "list_extract", "list_element"), "1"),
    **dict.fromkeys(("list_slice", "array_slice"), "1, 1"),
    **dict.fromkeys(("list_filter", "array_filter", "filter"), "lambda e: true"),
    **dict.fromkeys(("list_select", "array_select"), "[1]"),
    **dict.fromkeys(("list_where", "array_where"), "[true]"),
}
SYNTAX = (
    "coalesce({}, NULL)",
    "CASE WHEN n > 0 THEN {} END",
    "try({})",
    "(SELECT {})",
    "(ARRAY[{}])[1]",
    "[{}][1:1][1]",
    "struct_extract(struct_pack(m := {}), 'm')",
    "max({}, 1)[1]",
)
GUARDS = {
    "a JSON attribute as a list": ("tags", "SELECT len(v) FROM {}"),
    "an undeclared list": ("labels", "SELECT v[1] FROM {}"),
    "a key as text": ("_key", "SELECT DISTINCT upper(v) FROM {}"),
    "a key compared with text": ("_key", "SELECT DISTINCT v = 'Köln' FROM {}"),
    "a key's text compared with escapes": ("_key::VARCHAR", r"SELECT DISTINCT v = 'K\xC3\xB6ln' FROM {}"),
    "the order of quoted numbers": ("price", "SELECT max(v) FROM {}"),
}
"""Each guarded expression, and a statement that needs its guard in the column `v`."""
PLACES = (
    "(SELECT {} AS v FROM events GROUP BY n, tags, labels, _key, price)",
    "(WITH c AS (SELECT {} AS v FROM events GROUP BY n, tags, labels, _key, price) FROM c)",
)


def make_wrapper(name, row):
    """Return an expression that has the value of its placeholder, or None if the function does not return that."""
    if name in WINDOW_FUNCTIONS:
        return WINDOW_FUNCTIONS[name]
    rest = f", {SECOND_ARGUMENTS[name]}" if name in SECOND_ARGUMENTS else ""
    if Trait.ORDERS_SECOND in row.traits:
        rest = ", n"
    elif Trait.FRACTIONS in row.traits:
        rest = ", 0.5"
    match row.flow:
        case Flow.RETURNS:
            return f"{name}(true, {{}}, NULL)" if row.sources is Sources.AFTER_FIRST else f"{name}({{}}{rest})"
        case Flow.LISTS:
            return f"{name}({{}})[1]"
        case Flow.EXTRACTS if name != "struct_extract":
            return f"{name}([{{}}]{rest})"
        case Flow.KEEPS:
            return f"{name}([{{0}}, {{0}}]{rest})[1]"
        case _:
            return None


def list_cases():
    wrappers = [make_wrapper(name, row) for row in FUNCTIONS for name in row.list_names()]
    cases = [(guard, wrapper) for guard in GUARDS for wrapper in (*filter(None, wrappers), *SYNTAX)]
    random.Random(0).shuffle(cases)
    return cases


async def find_verdict(node, text):
    """Return the kind of a statement's error, or else its warnings or its rows."""
    try:
        return await node.list_problems(text) or await node.query(text)
    except InvalidQueryError as error:
        return [word for word in ("JSON text", "price") if word in str(error)] or str(error)


async def write_events(node):
    await node.create_source("events", {"n": "long", "tags": "json"})
    event = {"s": "Köln", "tags": ["a", "b"], "labels": ["a", "b"]}
    await node.write((0, event | {"n": 1, "price": "9"}), (1, event | {"n": 2, "price": "10"}), topic="events")


@pytest.mark.parametrize("round_number", sampled(range(ROUND_COUNT), quick_count=1))
async def test_a_wrapped_column_gets_the_verdict_of_the_column_itself(tmp_path, round_number):
    async with view_node(tmp_path) as node:
        await write_events(node)
        expected = {}
        for guard, (column, statement) in GUARDS.items():
            expected[guard] = await find_verdict(node, statement.format(PLACES[0].format(column)))
        differences = []
        for guard, wrapper in list_cases()[round_number::ROUND_COUNT]:
            column, statement = GUARDS[guard]
            for place in PLACES:
                text = statement.format(place.format(wrapper.format(column)))
                verdict = await find_verdict(node, text)
                if verdict != expected[guard]:
                    differences.append(f"{text}: {verdict} instead of {expected[guard]}")
        assert not differences, "\n".join(differences)


async def test_a_list_of_json_texts_is_a_real_list(tmp_path):
    async with view_node(tmp_path) as node:
        await write_events(node)
        for column in ("tags", "labels"):
            for expression, expected in (
                ("len(list({}))", 2),
                ("len(max({}, 2))", 2),
                ("len(arg_max({}, n, 2))", 2),
                ("len(quantile_disc({}, [0.1, 0.9]))", 2),
                ("len(last([{}]))", 1),
                ("last(coalesce({}, '[]'::JSON))[1]", '"b"'),
            ):
                text = f"SELECT {expression.format(column)} FROM events"
                assert await find_verdict(node, text) == [(expected,)], text


async def test_json_text_is_found_behind_the_functions_whose_shape_depends_on_their_arguments(tmp_path):
    async with view_node(tmp_path) as node:
        await write_events(node)
        lists = (
            "approx_top_k(labels, 1)", "list_transform(list(labels), lambda e: e)", "flatten([list(labels)])",
            "list_append(list(labels), NULL)", "list_resize(list(labels), 2)", "array_push_back(list(labels), NULL)",
        )  # fmt: skip
        for value in ("list_aggregate(list(labels), 'max')", *(f"{expression}[1]" for expression in lists)):
            assert await find_verdict(node, f"SELECT len({value}) FROM events") == ["JSON text"], value
        for expression in (*lists, "list_transform([max(labels)], lambda e: [e])[1]", "coalesce(max(labels), '')"):
            assert await find_verdict(node, f"SELECT len({expression}) > 0 FROM events") == [(True,)], expression


async def test_a_long_chain_of_ctes_is_no_error(tmp_path):
    ctes = [f"c{number + 1} AS (SELECT coalesce(v, []) AS v FROM c{number})" for number in range(160)]
    text = f"WITH c0 AS (SELECT [n] AS v FROM events), {', '.join(ctes)} SELECT max(len(v)) FROM c160"
    async with view_node(tmp_path) as node:
        await write_events(node)
        assert await node.query(text) == [(1,)]


async def test_each_function_that_would_read_the_characters_of_a_json_list_is_rejected(tmp_path):
    async with view_node(tmp_path) as node:
        await write_events(node)
        for name in sorted(select_names(Trait.LIST_OR_TEXT)):
            rest = {**SECOND_ARGUMENTS, "contains": "'a'"}.get(name)
            arguments = "labels" if rest is None else f"labels, {rest}"
            assert await find_verdict(node, f"SELECT {name}({arguments}) FROM events") == ["JSON text"], name
