"""The data warnings of a materialized view, which come from its position. They never quote the source. Pure."""

from store.inspection.topic_warnings import Problem, TopicWarning
from store.model.events import TimeRange
from store.model.timestamps import format_timestamp_ms

from ..api.materialized import Tally, ViewPosition


def list_view_warnings(name: str, position: ViewPosition, span: TimeRange) -> list[TopicWarning]:
    """Return the warnings for a query of this time range."""
    faults: list[tuple[Problem, Tally, str, str]] = [
        (
            "missed",
            position.missed,
            f"lacks {position.missed.count:,} of its source's events, which arrived after their rows were final",
            "Replace it with a higher delay.ms to wait for such events, or drop and create it to include these.",
        ),
        (
            "missed",
            position.inherited,
            "builds on another that has missed late events",
            "See missed_count in information_schema.materialized_views.",
        ),
        (
            "skipped",
            position.gaps,
            "may lack rows, because its source's events expired or were replaced before it read them",
            "See skipped_before in information_schema.materialized_views.",
        ),
        (
            "mistyped",
            position.mistyped,
            "has read mistyped or unreadable values of its source as null",
            "Query the source for that time to see the cause.",
        ),
        (
            "non_finite",
            position.non_finite,
            f"has null for {position.non_finite.count:,} of its values, which were NaN or infinite",
            "Handle them in its query, for example with nullif() or isfinite().",
        ),
    ]
    return [
        TopicWarning(
            topic=name,
            problem=problem,
            count=tally.count,
            total=tally.count,
            partition=-1,
            offset=-1,
            cause=f"the materialized view {cause}",
            message=f"The materialized view {name!r} {cause}. This concerns times from"
            f" {format_timestamp_ms(tally.first_ms)} to {format_timestamp_ms(tally.end_ms - 1)}. {advice}",
        )
        for problem, tally, cause, advice in faults
        if max(tally.first_ms, span.first_ms) < min(tally.end_ms, span.end_ms)
    ]
