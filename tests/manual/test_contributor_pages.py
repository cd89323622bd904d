"""The pages for contributors name existing paths, and have the standard sections."""

import re
from pathlib import Path

import pytest

from tests.support.markdown import DOCS, ROOT

DECISIONS = sorted((DOCS / "decisions").glob("[0-9]*.md"))
PACKAGES = sorted(path.parent.name for path in ROOT.glob("*/__init__.py"))


def find_paths(page: str) -> list[str]:
    """Return the repository paths that a page names in backticks or links to."""
    text = (ROOT / page).read_text()
    quoted = re.findall(r"`((?:[\w.]+/)+(?:[\w.]+)?|\w+\.(?:py|toml|md|txt))`", text)
    return quoted + [str(Path(page).parent / link) for link in re.findall(r"\]\(([\w./-]+)[#)]", text)]


@pytest.mark.parametrize(
    ("page", "count_min"),
    [("ARCHITECTURE.md", 60), ("CONTRIBUTING.md", 40), ("cep/README.md", 3), ("gateway/http/static/README.md", 3)],
)
def test_every_path_in_a_contributor_guide_exists(page: str, count_min: int) -> None:
    paths = find_paths(page)
    assert len(paths) > count_min
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_architecture_md_lists_every_package_and_its_subpackages() -> None:
    subpackages = [
        path for name in PACKAGES if name not in {"tests", "benchmarks"} for path in (ROOT / name).glob("*/__init__.py")
    ]
    folders = {f"{name}/" for name in PACKAGES} | {f"{path.parent.relative_to(ROOT)}/" for path in subpackages}
    assert folders - set(find_paths("ARCHITECTURE.md")) == set()


@pytest.mark.parametrize("decision", DECISIONS, ids=lambda path: path.stem)
def test_a_decision_record_has_its_number_and_the_standard_sections(decision: Path) -> None:
    text = decision.read_text()
    assert text.startswith(f"# {decision.name[:4]}: ")
    assert re.findall(r"^## (.+)$", text, re.MULTILINE) == ["Context", "Decision", "Consequences"]


def test_every_source_path_in_a_decision_record_exists() -> None:
    text = "".join(decision.read_text() for decision in DECISIONS)
    paths = re.findall(rf"`((?:{'|'.join(PACKAGES)})/[\w./]*)`", text)
    assert paths
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_the_index_lists_every_decision_record_once() -> None:
    linked = re.findall(r"\]\((\d{4}-[\w-]+\.md)\)", (DOCS / "decisions" / "README.md").read_text())
    assert sorted(linked) == [decision.name for decision in DECISIONS]
