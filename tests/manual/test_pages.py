"""The manual's programs and commands run with the documented output, and its links resolve."""

import re
from functools import cache
from pathlib import Path

import pytest

from tests.support.manual_pages import BLOCK, commands, follow
from tests.support.markdown import DESIGN_PAGES, DOCS, ROOT

PAGES = [*sorted(ROOT.glob("*.md")), *DESIGN_PAGES, *sorted(DOCS.rglob("*.md"))]
# The migration guide needs Apache Kafka, so `test_migration.py` and `tests/programs/test_mirror_maker.py` run it.
RUNNABLE_PAGES = [page for page in PAGES if "```console\n" in page.read_text() and page.stem != "migrate"]
# These pages start several Faust workers or nodes. Other tests cover their behaviour in `make test`.
SLOW_PAGES = [
    *(DOCS / "cep" / f"{name}.md" for name in ("backfill", "faust", "operators", "patterns", "windows")),
    DOCS / "guides" / "disaster-recovery.md",
    DOCS / "guides" / "edge-sync.md",
    DOCS / "operations" / "clustering.md",
    DOCS / "operations" / "object-storage.md",
]
CEP_SETUP_LINK = "(getting-started.md#start-a-node-and-produce-events)"
LINK = re.compile(r"\]\(([^)#\s]*)(?:#([^)\s]+))?\)")


def name_page(page: Path) -> str:
    return str(page.relative_to(DOCS))


@pytest.mark.clients
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("page", "may_fork"),
    [
        *(pytest.param(page, True, id=name_page(page)) for page in RUNNABLE_PAGES if page not in SLOW_PAGES),
        *(
            pytest.param(page, False, id=f"{name_page(page)}-exec", marks=pytest.mark.evidence)
            for page in RUNNABLE_PAGES
        ),
    ],
)
def test_the_examples_of_a_manual_page_run_as_documented(page: Path, may_fork: bool, tmp_path: Path) -> None:
    if CEP_SETUP_LINK in (text := page.read_text()):
        first_page = (page.parent / "getting-started.md").read_text()
        setup = first_page.split("## Start a node and produce events")[1].split("\n## ")[0]
        page = tmp_path / page.name
        page.write_text(setup + text)
    assert follow(page, tmp_path, may_fork=may_fork)


@cache
def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub generates for the page's headings."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_and_anchors_resolve(page: Path) -> None:
    for path, anchor in LINK.findall(page.read_text()):
        if path.startswith("http"):
            continue
        target = page.parent / path if path else page
        assert target.exists(), path
        assert not anchor or anchor in anchors(target), f"{path}#{anchor}"


def test_only_commands_that_keep_running_end_with_an_ellipsis() -> None:
    """Any other command would pass only if its output happened to be read before its exit."""
    blocks = [text for page in RUNNABLE_PAGES for kind, text in BLOCK.findall(page.read_text()) if kind == "console"]
    running = [one.line for block in blocks for one in commands(block) if one.keeps_running]
    assert [one for one in running if not re.search(r"serve|worker|--live|--follow|^while ", one)] == []
