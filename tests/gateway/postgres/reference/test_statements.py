"""The grid and the listed statements give PostgreSQL's results. `__main__.py` renews the recordings."""

import re

import pytest

from tests.support.postgresql_server import run_postgresql
from tests.support.tiers import list_rounds, sampled

from .generator import BRANCHES, GROUPS, generate
from .grid import list_cells
from .grid_results import GRID, ROUND_COUNT, create_table, create_topic, iter_differences, list_round, record_cells
from .results import GENERATED, NAMES, compare, iter_surprises, list_statements, read_recording, run_statements
from .servers import open_postgresql, run_node

REJECTED_SHARE_MAX = 0.1


@pytest.fixture(scope="module")
def node():
    with run_node() as (process, connection):
        create_topic(process)
        yield connection


@pytest.fixture(scope="module")
def postgresql():
    with run_postgresql() as (port, _), open_postgresql(port) as connection:
        create_table(connection)
        yield connection


def check(node, results, rejected_share_max):
    surprises = [*iter_surprises(node, results)]
    assert [one for one in surprises if one[0] != "rejected"] == []
    assert len(surprises) <= rejected_share_max * len(results), surprises


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.evidence if name == GENERATED else ()) for name in NAMES]
)
def test_the_results_equal_the_recorded_ones(node, name):
    results = read_recording(name)
    assert [one["sql"] for one in results] == list_statements(name), "the recording is outdated"
    check(node, results, REJECTED_SHARE_MAX if name == GENERATED else 0)


@pytest.mark.parametrize("number", sampled(range(ROUND_COUNT), quick_count=1))
def test_the_cells_of_the_grid_give_the_results_of_postgresql(node, request, number):
    cells = list_round(number)
    # The round that `make test` runs is recorded, so that it needs no PostgreSQL.
    results = read_recording(GRID) if number == 0 else record_cells(request.getfixturevalue("postgresql"), cells)
    assert {cell for result in results for cell in result["cells"]} == {*map(str, cells)}, "the recording is outdated"
    assert [*iter_differences(node, results)] == []


@pytest.mark.evidence
def test_the_recorded_round_of_the_grid_is_what_postgresql_returns(postgresql):
    assert record_cells(postgresql, list_round(0)) == read_recording(GRID)


def test_the_grid_has_each_cell_once_and_every_function_of_the_generator():
    def find_functions(texts):
        return set(re.findall(r"(\w+)\(", " ".join(texts)))

    cells = [*map(str, list_cells())]
    assert len(cells) == len(set(cells))
    assert find_functions([*BRANCHES.values(), *GROUPS.values()]) - find_functions(cells) == {"ANY"}


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("string_split('ab cd', ' ')[2][1]", "c"),
        ("string_split('abc d', ' ')[1][1:2]", "ab"),
        ("['ab'][1][2]", "b"),
        ("string_to_array('ab cd', ' ')[1][1]", "a"),
    ],
)
def test_a_subscript_of_a_text_in_duckdbs_list_reads_characters(node, expression, expected):
    assert node.execute(f"SELECT {expression}").fetchall() == [(expected,)]


def test_ragged_lists_with_the_same_elements_have_one_order(node):
    pair = "(SELECT [[1], [2, 3], [4]] AS a, [[1], [2], [3, 4]] AS b)"
    found = node.execute(f"SELECT a < b, a <= b, a = b, a >= b, a > b FROM {pair}").fetchall()
    assert found == [(False, False, False, True, True)]


@pytest.mark.evidence
@pytest.mark.parametrize("name", NAMES)
def test_the_recordings_are_what_postgresql_returns(postgresql, name):
    results = run_statements(postgresql, list_statements(name))
    assert {kind for kind, _ in map(compare, read_recording(name), results)} == {"same"}


@pytest.mark.evidence
@pytest.mark.parametrize(("seed", "count"), list_rounds("STATEMENTS", 2_000, round_size=500))
def test_generated_statements_give_the_results_of_postgresql(node, postgresql, seed, count):
    results = [*run_statements(postgresql, generate(seed, count))]
    assert [one for one in results if one.get("error", "22")[:2] != "22"] == [], "only a value may be invalid"
    check(node, results, REJECTED_SHARE_MAX)
