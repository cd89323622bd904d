"""Query conditions on blocks: IN lists, disjunctions, `_late`, and the translation of strings into codes."""

import random

import numpy as np
import pytest

from store import kernel
from store.decoding.json_fields import JsonFieldReader
from store.errors import InvalidQueryError
from store.limits.nonblocking import WouldWaitError, without_waiting
from store.model.blocks import Block, Column
from store.model.byte_spans import make_spans
from store.model.events import ALL_TIME
from store.model.queries import FILTER_DEPTH_MAX, AnyOf, Condition
from store.model.summaries import summarize_block
from store.runs.predicate_pushdown import Conditions
from tests.fuzz.masks import SCHEMA, STRINGS, list_rows, mask_differences, passes, random_block, random_filters
from tests.support.kernel import built_kernel


def string_block(codes, dictionary) -> Block:
    rows = np.arange(len(codes))
    return Block(rows, rows.astype(np.int32), rows, {"s": Column(np.array(codes, np.int32), None, dictionary)})


@pytest.mark.parametrize("seed", range(2))
def test_masks_equal_a_row_by_row_evaluation(seed):
    assert list(mask_differences(random.Random(seed), kernel.compiled, 25)) == []


def test_neither_a_summary_nor_dropped_conditions_exclude_a_matching_event():
    rng, pruned_count = random.Random(1), 0
    for _ in range(300):
        block, filters = random_block(rng, rng.randint(1, 3), STRINGS), random_filters(rng, 2)
        conditions = Conditions(filters, SCHEMA)
        expected = np.array([passes(row, filters) for row in list_rows(block)])
        assert conditions.without({"s", "n"}).evaluate(block)[expected].all()
        if not conditions.may_match(summarize_block(block, ["n", "s", "b"])):
            pruned_count += 1
            assert not expected.any()
    assert pruned_count > 30


def test_strings_that_are_added_to_a_dictionary_later_are_found():
    dictionary = ["a"]
    conditions = Conditions([Condition("s", "in", ("b", "c"))], SCHEMA)
    assert conditions.evaluate(string_block([0], dictionary)).tolist() == [False]
    dictionary += ["c", "d"]
    assert conditions.evaluate(string_block([0, 1, 2], dictionary)).tolist() == [False, True, False]


def test_the_hash_table_of_a_decoder_replaces_the_scan():
    reader = JsonFieldReader([SCHEMA.field("s")])

    def decode(strings) -> Block:
        column = reader.read(make_spans([b'{"s":"%d"}' % one for one in strings])).columns[0]
        return string_block(column.values, column.dictionary)

    conditions = Conditions([Condition("s", "in", (7, 39_000, 50_000))], SCHEMA)
    block = decode(range(40_000))
    with without_waiting():
        assert np.flatnonzero(conditions.evaluate(block)).tolist() == [7, 39_000]
    assert conditions.evaluate(decode([50_001, 50_000, 7])).tolist() == [False, True, True]


def test_a_large_dictionary_is_translated_only_for_many_events_and_not_on_the_event_loop():
    dictionary = list(map(str, range(50_000)))
    conditions = Conditions([Condition("s", "=", "49999")], SCHEMA)
    many = string_block(range(40_000, 50_000), dictionary)
    with without_waiting():
        assert conditions.evaluate(string_block([5, 49_999], dictionary)).tolist() == [False, True]
        with pytest.raises(WouldWaitError):
            conditions.evaluate(many)
    assert np.flatnonzero(conditions.evaluate(many)).tolist() == [9_999]


def test_lateness_may_be_one_side_of_a_disjunction():
    block = string_block([0, 0, 1, 1], ["a", "b"])
    conditions = Conditions([AnyOf([[Condition("_late", "=", True)], [Condition("s", "=", "b")]])], SCHEMA)
    assert conditions.names == ["s"]
    assert conditions.masks([block], ALL_TIME) == [None]
    assert conditions.evaluate_late(block, np.array([True, False, True, False])).tolist() == [True, False, True, True]


def test_disjunctions_are_evaluated_up_to_the_depth_limit():
    nested = Condition("s", "=", "b")
    for _ in range(FILTER_DEPTH_MAX):
        nested = AnyOf([[Condition("_ts", "<", 0)], [Condition("_ts", ">=", 0), nested]])
    assert Conditions([nested], SCHEMA).evaluate(string_block([0, 1], ["a", "b"])).tolist() == [False, True]
    with pytest.raises(InvalidQueryError, match=str(FILTER_DEPTH_MAX)):
        Conditions([AnyOf([[nested]])], SCHEMA)


@pytest.mark.parametrize(
    ("invalid", "fact"),
    [
        (Condition("n", "in", ()), "one or more"),
        (Condition("n", "in", 1), "list"),
        (Condition("n", "=", (1,)), "one value"),
        (Condition("n", "in", (1, "x")), "'x'"),
        (AnyOf([[Condition("_text", "=", "x")]]), "find"),
        (Condition("_text", "!=", "x"), "find"),
        (Condition("_ts", ">", "now-1h"), "ISO 8601.*`from`"),
        (AnyOf([[], [Condition("nope", "=", 1)]]), "nope"),
    ],
)
def test_invalid_conditions_are_rejected(invalid, fact):
    with pytest.raises(InvalidQueryError, match=fact):
        Conditions([invalid], SCHEMA)


@pytest.mark.parametrize("nodes", [[(0, 0)], [(1, 2)], [(1, 0)], [(3, 1)], [(1, 2), (2, 3), (1, 3)], [(1, 999)] * 999])
def test_the_kernel_rejects_nodes_that_are_not_a_valid_tree(nodes):
    with pytest.raises(ValueError, match="tree"):
        built_kernel().fill_masks(nodes, [], [np.arange(2)], 0, 9, np.empty(2, np.bool_))
