"""Test tiers: `make test` runs a sample of a test's parameters, and `make evidence` runs the rest."""

import os
from collections.abc import Iterable

import pytest
from hypothesis import settings


def sampled(values: Iterable[object], *, quick_count: int) -> list[object]:
    """Return parameters of which only the first `quick_count` run in `make test`."""
    return [
        pytest.param(value, marks=() if index < quick_count else pytest.mark.evidence)
        for index, value in enumerate(values)
    ]


def example_count(search_count: int) -> int:
    """Return a property test's number of examples: `search_count` in `make evidence`, and a quarter otherwise."""
    return max(1, search_count * settings().max_examples // settings.get_profile("search").max_examples)


def get_size(name: str, default):
    """Return a variable of `make evidence`, such as SEEDS. A test's id must show it, or a rerun would skip the test."""
    return type(default)(os.environ.get(f"EVIDENCE_{name}") or default)


def list_rounds(name: str, default: int, *, round_size: int) -> list[tuple[int, int]]:
    """Divide a size into rounds, after each of which a run can resume. Return the seed and the size of each."""
    size = get_size(name, default)
    return [*enumerate((min(round_size, size - done) for done in range(0, size, round_size)), get_size("FIRST", 1))]
