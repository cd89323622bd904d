"""Every entry point accepts the same duration grammar."""

import json
import shutil
import subprocess
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

import click
import pytest
from starlette.datastructures import QueryParams

import cep
from cep.dsl.start_position import to_timestamp_ms
from cep.dsl.windows import WindowKind, WindowMethods
from cep.model.durations import format_argument, to_milliseconds
from gateway.http import parameters
from gateway.http.problems import HttpError
from store.errors import InvalidTimeError
from store.model.durations import parse_duration_ms
from timesplit.commands.time_options import parse_time_options
from timesplit.databases.time_arguments import parse_record_time_ms
from timesplit.errors import InvalidArgumentError

NOW_MS = 1_800_000_000_000
VALID = {"250ms": 250, "1.5s": 1_500, "1.001s": 1_001, "15m": 900_000, "0.5h": 1_800_000, "1w": 604_800_000}
INVALID = ("5", "-1s", "0.5ms", "1.s", ".5s", "1e3s", "1h30m", "1x")


class WindowKinds(WindowMethods[WindowKind]):
    """The window methods, as apps, history queries and their SQL functions call them."""

    def windowed(self, kind: WindowKind) -> WindowKind:
        return kind


def window_size_ms(text: str) -> int:
    return int(WindowKinds().tumbling(text).label.removeprefix("tumbling-"))


def every_ms(text: str) -> int | None:
    return parameters.parse_aggregate_query(QueryParams({"every": text}), NOW_MS).every_ms


ENTRY_POINTS: dict[str, tuple[Callable[[str], int | None], type[Exception]]] = {
    "parser": (parse_duration_ms, InvalidTimeError),
    "cep window": (window_size_ms, cep.PlanError),
    "cep pattern": (lambda text: cep.pattern("a").within(text).within_ms, cep.PlanError),
    "cep backfill": (lambda text: NOW_MS - to_timestamp_ms(f"now-{text}", "since", NOW_MS), cep.PlanError),
    "http every": (every_ms, HttpError),
    "http from": (lambda text: NOW_MS - parameters.parse_time_ms(f"now-{text}", "from", NOW_MS), HttpError),
    "embedded": (lambda text: NOW_MS - parse_record_time_ms(f"now-{text}", NOW_MS), InvalidArgumentError),
}


@pytest.mark.parametrize("name", ENTRY_POINTS)
def test_entry_points_accept_and_reject_the_same_durations(name: str) -> None:
    parse, error = ENTRY_POINTS[name]
    assert {text: parse(text) for text in VALID} == VALID
    for text in (*INVALID, "9" * 5_000 + "s"):
        with pytest.raises(error):
            parse(text)


def test_commands_accept_and_reject_the_same_durations() -> None:
    for text in VALID:
        assert parse_time_options(to=f"now-{text}") == {"to": f"now-{text}"}
    for text in INVALID:
        with pytest.raises(click.UsageError):
            parse_time_options(to=f"now-{text}")


@pytest.mark.skipif(shutil.which("node") is None, reason="needs Node.js")
def test_the_console_accepts_and_rejects_the_same_durations() -> None:
    source = (Path(parameters.__file__).parent / "static" / "time.js").read_text()
    program = f"""globalThis.localStorage = {{ getItem: () => null }};
        {source}
        console.log(JSON.stringify({json.dumps([*VALID, *INVALID])}.map(tryParseDuration)));"""
    command = ["node", "--input-type=module"]
    done = subprocess.run(command, input=program, capture_output=True, text=True, timeout=30, check=True)
    assert json.loads(done.stdout) == [*VALID.values(), *[None] * len(INVALID)]


def test_zero_is_a_duration_but_not_a_window_size() -> None:
    assert to_milliseconds("0s") == 0
    with pytest.raises(HttpError):
        every_ms("0s")


def test_only_aggregate_queries_accept_calendar_windows() -> None:
    for text, months in {"1mo": 1, "2q": 6, "1y": 12}.items():
        assert parameters.parse_aggregate_query(QueryParams({"every": text}), NOW_MS).every_months == months
        with pytest.raises(cep.PlanError):
            to_milliseconds(text)


def test_plans_show_a_week_in_days() -> None:
    assert format_argument(timedelta(weeks=1)) == "7d"
