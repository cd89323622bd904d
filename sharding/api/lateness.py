"""The report on the delays of a stream's late events. An event's delay is its arrival time less its timestamp."""

import msgspec


class DelayBucket(msgspec.Struct, frozen=True):
    """The late events whose delay is above `from_ms` and at most `to_ms`."""

    from_ms: int
    to_ms: int
    count: int


class LateClient(msgspec.Struct, frozen=True):
    client_id: str
    late_count: int


class LatenessReport(msgspec.Struct, frozen=True, kw_only=True):
    """The events that arrived from `since` on. `idle_late_count` of the late ones were in order within `lateness_ms`.

    `is_sampled` means that the counts of late events are estimates, and `is_partial` that a node did not respond.
    """

    since: int | None
    lateness_ms: int
    event_count: int
    late_count: int
    idle_late_count: int
    buckets: list[DelayBucket]
    clients: list[LateClient]
    is_sampled: bool
    is_partial: bool
    suggested_lateness_ms: int | None = None
    advice: str | None = None
