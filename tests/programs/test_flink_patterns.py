"""Flink CEP reproduces the stored results, and agrees with us on other random patterns."""

from pathlib import Path

import pytest

from tests.cep.flink_matches import STORED, check, find_exclusion_reason, stored_cases
from tests.cep.pattern_cases import make_case, make_mixed_case
from tests.support.tiers import get_size

from .flink_matches import run_flink_cases

FRESH = 2_000


@pytest.mark.evidence
@pytest.mark.timeout(1_800)
@pytest.mark.parametrize("first", [get_size("FIRST", 1 << 20)])
def test_flink_agrees_with_the_stored_results_and_with_our_matches(tmp_path: Path, first: int) -> None:
    known, seeds = stored_cases(), range(first, first + FRESH)
    fresh = [*map(make_case, seeds), *map(make_mixed_case, seeds)]
    lines = run_flink_cases([*known, *fresh], tmp_path)
    assert lines[: len(known)] == STORED.read_text().splitlines()
    for case, line in zip(fresh, lines[len(known) :], strict=True):
        if find_exclusion_reason(case) is None:
            check(case, line)
