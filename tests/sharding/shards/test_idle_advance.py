"""The rule by which the watermark of a silent topic follows the clock."""

from dataclasses import replace

import pytest

from sharding.errors import InvalidConfigError
from sharding.shards.idle_advance import TopicSample, compute_due_lag_ms, compute_idle_watermark, update_silence
from sharding.shards.watermark_rules import TickRule
from sharding.topics.configs import apply_config_changes, config_entries

WALL_MS = 1_700_000_000_000
HOUR_MS = 3_600_000
RULE = TickRule.from_configs({"idle.advance.ms": "8000"})
FIRST = TopicSample(at_ms=0, wall_offset_ms=WALL_MS, end_offsets=(3, 4), reached_ms=WALL_MS)


def wait(silence, seconds, **changes):
    for _ in range(seconds):
        silence = update_silence(silence, replace(silence.last, at_ms=silence.last.at_ms + 1_000, **changes))
    return silence


def begin(behind_ms=0):
    return update_silence(None, replace(FIRST, reached_ms=WALL_MS - behind_ms))


def test_the_watermark_follows_the_clock_once_the_topic_is_idle():
    assert compute_idle_watermark(wait(begin(), 4), RULE) is None
    assert compute_idle_watermark(wait(begin(), 20), RULE) == WALL_MS + 12_000
    assert compute_idle_watermark(wait(begin(), 20), TickRule.from_configs({})) is None


def test_the_watermark_continues_from_a_seal_during_the_silence():
    sealed = wait(wait(begin(24 * HOUR_MS), 9), 1, reached_ms=WALL_MS + 10_000)
    assert compute_idle_watermark(wait(sealed, 10), RULE) == WALL_MS + 12_000


def test_an_event_from_the_future_does_not_move_the_watermark_past_the_clock():
    assert compute_idle_watermark(wait(begin(-HOUR_MS), 40), RULE) == WALL_MS + 32_000


@pytest.mark.parametrize(
    "change",
    [
        {"end_offsets": (3, 5)},
        {"wall_offset_ms": WALL_MS + 101},
        {"wall_offset_ms": WALL_MS - 101},
        {"interrupted_ms": 20_100},
        {"at_ms": 21_001},
    ],
)
def test_a_record_a_clock_step_an_outage_or_a_stall_starts_a_new_silence(change):
    silence = wait(begin(), 20)
    sample = replace(silence.last, **{"at_ms": 20_250, "reached_ms": WALL_MS + 12_000, **change})
    restarted = update_silence(silence, sample)
    assert (restarted.length_ms, restarted.anchor_ms) == (0, WALL_MS + 12_000)
    assert wait(restarted, 6).length_ms == 6_000


@pytest.mark.parametrize(("recovery_ms", "after_s"), [(0, 30), (45_000, 45)])
def test_a_lag_of_up_to_an_hour_is_closed_after_producers_had_time_to_reconnect(recovery_ms, after_s):
    rule, before = replace(RULE, recovery_ms=recovery_ms), wait(begin(HOUR_MS), after_s - 1)
    assert compute_idle_watermark(before, rule) == WALL_MS - HOUR_MS + (after_s - 9) * 1_000
    assert compute_idle_watermark(wait(before, 1), rule) == WALL_MS + (after_s - 8) * 1_000


def test_a_paused_import_of_old_data_does_not_jump():
    silence = wait(begin(HOUR_MS + 1), 100)
    assert compute_idle_watermark(silence, RULE) == WALL_MS - HOUR_MS - 1 + 92_000
    assert compute_due_lag_ms(silence, RULE) == HOUR_MS + 1


def test_a_clock_step_is_not_a_lag_to_close():
    silence = wait(begin(), 100, wall_offset_ms=WALL_MS + 600_000)
    assert compute_idle_watermark(silence, RULE) == WALL_MS + 92_000


def test_the_setting_must_be_at_least_the_lateness():
    configs = apply_config_changes({}, {"idle.advance.ms": "2000"})
    for changes in ({"idle.advance.ms": "1999"}, {"lateness.ms": "2001"}):
        with pytest.raises(InvalidConfigError, match=r"idle\.advance\.ms=.*lateness\.ms="):
            apply_config_changes(configs, changes)


@pytest.mark.parametrize(
    ("configs", "default_ms", "expected_ms"), [({}, 0, 30_000), ({}, 700, 700), ({"recovery.ms": "0"}, 0, 0)]
)
def test_the_setting_gives_a_topic_without_a_recovery_default_one(configs, default_ms, expected_ms):
    configs = {**configs, "idle.advance.ms": "5000"}
    (shown,) = (one.value for one in config_entries(configs, recovery_ms=default_ms) if one.name == "recovery.ms")
    assert TickRule.from_configs(configs, default_ms).recovery_ms == int(shown) == expected_ms
