"""The mix detects wrong deliveries, and finds a server's highest rate."""

import json
import math

import pytest

from benchmarks.mix.backlog import compute_recovery_s
from benchmarks.mix.delivery import DeliveryCheck
from benchmarks.mix.peak import PRECISION, find_peak_rate
from benchmarks.mix.workload import HEAD, VALUE_BYTES, Workload

# Record n comes from producer n % 10.
WORKLOAD = Workload("t", 1, period=10)


def make_value(number):
    return HEAD % number + WORKLOAD.get_template(number).tail


def deliver(*numbers):
    check = DeliveryCheck(WORKLOAD)
    check.expect(20)
    for number in numbers:
        check.add("t_0", 0, make_value(number))
    return check


def test_a_value_is_json_with_its_number():
    assert (json.loads(make_value(17))["n"], len(make_value(17))) == (17, VALUE_BYTES)


def test_the_records_of_different_producers_may_overtake_each_other():
    assert deliver(1, 0, *range(2, 20)).count_missing() == 0


def test_a_lost_record_is_missing():
    check = deliver(*range(7), *range(8, 20))
    assert (check.count_missing(), check.count_missing(7), check.count_missing(8)) == (1, 0, 1)


@pytest.mark.parametrize(("numbers", "fault"), [((3, 4, 3), "duplicated"), ((13, 3), "reordered"), ((20,), "corrupt")])
def test_a_wrong_delivery_is_detected(numbers, fault):
    with pytest.raises(ValueError, match=fault):
        deliver(*numbers)


def test_a_changed_value_is_detected():
    with pytest.raises(ValueError, match="corrupt"):
        deliver().add("t_0", 0, make_value(3).upper())


@pytest.mark.parametrize("capacity", [0, 300, 4_000, 70_000])
def test_the_search_finds_the_capacity_despite_a_pause_in_its_first_step(capacity):
    pauses = iter([False])
    assert capacity / PRECISION <= find_peak_rate(lambda rate: next(pauses, rate <= capacity), 4_000) <= capacity


@pytest.mark.parametrize("capacity", [3_100, 3_900, 4_100, 5_200])
def test_a_search_near_the_capacity_takes_few_steps(capacity):
    rates = []
    peak = find_peak_rate(lambda rate: rates.append(rate) or rate <= capacity, 4_000, precision=1.1, stride=1.1)
    assert capacity / 1.1 <= peak <= capacity
    assert len(rates) <= 6


def test_latency_is_normal_only_once_it_stays_low():
    slowest_ms = [3_000] + [900] * 39 + [10] * 9 + [400] + [10] * 30
    assert compute_recovery_s(slowest_ms, 1, 250) == (2, 4)
    assert compute_recovery_s(slowest_ms[:-1], 1, 250) == (2, math.inf)
