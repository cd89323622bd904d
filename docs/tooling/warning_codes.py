"""The tables of `docs/reference/warning-codes.md`."""

from collections.abc import Iterator

from store.inspection.warning_codes import Area, WarningCode

from .markdown import format_table


def render_codes() -> Iterator[str]:
    for area in Area:
        codes = [code for code in WarningCode if code.value.area is area]
        rows = [[f"`{code.text}`", f"`{code.problem}`", code.value.cause, code.value.remedy] for code in codes]
        yield f"## {area.value}"
        yield format_table(["`code`", "`problem`", "Cause", "Remedy"], rows)
