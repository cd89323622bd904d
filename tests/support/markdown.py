"""Locations of the manual's pages, and parsers for their tables and code blocks."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
DESIGN_PAGES = [ROOT / "cep" / "README.md", ROOT / "gateway" / "http" / "static" / "README.md"]


def parse_table(text: str, head: str) -> list[dict[str, str]]:
    """Return the rows of the only Markdown table with this header line, such as `| key | API |`."""
    (body,) = re.findall(rf"^{re.escape(head)}\n(?:\|.*\n)+", text, re.MULTILINE)
    columns, _, *rows = [[cell.strip().strip("`") for cell in line.split("|")[1:-1]] for line in body.splitlines()]
    return [dict(zip(columns, row, strict=True)) for row in rows]


def find_code_blocks(text: str, language: str = "") -> list[str]:
    """Return a page's fenced code blocks in the given language. Blocks without a language are shell commands."""
    return re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
