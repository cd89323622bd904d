"""Sphinx configuration for `make docs`.

The source folder is the root of the repository, so that relative links work as they do on GitHub: a link to a Markdown
file leads to its page, and any other linked file is copied into the site. The navigation is derived from the lists in
docs/index.md, so that no page needs Sphinx directives.
"""

import re
import runpy
from pathlib import Path

from pygments.lexers import TextLexer
from sphinx.application import Sphinx

project = "Timesplit"
release = runpy.run_path(str(Path(__file__).parents[2] / "timesplit" / "version.py"))["__version__"]

extensions = ["myst_parser"]
source_suffix = {".md": "markdown"}
root_doc = "docs/index"
include_patterns = ["*.md", "docs/**", "cep/README.md", "gateway/http/static/README.md"]
exclude_patterns = [".*", "build", "docs/notes", "docs/tooling"]

myst_heading_anchors = 6
myst_enable_extensions = ["html_image"]
smartquotes = False  # They would turn the two hyphens of a flag into a dash.
highlight_language = "text"
suppress_warnings = ["misc.highlighting_failure"]  # Examples abbreviate JSON and HTTP with an ellipsis.

html_theme = "furo"
html_title = f"Timesplit {release}"
html_static_path = ["static"]
html_css_files = ["manual.css"]
html_extra_path = ["index.html"]
html_search_scorer = str(Path(__file__).with_name("search_scorer.js"))
html_copy_source = False
html_show_copyright = False
html_use_index = False


def add_navigation(_app: Sphinx, name: str, source: list[str]) -> None:
    """Append the hidden tables of contents that form the sidebar to the landing page and the list of decisions."""
    if name == root_doc:
        for section in re.split(r"^## ", source[0], flags=re.MULTILINE)[1:]:
            links = re.findall(r"^- \[(.+?)\]\((\S+)\.md\)", section, re.MULTILINE)
            entries = [f"{title} <{page}>" for title, page in links]
            source[0] += format_toctree(f":caption: {section.splitlines()[0]}", *entries)
    elif name == "docs/decisions/README":
        source[0] += format_toctree(":glob:", "*")


def format_toctree(option: str, *entries: str) -> str:
    return "\n".join(["", "```{toctree}", ":hidden:", option, "", *entries, "```", ""])


def setup(app: Sphinx) -> None:
    app.connect("source-read", add_navigation)
    # Drawing a Mermaid diagram needs a script from the internet, so the site shows its source.
    app.add_lexer("mermaid", TextLexer)
