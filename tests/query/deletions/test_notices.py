"""The statements that refresh the views of a topic."""

from query.deletions.notices import plan_refreshes
from sharding.api.materialized import QueryKind, StepQuery, TimeGrid, ViewDefinition
from store.model.events import TimeRange

HOUR_MS = 3_600_000


def define(source, kind, width_ms=1):
    grid = TimeGrid(width_ms=width_ms)
    query = StepQuery(kind=kind, template="", columns=(), time_column="t", keeps_key=False, grid=grid)
    return ViewDefinition(
        text="", query=query, source=source, source_id=b"", pins={}, delay_ms=0, owner="", owner_host=""
    )


def test_a_view_follows_its_source_and_covers_the_whole_windows_that_change_there():
    definitions = {
        "alarms": define("by-hour", QueryKind.ROW),
        "by-hour": define("t", QueryKind.WINDOW, HOUR_MS),
        "unrelated": define("other", QueryKind.ROW),
    }
    bounds = "FROM '1970-01-01T01:00:00Z' TO '1970-01-01T02:00:00Z'"
    statements = plan_refreshes("t", TimeRange(first_ms=HOUR_MS + 5, end_ms=2 * HOUR_MS), definitions)
    assert [*statements.values()] == [
        f'REFRESH MATERIALIZED VIEW "by-hour" {bounds}',
        f"REFRESH MATERIALIZED VIEW alarms {bounds}",
    ]
