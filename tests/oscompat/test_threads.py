"""The limit on a thread's share of a core."""

import pytest

from oscompat import threads


class Clock:
    worked_s = slept_s = 0.0

    def thread_time(self):
        return self.worked_s

    def monotonic(self):
        return self.worked_s + self.slept_s

    def sleep(self, seconds):
        assert seconds >= 0
        self.slept_s += seconds


@pytest.mark.parametrize(("work_s", "slept_s"), [(0.001, 0), (0.05, 0.45), (0.5, 0.9)])
def test_a_duty_cycle_keeps_its_share_until_its_time_is_over(monkeypatch, work_s, slept_s):
    monkeypatch.setattr(threads, "time", clock := Clock())
    cycle = threads.DutyCycle(0.1, 1.0)
    for _ in range(500):
        cycle.pause()
        clock.worked_s += work_s / 500
    assert clock.slept_s == pytest.approx(slept_s, rel=0.06)
