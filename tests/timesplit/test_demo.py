"""The demo prints readable tables, and commands that work in the shell that started it."""

import subprocess
import sys
from pathlib import Path

import pytest
from rich.console import Console

from timesplit.demo.__main__ import DEFAULT_HTTP, format_program, make_table
from timesplit.demo.expected import COLUMNS


def test_printed_commands_work_whether_or_not_timesplit_is_on_the_path(monkeypatch: pytest.MonkeyPatch) -> None:
    beside = Path(sys.executable).parent
    monkeypatch.setenv("PATH", "/usr/bin:/bin")
    monkeypatch.chdir(beside.parent.parent)
    assert format_program(DEFAULT_HTTP) == f"{beside.parent.name}/bin/timesplit"
    output = subprocess.run(
        ["bash", "-c", f"{format_program('127.0.0.1:1')} topics"], capture_output=True, text=True, check=False
    )
    assert "Cannot connect to a node at 127.0.0.1:1" in output.stderr
    monkeypatch.setenv("PATH", f"{beside}:/usr/bin:/bin")
    assert format_program(DEFAULT_HTTP) == "timesplit"


def test_the_hourly_table_has_distinct_headings_and_fits_80_columns(capsys: pytest.CaptureFixture[str]) -> None:
    table = make_table("hourly", [{"window_start": 0, "origin": "JFK", **dict.fromkeys(COLUMNS, 101.5)}])
    assert len({column.header for column in table.columns}) == 2 + len(COLUMNS)
    Console(width=80).print(table)
    shown = capsys.readouterr().out
    assert "1970-01-01 00:00" in shown
    assert "…" not in shown
