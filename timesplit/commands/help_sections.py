"""Help pages that list commands or options under several headings."""

import sys
from collections.abc import Collection, Mapping, Sequence
from typing import ClassVar

import click


class SectionedGroup(click.Group):
    """A command group that lists its commands under the headings in `sections`, or else in the order of definition."""

    sections: ClassVar[Mapping[str, Collection[str]]] = {}

    def list_commands(self, ctx: click.Context) -> list[str]:
        del ctx
        return [name for names in self.sections.values() for name in names] or list(self.commands)

    def summarize_command(self, name: str) -> str:
        """Return the whole first sentence of a command's help, which Click would cut at the end of the line."""
        return self.commands[name].get_short_help_str(limit=sys.maxsize)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        sections = self.sections or {"Commands": self.list_commands(ctx)}
        rows = {title: [(name, self.summarize_command(name)) for name in names] for title, names in sections.items()}
        write_sections(formatter, rows)


def write_sections(formatter: click.HelpFormatter, sections: Mapping[str, Sequence[tuple[str, str]]]) -> None:
    """Write lists of terms and descriptions under their headings, with all descriptions in the same column."""
    width = max(len(term) for rows in sections.values() for term, _ in rows)
    for title, rows in sections.items():
        with formatter.section(title):
            formatter.write_dl([(term.ljust(width), text) for term, text in rows], col_max=width)
