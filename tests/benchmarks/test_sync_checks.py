"""The benchmarks of edge sync send varied events, and their check notices every kind of wrong delivery."""

import json

import pytest

from benchmarks.workloads.sensor_events import SCHEMA, generate_backlog
from tests.support.sync_processes import check_channels

EVENTS = [*generate_backlog(3, 0, 1_000)]
A, B, C = ((f"plant/0:{offset}", event) for offset, event in enumerate(EVENTS))
OTHER = ("plant/1:0", EVENTS[0])
SENT = {"plant/0": EVENTS, "plant/1": EVENTS[:1]}


def test_events_are_repeatable_and_their_measurements_do_not_repeat() -> None:
    events = [*generate_backlog(2_000, 0, 60_000)]
    assert events == [*generate_backlog(2_000, 0, 60_000)]
    values = [json.loads(one.value) for one in events]
    assert values[0].keys() == SCHEMA.keys()
    assert len({(one["temp"], one["humidity"], one["pressure"]) for one in values}) == len(events)
    assert len({one["device"] for one in values}) > 800


def test_channels_may_be_interleaved() -> None:
    assert check_channels([A, OTHER, B, C], SENT) == 4


@pytest.mark.parametrize(
    "records",
    [
        pytest.param([A, C, OTHER], id="lost"),
        pytest.param([A, B, OTHER], id="last lost"),
        pytest.param([A, B, C], id="channel lost"),
        pytest.param([A, B, C, C, OTHER], id="doubled"),
        pytest.param([A, C, B, OTHER], id="reordered"),
        pytest.param([A, (B[0], C[1]), C, OTHER], id="changed"),
        pytest.param([A, B, C, OTHER, ("plant/2:0", EVENTS[0])], id="unknown channel"),
    ],
)
def test_a_wrong_delivery_fails_the_check(records: list) -> None:
    with pytest.raises(AssertionError, match="instead of"):
        check_channels(records, SENT)
