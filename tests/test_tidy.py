"""Style rules that the linters do not check, such as those for module names, TODOs, imports and exception names."""

import builtins
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

ROOT = Path(__file__).parent.parent
LAYERS = ("timesplit", "gateway", "query", "cep", "sharding", "raft", "store", "oscompat")
GENERIC_NAMES = {"utils", "util", "common", "helper", "helpers", "manager", "misc", "info"}
FORBIDDEN = {
    r"timesplit\[": "Timesplit is not on PyPI; use `describe_extra` for installation advice",
    r"\b(TODO|FIXME|XXX)\b(?!\(#\d+\))": "a note about open work needs an issue number",
    r"pyright: ignore(?!\[\w+(, ?\w+)*\] ?-? ?\S)": "an ignored type error needs a rule and a reason",
    r"\n *(from|import) (pickle|marshal|shelve)\b": "these modules can execute code from data",
    r"(?<![\w.])(eval|exec)\(": "these functions execute code from data",
}


def sources() -> Iterator[Path]:
    for layer in LAYERS:
        yield from sorted(path for path in (ROOT / layer).rglob("*.py") if "messages" not in path.parts)


def iter_violations(path: Path) -> Iterator[str]:
    """Match lines instead of parsing, which is much slower. The formatter guarantees their form."""
    text, (layer, *inside) = path.read_text(), path.relative_to(ROOT).parts
    if path.stem in GENERIC_NAMES:
        yield "the module name is too generic"
    yield from (advice for pattern, advice in FORBIDDEN.items() if re.search(pattern, text))
    if layer != "oscompat" and re.search(r"os\.(fsync|fdatasync|posix_fallocate)\b", text):
        yield "use oscompat.files, for macOS"
    if layer != "oscompat" and "create_default_context" in text:
        yield "use oscompat.tls, which trusts the same certificates on every Python"
    if layer in {"query", "sharding"} and re.search(r"getLogger\(|\.getChild\(", text):
        yield "use get_logger of oscompat.pinned_paths, so that the log shows real paths"
    if layer != "timesplit" and re.search(rf"\n *from {layer}[. ][\w. ]*import ", text):
        yield "use a relative import within a layer"
    if any(len(dots) > len(inside) for dots in re.findall(r"\n *from (\.+)", text)):
        yield "a relative import leaves its layer"


def test_every_module_follows_the_style_rules() -> None:
    assert [f"{path}: {advice}" for path in sources() for advice in iter_violations(path)] == []


def find_unknown_errors(texts: Iterable[str]) -> set[str]:
    """Return the exceptions that docstrings or comments name, but that are neither built in nor named by any code."""
    in_prose, in_code = set(), set(dir(builtins))
    for text in texts:
        for index, part in enumerate(re.split(r'("""(?s:.*?)"""|#.*)', text)):
            if "Error" in part:
                is_prose = index % 2 == 1
                (in_prose if is_prose else in_code).update(re.findall(r"\b[A-Z]\w*Error\b", part))
    return in_prose - in_code


def test_docstrings_and_comments_name_only_exceptions_that_exist() -> None:
    prose = '"""Raises OwnError, OSError,\nForeignError or GoneError."""\nwork()  # May raise LostError.'
    code = "from library import ForeignError\nclass OwnError(Exception): ..."
    assert find_unknown_errors([prose, code]) == {"GoneError", "LostError"}
    assert find_unknown_errors(path.read_text() for path in sources()) == set()
