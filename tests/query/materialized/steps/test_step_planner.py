"""The size of steps adapts to their rows and their time."""

import pytest

from query.materialized.steps.step_planner import TARGET_BYTES, StepBudget
from store.model.events import TimeRange


@pytest.mark.parametrize(
    ("overhead_s", "bytes_per_ms", "expected_ms"),
    [(0, 0, 100_000), (1.05, 0, 150_000), (12, 0, 700_000), (0, 1_024, TARGET_BYTES // 1_024)],
)
def test_a_range_settles_at_its_time_or_size_limit_despite_a_fixed_cost(overhead_s, bytes_per_ms, expected_ms):
    budget = StepBudget()
    for _ in range(40):
        width_ms = budget.width_ms
        budget.fit_range(TimeRange(first_ms=0, end_ms=width_ms), width_ms * bytes_per_ms, overhead_s + width_ms / 1e5)
    assert expected_ms / 2 <= budget.width_ms <= 2 * expected_ms


@pytest.mark.parametrize(("overhead_s", "window_s", "expected"), [(1.05, 0.01, 150), (12, 0.01, 700), (0, 5, 1)])
def test_a_slow_window_is_joined_by_others_only_if_its_cost_is_fixed(overhead_s, window_s, expected):
    budget, counts = StepBudget(), []
    for _ in range(40):
        counts.append(count := max(1, budget.width_ms // 60_000))
        budget.fit_range(TimeRange(first_ms=0, end_ms=count * 60_000), 0, overhead_s + count * window_s)
    assert all(expected / 2 <= one < 2 * expected for one in counts[-10:])
