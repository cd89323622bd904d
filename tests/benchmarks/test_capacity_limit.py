"""The rules for a held rate, and the search for the highest one."""

import pytest

from benchmarks.capacity.limit import MIB, Plan, Window, find_certain_failure, find_growing_backlog, find_limit

FULL = Plan(rate=30_000, seconds=600, split_bytes=32 * MIB, log_keep_bytes=256 * MIB)
CALM = Window(slow_count=0, query_count=100, sealing_bytes=0, packing_bytes=0, memory_mib=500)
WINDOW_RECORDS, WINDOW_BYTES = 300_000, 150_000_000


@pytest.mark.parametrize(
    ("window", "tolerated_count", "reason"),
    [
        (CALM._replace(slow_count=WINDOW_RECORDS // 10), 6, "p99"),
        (CALM._replace(query_count=30), 8, "queries"),
        (CALM._replace(sealing_bytes=11 * WINDOW_BYTES), 0, "sealing"),
        (CALM._replace(packing_bytes=11 * WINDOW_BYTES), 0, "packing"),
    ],
)
def test_a_trial_stops_once_the_remaining_windows_cannot_save_it(window, tolerated_count, reason):
    windows = [CALM, *[window] * tolerated_count]
    assert find_certain_failure(FULL, windows) is None
    assert reason in find_certain_failure(FULL, [*windows, window])


@pytest.mark.parametrize("job", ["sealing", "packing"])
@pytest.mark.parametrize(("missed_share", "is_growing"), [(0, False), (0.01, False), (0.03, True)])
def test_a_backlog_grows_by_its_trend_and_not_by_its_bursts(job, missed_share, is_growing):
    backlogs = [(at % 5 + missed_share * at) * WINDOW_BYTES for at in range(60)]
    failure = find_growing_backlog(FULL, [CALM._replace(**{f"{job}_bytes": size}) for size in backlogs])
    assert job in failure if is_growing else failure is None


@pytest.mark.parametrize(("full_limit", "full_count"), [(40_000, 1), (35_000, 2), (10_000, 3)])
def test_only_a_rate_that_a_full_trial_has_held_is_a_result(full_limit, full_count):
    full_rates = []

    def is_held(plan):
        if plan.seconds < FULL.seconds:
            return plan.rate <= 40_000
        full_rates.append(plan.rate)
        return plan.rate <= full_limit

    rate = find_limit(is_held, FULL, 45, 3)
    assert len(full_rates) == full_count
    assert 0.9 * 40_000 < full_rates[0] <= 40_000
    assert rate == (full_rates[-1] if full_rates[-1] <= full_limit else 0)


def test_without_short_trials_the_given_rate_is_tried_as_it_is():
    plans = []
    assert find_limit(lambda plan: plans.append(plan) or False, FULL, 0, 1) == 0
    assert plans == [FULL]
