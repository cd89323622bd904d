"""The table of functions agrees with DuckDB's catalog."""

from collections import Counter

import duckdb
import pytest

from query.sql.analysis.functions import FUNCTIONS, Trait, get_row, select_names

NAMES = [name for row in FUNCTIONS for name in row.list_names()]
OUTSIDE_CATALOG = {
    "btrim", "convert_to", "ifnull", "initcap", "parse_ident", "percentile_cont", "percentile_disc", "postgres_matches",
    "quote_ident", "quote_literal", "quote_nullable", "to_char", "to_date", "unlist", "unnest",
}  # fmt: skip
"""The functions that DuckDB's parser or binder rewrites, and the macros for PostgreSQL clients."""
DISTINCT_SYNONYMS = {"char_length", "character_length"}
"""They count characters, whereas `length` of a key could also mean its bytes."""


@pytest.fixture(scope="module")
def catalog():
    return duckdb.sql(
        "SELECT DISTINCT function_name, alias_of, function_type FROM duckdb_functions()"
        " WHERE function_type NOT IN ('table', 'table_macro', 'pragma')"
    ).fetchall()


def find_row(name):
    return get_row({"function_name": name})


def test_each_function_has_one_row():
    assert [name for name, count in Counter(NAMES).items() if count > 1] == []


def test_each_name_is_a_function(catalog):
    assert set(NAMES) - {name for name, _, _ in catalog} == OUTSIDE_CATALOG


def test_the_synonyms_of_a_function_share_its_row(catalog):
    pairs = [(name, original) for name, original, _ in catalog if original and name not in DISTINCT_SYNONYMS]
    assert [(name, original) for name, original in pairs if find_row(name) is not find_row(original)] == []


def test_only_synonyms_are_joined(catalog):
    originals = {name: original for name, original, _ in catalog if original}
    for group in (group for row in FUNCTIONS for group in row.names.split()):
        assert len({originals.get(name, name) for name in group.split("=")}) == 1, group


def test_each_aggregate_has_its_trait(catalog):
    aggregates = {name for name, _, kind in catalog if kind == "aggregate"}
    assert aggregates <= select_names(Trait.AGGREGATE)
