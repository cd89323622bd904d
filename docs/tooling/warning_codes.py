"""The tables of `docs/reference/warning-codes.md`."""

from collections.abc import Iterator

from store.inspection.warning_codes import Area, WarningCode

from .markdown import format_table


def render_codes() -> Iterator[str]:
    for area in Area:
        codes = [code for code in WarningCode if code.value.area is area]
        yield f"## {area.value}"
        yield format_table(["`code`", "`problem`", "By default", "Cause", "Remedy"], [*map(_make_row, codes)])


def _make_row(code: WarningCode) -> list[str]:
    explanation = code.value
    return [f"`{code.text}`", f"`{code.problem}`", explanation.verdict.value, explanation.cause, explanation.remedy]
