"""The corners of hopping views that the model does not reach: remedies, lost events and faulty values."""

import pytest

from query.deletions.notices import plan_refreshes
from query.materialized.errors import BlockedError
from query.materialized.steps import refresh_rules
from sharding.api.materialized import QueryKind, StepQuery, TimeGrid, ViewDefinition
from store.model.events import TimeRange
from tests.query.materialized.test_refresh import DELETED, fail_to_refresh, list_codes, run_remedy
from tests.support.view_node import START_MS, view_node

pytestmark = pytest.mark.virtual_time

HOP = "SELECT window_end, sum(n) AS n FROM hop({}, _ts, INTERVAL 1 second, INTERVAL 3 seconds) GROUP BY 1"
QUERY = StepQuery(
    kind=QueryKind.WINDOW,
    template="",
    columns=(),
    time_column="_ts",
    keeps_key=False,
    grid=TimeGrid(1_000),
    lookback_ms=2_000,
)
DEFINITION = ViewDefinition(
    text="", query=QUERY, source="t", source_id=b"", pins={}, delay_ms=0, owner="", owner_host=""
)


async def fill(one):
    await one.write((100, 1), (1_100, 2), (4_100, 4))
    await one.close_before(12_000)
    await one.define(HOP.format("t"))
    await one.catch_up()


async def read_current(one, first_ms=0):
    bound = f"epoch_ms({START_MS + first_ms})::TIMESTAMPTZ"
    return await one.query(f'SELECT epoch_ms(_ts) - {START_MS}, n FROM "v.__current" WHERE _ts >= {bound} ORDER BY 1')


async def test_the_statements_after_a_deletion_leave_no_mark_in_a_cascade(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.define(HOP.format("v"), "w")
        await one.catch_up("w")
        await one.delete(1_000, 2_000)
        assert await list_codes(one, "w", 5_000, 6_000) == [DELETED]
        assert await list_codes(one, "w", 6_000, 12_000) == []

        span = TimeRange(first_ms=START_MS + 1_000, end_ms=START_MS + 2_000)
        for statement in plan_refreshes("t", span, one.node.materialized.list_definitions()).values():
            await one.execute(statement)
        assert await list_codes(one, "v") == await list_codes(one, "w") == []
        assert [n for _, n in sorted(await one.rows(name="w"))] == [1, 2, 3, 2, 5, 8, 12, 8, 4]


async def test_the_remedy_for_a_late_event_replaces_only_its_windows(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.define("SELECT _ts, n FROM v", "w")
        await one.catch_up("w")
        await one.write((7_100, 8))
        await one.catch_up()
        [warning] = await one.list_warnings()
        await run_remedy(one, warning.message)
        assert await list_codes(one, "w", 9_000, 10_000) == [DELETED]
        assert await list_codes(one, "w", 10_000, 12_000) == []
        assert sorted(await one.rows())[-3:] == [(7_000, 8), (8_000, 8), (9_000, 8)]


async def test_a_late_event_is_missed_only_in_its_written_windows(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.write((11_100, 16))
        await one.close_before(20_000)
        await one.catch_up()
        assert await list_codes(one, "v", 11_000, 12_000) == ["view_missed_events"]
        assert await list_codes(one, "v", 12_000, 20_000) == []
        assert sorted(await one.rows())[-3:] == [(6_000, 4), (12_000, 16), (13_000, 16)]
        assert await read_current(one, 10_000) == [(11_000, 16), (12_000, 16), (13_000, 16)]


async def test_no_window_is_computed_again_whose_earlier_slides_have_lost_events(tmp_path, monkeypatch):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.node.partitions.get(one.node.topics.get("t"), 0).raise_log_start(2)
        await one.write((2_100, 8))
        await one.catch_up()
        kept = [(0, 1), (1_000, 3), (2_000, 3), (3_000, 2)]
        assert (await read_current(one))[:5] == [*kept, (4_000, 12)]
        assert await list_codes(one, "v.__current", 3_000, 4_000) == ["view_missed_events"]
        message = await fail_to_refresh(one, 3_000, 4_000)
        assert "DeleteRecords" in message
        await run_remedy(one, message)
        assert sorted(await one.rows())[:5] == [*kept, (4_000, 12)]

        monkeypatch.setattr(one.node.materialized, "get_expired_ms", lambda _: START_MS + 4_500)
        message = await fail_to_refresh(one, 6_000, 9_000)
        assert message.endswith("FROM '2023-11-14T00:00:07Z' TO '2023-11-14T00:00:09Z'")


async def test_a_fraction_in_a_late_event_blocks_the_windows_that_include_it(tmp_path):
    async with view_node(tmp_path) as one:
        await fill(one)
        await one.write((11_100, 0.5))
        await one.close_before(20_000)
        with pytest.raises(BlockedError, match="too narrow"):
            await one.catch_up()


def test_no_remedy_names_fewer_windows_than_a_refresh_replaces():
    span = TimeRange(first_ms=0, end_ms=9_000)
    message = refresh_rules.explain_losses("v", DEFINITION, span, {"a restore": ((3_000, 4_000), (6_000, 9_000))})
    assert message.endswith("FROM '1970-01-01T00:00:00Z' TO '1970-01-01T00:00:01Z'")
    assert "REFRESH" not in refresh_rules.explain_losses("v", DEFINITION, span, {"a restore": ((2_000, 9_000),)})

    message = refresh_rules.explain_large_rows("v", QUERY, span, 2_000, 500)
    assert "REFRESH" not in message
    assert "topics alter v --config materialized.step.bytes=117440512" in message
    assert "drop the view" in refresh_rules.explain_large_rows("v", QUERY, span, 2_000, 117_440_512)
    assert refresh_rules.explain_large_rows("v", QUERY, span, 3_000, 500).endswith("00:00:01Z'")
