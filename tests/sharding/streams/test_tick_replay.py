"""Tick replay: omitting unneeded ticks from a backup does not change any view."""

from collections.abc import Sequence
from pathlib import Path

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from sharding.errors import InvalidRequestError
from sharding.streams import tick_replay as replay
from sharding.streams.tick_replay import select_needed_ticks
from store.index.tick_emission import ViewKind
from store.model.ticks import LatePolicy, Tick, no_tick
from tests.support.emissions import Event, emissions, emitted, view
from tests.support.fake_clock import FakeClock
from tests.support.time_node import time_node

pytestmark = pytest.mark.virtual_time


def late_counts(ticks: Sequence[Tick], events: Sequence[Event]) -> list[int | None]:
    return [len(part) for _, is_late, part in emitted(ticks, events) if is_late]


@given(emissions(), st.sampled_from(LatePolicy), st.integers(0, 3))
def test_needed_ticks_alone_give_the_same_views(
    made: tuple[list[Tick], list[Event]], policy: LatePolicy, after: int
) -> None:
    ticks, events = made
    ticks = [Tick(one.number, one.watermark_ms, one.cut, policy) for one in ticks]
    assume(after < len(ticks))
    late = late_counts(ticks, events)
    # Request ticks as incremental backups do: first up to some tick, then the newer ones.
    kept = select_needed_ticks(ticks[1 : after + 1], late[:after], 0)
    kept += select_needed_ticks(ticks[1:], late, after)
    told = [no_tick(len(ticks[-1].cut))]
    told += [Tick(number, one.watermark_ms, one.cut, policy) for number, one in enumerate(kept, 1)]
    assert kept[-1:] == ticks[1:][-1:]
    for kind in (ViewKind.TIME, ViewKind.KEYED, ViewKind.LATE):
        for partition in range(len(ticks[-1].cut)):
            assert view(told, events, kind, partition) == view(ticks, events, kind, partition)


def test_ticks_without_late_events_are_omitted_except_at_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    ticks = [Tick(number, 10 * number, (10 * number,)) for number in range(1, 31)]
    nothing: list[int | None] = [0] * len(ticks)
    assert [one.number for one in select_needed_ticks(ticks, nothing, 0)] == [30]
    assert [one.number for one in select_needed_ticks(ticks, [*nothing[:7], 1, *nothing[8:]], 0)] == [7, 30]
    assert [one.number for one in select_needed_ticks(ticks, [*nothing[:28], None, None], 0)] == [28, 29, 30]
    monkeypatch.setattr(replay, "RECORDS_BETWEEN_MAX", 100)
    assert [one.number for one in select_needed_ticks(ticks, nothing, 0)] == [10, 20, 30]
    monkeypatch.setattr(replay, "TICKS_MAX", 2)
    assert [one.number for one in select_needed_ticks(ticks, nothing, 0)] == [10, 20]
    assert [one.number for one in select_needed_ticks(ticks, nothing, 20)] == [30]
    assert select_needed_ticks(ticks, nothing, 30) == []


async def test_passed_watermark_is_rejected_with_the_valid_range(tmp_path: Path) -> None:
    async with time_node(tmp_path, FakeClock()) as served:
        topic = await served.create(lateness_ms=str((1 << 63) - 1))
        stream = served.node.streams.get(topic.name)
        await served.append(topic, 0, [1_000])
        made = await stream.tick(900)
        await served.append(topic, 0, [1_001])
        with pytest.raises(InvalidRequestError, match=r"Watermark 800 .* above 900 and at most \d+"):
            await stream.tick(800)
        assert (await stream.tick(901)).number == made.number + 1
