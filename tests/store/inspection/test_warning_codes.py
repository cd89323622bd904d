"""Every warning is made from a code, and the codes are stable."""

import re
from pathlib import Path

import msgspec

from store.inspection.topic_warnings import TopicWarning, make_warning
from store.inspection.warning_codes import WarningCode

ROOT = Path(__file__).parents[3]
PACKAGES = ("timesplit", "gateway", "query", "sharding", "store")
RELEASED = Path(__file__).with_name("released_warning_codes.txt")


def read_sources():
    return {path: path.read_text(encoding="utf-8") for package in PACKAGES for path in (ROOT / package).rglob("*.py")}


def test_each_code_is_used_and_no_warning_is_made_without_one():
    sources = read_sources()
    makers = [path.name for path, text in sources.items() if "TopicWarning(" in text]
    used = {name for text in sources.values() for name in re.findall(r"WarningCode\.([A-Z_]+)", text)}
    assert makers == ["topic_warnings.py"]
    assert used == {code.name for code in WarningCode}


def test_a_released_code_keeps_its_name_and_its_problem():
    present = {f"{code.text} {code.problem}" for code in WarningCode}
    assert set(RELEASED.read_text(encoding="utf-8").splitlines()) - present == set()


def test_a_warning_is_decoded_with_an_unknown_code():
    fields = msgspec.to_builtins(make_warning(WarningCode.VIEW_BLOCKED, topic="v", cause="", message=""))
    assert fields["code"] == "view_blocked"
    assert msgspec.convert({**fields, "code": "of_a_later_release"}, TopicWarning).problem == "blocked"
