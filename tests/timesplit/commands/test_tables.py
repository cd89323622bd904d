"""Terminal tables never truncate a time or number, and name the columns that they omit."""

import pytest

from timesplit.commands import tables
from timesplit.commands.splits import describe_blocker, describe_progress
from timesplit.commands.tables import fit_columns, show_fields, show_properties, show_table

T0 = 1_700_000_000_123
ROWS = [
    {"_ts": T0, "_key": "k" * 30, "_value": '{"price": 1234567.891}' * 5, "price": 1234567.891, "qty": 10**15},
    {"_ts": T0, "_key": None, "_value": "\u65e5\u672c" * 40, "price": 0.1 + 0.2, "qty": 1},
]


def render_lines(columns: int | None, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> list[str]:
    monkeypatch.setattr(tables, "get_terminal_width", lambda: columns)
    show_table(ROWS, drop_first=["_value"])
    return capsys.readouterr().out.splitlines()


@pytest.mark.parametrize("columns", range(1, 200, 7))
def test_no_line_is_wider_than_the_terminal_and_no_number_is_cut(
    columns: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    head, *lines = render_lines(columns, monkeypatch, capsys)
    names = head.split()
    if lines[-1].startswith("Too narrow for "):
        left_out = lines.pop().removeprefix("Too narrow for ").removesuffix(". Use --json for all columns.").split(", ")
    else:
        left_out = []
    assert sorted([*names, *left_out]) == sorted(ROWS[0])
    assert len(names) == 1 or all(tables._measure_text(line) <= columns for line in [head, *lines])
    for name, text in {"_ts": "2023-11-14 22:13:20.123Z", "price": "1234567.891", "qty": str(10**15)}.items():
        assert (text in lines[0].split("   ") or f" {text}" in lines[0] or lines[0] == text) == (name in names)


def test_a_wide_terminal_and_a_pipe_get_all_columns(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    assert render_lines(None, monkeypatch, capsys) == render_lines(10_000, monkeypatch, capsys)
    assert str(ROWS[0]["_value"]) in render_lines(None, monkeypatch, capsys)[1]


def test_text_columns_shrink_before_columns_are_dropped() -> None:
    widths = {"_ts": 20, "text": 100, "n": 5}
    assert fit_columns(widths, {"text"}, ["text"], 60) == {"_ts": 20, "text": 29, "n": 5}
    assert fit_columns(widths, {"text"}, ["text"], 40) == {"_ts": 20, "n": 5}


def test_sealing_reports_its_progress() -> None:
    sealing = {"state": "sealing", "count": 1_234, "bytes": 5 << 20}
    assert describe_progress([{"state": "open"}], 1.2) == "Closing the split, 1 s"
    assert describe_progress([sealing, {"state": "open"}], 61) == "Sorting 1,234 events (5.0 MiB) into files, 61 s"


def test_a_seal_names_the_transaction_that_it_waits_for() -> None:
    transaction = {"transactional_id": "billing-1", "partition": 1, "first_offset": 7}
    waiting = "Waiting for the open transaction of 'billing-1' to end."
    assert describe_blocker([{"state": "open"}], transaction) == waiting
    assert describe_blocker([{"state": "sealing", "end_offsets": [9, 8]}, {"state": "open"}], transaction) == waiting
    assert describe_blocker([{"state": "sealing", "end_offsets": [9, 7]}, {"state": "open"}], transaction) == ""
    assert describe_blocker([{"state": "sealing", "end_offsets": [9]}], transaction) == ""
    assert describe_blocker([{"state": "open"}], None) == ""


def test_precise_times_are_shown_with_every_digit() -> None:
    rows = [{"us": 1_767_605_400_000_050, "ns": 1_767_605_400_000_000_007, "whole": 1_767_605_400_000_000}]
    _, line = tables.format_table(rows, times={"us": 1_000, "ns": 1_000_000, "whole": 1_000})
    assert line.split()[1::2] == ["09:30:00.000050Z", "09:30:00.000000007Z", "09:30:00Z"]


def test_properties_that_are_shown_in_full_lose_no_entry_and_no_text(capsys: pytest.CaptureFixture[str]) -> None:
    configs = {f"setting.{number}": "1" for number in range(20)}
    reason = "The topic is idle. " * 20 + "Run this command."
    show_properties({"configs": configs, "short": {"a": 1}, "reason": reason}, in_full=("configs", "short", "reason"))
    lines = capsys.readouterr().out.splitlines()
    assert [line.split() for line in lines[1:-2]] == [
        *(["configs", f"{name}=1"] for name in configs),
        ["short", '{"a":1}'],
    ]
    assert lines[-1] == reason


def test_fields_are_wrapped_at_spaces_and_send_no_control_character(monkeypatch, capsys):
    monkeypatch.setattr(tables, "get_terminal_width", lambda: 40)
    words = ["word"] * 20 + ["an-id-" * 10]
    show_fields({"text": " ".join(words), "settings": {"a": "1", "b": "\x1b[2J"}})
    *text_lines, first_setting, second_setting = capsys.readouterr().out.splitlines()
    assert " ".join(text_lines).split() == ["text", *words]
    assert max(map(len, text_lines[:-1])) <= 40
    assert (first_setting, second_setting) == ("settings   a=1", '           b="\\u001b[2J"')
