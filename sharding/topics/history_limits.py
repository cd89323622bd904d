"""The limits of a topic's Parquet history, and the hold that delays their unintended shortening. Does no I/O.

The history follows `retention.ms` only once the topic sets it. Raising that setting, writing back its default or
omitting `history.retention.ms` from an AlterConfigs request can therefore shorten the history, a surprising effect of
such a change. The previous limit then stays in force for `HOLD_MS`. The limit on size has the same rule.
"""

from collections.abc import Mapping
from typing import Final, Protocol

import msgspec

from ..api.data_formats import RESET_HOLD_MIN_FORMAT
from .configs import DEFERRED_RETENTION, HISTORY_RETENTION, get_config, get_int_config, is_restoring, makes_runs

HOLD_MS: Final = 72 * 3_600_000
UNLIMITED: Final = -1
FOLLOWS_RECORDS: Final = -3
"""The `history.retention.ms` that follows `retention.ms` even if the topic does not set that."""
HISTORY_SETTINGS: Final = ("history.retention.ms", "history.retention.bytes")

Limits = tuple[int, int]
"""A limit on age in milliseconds, and one on size in bytes per partition."""


class RetentionSettings(Protocol):
    """A topic's settings, and the defaults that it got when it was created."""

    @property
    def configs(self) -> Mapping[str, str]: ...
    @property
    def retention_ms(self) -> int: ...
    @property
    def history_retention_ms(self) -> int: ...


class HistoryHold(msgspec.Struct, array_like=True, frozen=True):
    """The previous limits on age and size, which stay in force until `until_ms`. None stands for one without a hold."""

    until_ms: int
    limits: tuple[int | None, int | None]

    def list_held(self) -> dict[str, int]:
        """Return the held limits by the name of the setting that ends their hold."""
        return {name: one for name, one in zip(HISTORY_SETTINGS, self.limits, strict=True) if one is not None}


def compute_record_limits(topic: RetentionSettings) -> Limits:
    return _read_retention(topic) if _is_expiring(topic) else (UNLIMITED, UNLIMITED)


def compute_default_history_ms(topic: RetentionSettings) -> int:
    """Return the `history.retention.ms` that applies if the topic does not set it."""
    return FOLLOWS_RECORDS if DEFERRED_RETENTION in topic.configs else topic.history_retention_ms


def compute_history_limits(topic: RetentionSettings, hold: HistoryHold | None = None) -> Limits:
    """Return the history's limits under a hold that is in force, or else as the settings have them."""
    configs = topic.configs
    if not _is_expiring(topic):
        return UNLIMITED, UNLIMITED
    age_ms, size_bytes = _read_history_settings(topic)
    if age_ms < UNLIMITED:
        age_ms = int(configs.get("retention.ms", topic.retention_ms if age_ms == FOLLOWS_RECORDS else UNLIMITED))
    if size_bytes < UNLIMITED:
        size_bytes = get_int_config(configs, "retention.bytes")
    held_ms, held_bytes = (None, None) if hold is None else hold.limits
    return age_ms if held_ms is None else held_ms, size_bytes if held_bytes is None else held_bytes


def compute_hold(
    before: RetentionSettings,
    after: RetentionSettings,
    changes: Mapping[str, str | None],
    hold: HistoryHold | None,
    now_ms: int,
    *,
    data_format: int,
) -> HistoryHold | None:
    """Return the hold after a change of settings. `hold` is the one that was in force until then.

    A hold ends early only if the change names a limit for the history itself, or if that limit is no longer shorter.
    Even a lower `retention.ms` keeps it, because that is how people try to undo the change that caused it.
    Replicas derive the hold from the log, so each data format keeps its rule.
    """
    until_ms = 0 if hold is None else hold.until_ms
    held: list[int | None] = [None, None] if hold is None else [*hold.limits]
    old, new = compute_history_limits(before), compute_history_limits(after)
    for at, name in enumerate(HISTORY_SETTINGS):
        is_lowered = _is_shorter(_read_retention(after)[at], _read_retention(before)[at])
        is_following = _follows_records(before, at) and _follows_records(after, at)
        # A restore replaces the temporary limits under which it has loaded the topic.
        is_intended = is_lowered and (
            is_following or is_restoring(before.configs) or data_format < RESET_HOLD_MIN_FORMAT
        )
        if _chooses_limit(before, changes, name):
            held[at] = None
        elif _is_shorter(new[at], old[at]) and not is_intended:
            until_ms, held[at] = max(until_ms, now_ms + HOLD_MS), compute_history_limits(before, hold)[at]
        elif (limit := held[at]) is not None and not _is_shorter(new[at], limit):
            held[at] = None
    return None if held == [None, None] else HistoryHold(until_ms, (held[0], held[1]))


def _chooses_limit(before: RetentionSettings, changes: Mapping[str, str | None], name: str) -> bool:
    """Return whether a change gives the history's setting a limit, or starts a history that follows the records."""
    text = changes.get(name)
    if text is not None:
        return int(text) >= UNLIMITED or int(text) == FOLLOWS_RECORDS
    is_deferring = changes.get(DEFERRED_RETENTION) is not None and DEFERRED_RETENTION not in before.configs
    is_plain = not makes_runs(before.configs) and _follows_records(before, 0)
    return name == HISTORY_RETENTION and is_deferring and is_plain


def _follows_records(topic: RetentionSettings, at: int) -> bool:
    """Return whether `retention.*` decides the history's limit at this position of `Limits`."""
    return _is_expiring(topic) and _read_history_settings(topic)[at] < UNLIMITED


def _read_history_settings(topic: RetentionSettings) -> Limits:
    age_ms = int(topic.configs.get(HISTORY_RETENTION, compute_default_history_ms(topic)))
    return age_ms, get_int_config(topic.configs, "history.retention.bytes")


def _is_expiring(topic: RetentionSettings) -> bool:
    return "delete" in get_config(topic.configs, "cleanup.policy")


def _read_retention(topic: RetentionSettings) -> Limits:
    return int(topic.configs.get("retention.ms", topic.retention_ms)), get_int_config(topic.configs, "retention.bytes")


def _is_shorter(limit: int, other: int) -> bool:
    return limit >= 0 and (other < 0 or limit < other)
