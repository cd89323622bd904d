"""The README's figures and make targets are current. tests/test_packaging.py runs its quick start."""

import re

from tests.support.markdown import DOCS, ROOT, parse_table

README = (ROOT / "README.md").read_text()


def test_the_readme_measurements_match_the_performance_page() -> None:
    summary = parse_table((DOCS / "performance.md").read_text(), "| Area | Measurement | Result |")
    measured = {f"| {row['Measurement']} | {row['Result']} |".replace("`", "") for row in summary}
    section = README.partition("## Performance\n")[2].partition("\n## ")[0]
    rows = {line.replace("`", "") for line in section.splitlines() if line.startswith("| ")}
    rows.discard("| Measurement | Result |")
    assert len(rows) >= 3
    assert rows - measured == set()


def test_the_make_targets_in_the_readme_exist() -> None:
    named = set(re.findall(r"`make (\w+)`", README))
    assert "test" in named
    assert named <= set(re.findall(r"^(\w+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
