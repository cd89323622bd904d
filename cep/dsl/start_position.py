"""The start time of a new app, as in `cep.merge(app, "trades", start=cep.backfill(since="2026-01-01"))`."""

import time
from dataclasses import dataclass
from datetime import UTC, datetime

from store.errors import InvalidTimeError
from store.model import time_arguments as times

from ..errors import PlanError
from ..model.events import NEVER_MS


@dataclass(frozen=True, slots=True)
class Backfill:
    """A start position. The rows at or after `since_ms` equal those of an app that has read all events."""

    since_ms: int


def backfill(*, since: str | int | datetime) -> Backfill:
    """Start an app with historical results from `since` on, and then continue with live events.

    `since` is a string such as "2026-01-01" or "now-7d", epoch milliseconds or a datetime. It applies only until the
    app first commits; after that the app resumes from its commit. Raises PlanError.
    """
    now_ms = time.time_ns() // 1_000_000
    since_ms = to_timestamp_ms(since, "since", now_ms)
    if since_ms > now_ms:
        raise PlanError(f"since={since!r} is in the future. The current time is {format_time(now_ms)}.")
    return Backfill(since_ms)


def get_since_ms(start: object) -> int:
    """Return the start time of a `start=` argument, or NEVER_MS to start at the first event. Raises PlanError."""
    if start is None or isinstance(start, Backfill):
        return NEVER_MS if start is None else start.since_ms
    raise PlanError(f"start={start!r} is invalid. Write start=cep.backfill(since={start!r}).")


def get_initial_emitted_ms(since_ms: int) -> int:
    """Return the time up to which a new app that starts at `since_ms` treats rows as already emitted."""
    return max(NEVER_MS, since_ms - 1)


def to_timestamp_ms(value: object, name: str, now_ms: int) -> int:
    """Convert the time argument `name` to epoch milliseconds. A time without a zone is UTC. Raises PlanError."""
    try:
        if isinstance(value, datetime):
            return times.to_epoch_ms(value)
        if isinstance(value, str) or (isinstance(value, int) and not isinstance(value, bool)):
            return times.parse_time_ms(str(value), now_ms)
    except InvalidTimeError as error:
        raise PlanError(f"{name}: {error}") from error
    raise PlanError(
        f'{name}={value!r} is not a time. Use a string such as "2026-01-01" or "now-7d", milliseconds or a datetime.'
    )


def format_time(ms: int) -> str:
    """Format a timestamp as an ISO date and time in UTC, or as a number if it is outside the calendar's range."""
    try:
        return datetime.fromtimestamp(ms / 1000, UTC).isoformat(sep=" ", timespec="milliseconds")
    except OverflowError, ValueError, OSError:
        return str(ms)
