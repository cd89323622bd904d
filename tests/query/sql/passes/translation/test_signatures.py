"""The types that DuckDB describes, and the signatures by which rules match them."""

import pytest

from query.sql.analysis.types import Kind, parse_type
from query.sql.passes.translation.signatures import (
    ANY,
    ARRAYS,
    BLOB,
    INTEGERS,
    SCALARS,
    TEXT,
    TIMESTAMPS,
    arrays_of,
    lists_of,
    takes,
    takes_pair,
    takes_some,
)


def matches(signature, *types):
    return signature.matches([parse_type(sql) for sql in types])


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("VARCHAR", (Kind.TEXT, "VARCHAR", "VARCHAR", 0, 0)),
        ("DECIMAL(9,2)", (Kind.OTHER, "DECIMAL", "DECIMAL", 0, 2)),
        ("DECIMAL(9,2)[3][]", (Kind.LIST, "DECIMAL[3][]", "DECIMAL", 2, 0)),
        ('STRUCT("a)" DECIMAL(9,2), b JSON[])', (Kind.OTHER, "STRUCT", "STRUCT", 0, 0)),
    ],
)
def test_precision_and_members_do_not_change_the_name_of_a_type(sql, expected):
    found = parse_type(sql)
    assert (found.kind, found.name, found.base_name, found.dimensions, found.scale) == expected
    assert found.sql == sql


def test_a_set_of_scalars_has_none_of_their_arrays():
    assert parse_type("TIMESTAMP_NS") in TIMESTAMPS
    assert parse_type("TIMESTAMP[]") not in TIMESTAMPS
    assert parse_type("BIGINT[]") not in INTEGERS


def test_a_type_that_was_not_found_is_neither_a_scalar_nor_an_array():
    assert parse_type("?") not in SCALARS | ARRAYS
    assert parse_type("?") in ANY


def test_an_array_with_a_fixed_size_is_not_a_list():
    assert parse_type("DOUBLE[2][]") in arrays_of("DOUBLE")
    assert parse_type("DOUBLE[2][]") not in lists_of("DOUBLE")
    assert parse_type("DOUBLE[][]") in lists_of("DOUBLE")


def test_a_signature_takes_further_operands_only_from_its_rest():
    assert not matches(takes(BLOB), "BLOB", "BLOB")
    assert not matches(takes(BLOB, rest=TEXT))
    assert matches(takes(BLOB, rest=TEXT), "BLOB")
    assert matches(takes(BLOB, rest=TEXT), "BLOB", "VARCHAR", "NULL")
    assert not matches(takes(BLOB, rest=TEXT), "BLOB", "VARCHAR", "BLOB")


def test_a_pair_matches_in_either_order():
    assert matches(takes_pair(BLOB, TEXT), "BLOB", "UNKNOWN")
    assert matches(takes_pair(BLOB, TEXT), "UNKNOWN", "BLOB")
    assert not matches(takes_pair(BLOB, TEXT), "BLOB", "BLOB")


def test_joined_signatures_must_both_match():
    signature = takes_some(BLOB) & takes(rest=~INTEGERS)
    assert matches(signature, "VARCHAR", "BLOB")
    assert not matches(signature, "VARCHAR")
    assert not matches(signature, "BLOB", "INTEGER")
