"""The tables of `docs/reference/postgres-expressions.md`, from the grid that the tests compare with PostgreSQL."""

from collections.abc import Iterable, Iterator

from tests.gateway.postgres.reference.generator import split_choices
from tests.gateway.postgres.reference.grid import CONSTANT, SECTIONS, Entry, list_constants
from tests.gateway.postgres.reference.operands import FAMILIES, TYPES

from .markdown import format_table, join_alternatives


def render_expressions() -> Iterator[str]:
    for section in SECTIONS:
        yield f"## {section.title}"
        yield format_table(["Expression", "Operand types", "Difference"], map(_format_entry, section.entries))

    yield "## Operand types"
    yield format_table(["Family", "Types"], [[name, ", ".join(kinds.split())] for name, kinds in FAMILIES.items()])
    rows = [[name, f"`{kind.sql}`", _format_code(map(_quote, kind.texts))] for name, kind in TYPES.items()]
    yield format_table(["Type", "In SQL", "Tested values, besides null"], rows)

    yield "## Constants"
    expressions = [entry.expressions for section in SECTIONS for entry in section.entries]
    names = sorted(set(CONSTANT.findall(" ".join(expressions))))
    yield format_table(["Name", "Constants"], [[f"`<{name}>`", _format_code(list_constants(name))] for name in names])


def _format_entry(entry: Entry) -> list[str]:
    signatures = [_format_signature(signature) for signature in split_choices(entry.signatures)]
    difference = "" if entry.difference is None else entry.difference.text
    return [_format_code(split_choices(entry.expressions)), "; ".join(signatures), difference]


def _format_signature(signature: str) -> str:
    operands = [join_alternatives(operand.split("|")) for operand in signature.split()]
    if len(operands) == 1:
        return operands[0]
    return " \N{MULTIPLICATION SIGN} ".join(f"({operand})" if " " in operand else operand for operand in operands)


def _format_code(texts: Iterable[str]) -> str:
    return ", ".join(f"`{text}`" for text in texts)


def _quote(text: str) -> str:
    return "'" + text.replace("'", "''").replace("\n", "\\n") + "'"
