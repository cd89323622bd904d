"""The manual describes today's product, and only a few pages mention earlier releases or data formats."""

import re
from pathlib import Path

import pytest

from raft.formats import CURRENT_RELEASE
from tests.support.markdown import DESIGN_PAGES, DOCS, ROOT, parse_table

CHANGELOG = ROOT / "CHANGELOG.md"
UPGRADE_GUIDE = DOCS / "operations" / "upgrading.md"
FILE_FORMAT_PAGES = (DOCS / "reference" / "backup-format.md",)
# The changelog has the newest release first.
NEWEST_RELEASE, *EARLIER_RELEASES = re.findall(r"^## (\d+\.\d+)\.\d+", CHANGELOG.read_text(), re.MULTILINE)

# Other programs have such numbers too, and so do measurements. A word before the number must show that it is ours.
RELEASE = re.compile(
    r"\b(?:releases?|Timesplit|upgrade from|nodes? of|version (?:before|after)) (\d+\.\d+)\b", re.IGNORECASE
)
FORMAT = re.compile(r"\b(before |until )?(?:data )?formats? (\d+)\b", re.IGNORECASE)
UNNAMED_RELEASE = re.compile(r"\b(?:earlier|older|previous|former) (?:release|data format)s?\b", re.IGNORECASE)


def find_mentions(text: str, *, includes_unnamed: bool = True) -> list[str]:
    text = " ".join(text.split())
    mentions = [match[0] for match in RELEASE.finditer(text) if match[1] in EARLIER_RELEASES]
    for match in FORMAT.finditer(text):
        refers_to_the_past = match[1] or int(match[2]) < CURRENT_RELEASE.highest
        if refers_to_the_past:
            mentions.append(match[0])
    if includes_unnamed:
        mentions += UNNAMED_RELEASE.findall(text)
    return mentions


def may_mention_earlier_releases(page: Path) -> bool:
    is_for_contributors = page.parent in {DOCS / "decisions", DOCS / "notes"}
    return is_for_contributors or page in {CHANGELOG, UPGRADE_GUIDE, *FILE_FORMAT_PAGES}


def test_no_other_page_mentions_an_earlier_release_or_data_format() -> None:
    faults: list[str] = []
    for page in [*sorted(ROOT.glob("*.md")), *DESIGN_PAGES, *sorted(DOCS.rglob("*.md"))]:
        if may_mention_earlier_releases(page):
            continue
        text = page.read_text()
        # The pages outside the manual may say how compatibility is kept and tested, without naming a release.
        mentions = find_mentions(text, includes_unnamed=DOCS in page.parents)
        faults.extend(f"{page.relative_to(ROOT)}: {mention}" for mention in mentions)
    assert not faults, "Move these remarks to docs/operations/upgrading.md, or delete them:\n" + "\n".join(faults)


@pytest.mark.parametrize(
    "text",
    [
        "A node of release\n0.4 cannot recognize a retry.",
        "### Offsets from Release 0.3.0",
        "These figures are from the version after 0.3.",
        "Both settings need [data format 10](upgrading.md).",
        f"Topics that were created before data format {CURRENT_RELEASE.highest} keep it.",
        "The view was created by an earlier release.",
    ],
)
def test_a_remark_on_the_past_is_found(text: str) -> None:
    assert find_mentions(text)


def test_other_numbers_and_the_present_release_are_accepted() -> None:
    assert not find_mentions("It fails over in 0.2 seconds, with kafka-go 0.4.51 and librdkafka's release 2.16.")
    assert not find_mentions(f"Release {NEWEST_RELEASE} has data format {CURRENT_RELEASE.highest}.")


def test_the_upgrade_guide_lists_the_data_format_of_every_release() -> None:
    rows = parse_table(UPGRADE_GUIDE.read_text(), "| Format | Release | Main features that need it |")
    listed = [number for row in rows for number in re.findall(r"(\d+\.\d+)\.\d+", row["Release"])]
    assert listed == [NEWEST_RELEASE, *EARLIER_RELEASES]
    assert int(rows[0]["Format"]) == CURRENT_RELEASE.highest
