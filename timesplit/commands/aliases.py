"""Click command groups with aliases, a default subcommand, and suggestions for misspelled commands."""

from collections.abc import Mapping
from typing import ClassVar

import click

from store.model.name_suggestions import find_closest_name

from .help_sections import SectionedGroup


class AliasedGroup(SectionedGroup):
    """A command group that accepts the names in `aliases` without listing them in the help."""

    aliases: ClassVar[Mapping[str, str]] = {}

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        given = args[0]
        name = self.aliases.get(given, given)
        if not given.startswith("-") and not ctx.resilient_parsing and self.get_command(ctx, name) is None:
            similar = find_closest_name(given, self.list_commands(ctx))
            ctx.fail(f"No such command {given!r}." + ("" if similar is None else f" Did you mean {similar!r}?"))
        return super().resolve_command(ctx, [name, *args[1:]])


class DefaultListGroup(AliasedGroup):
    """A command group that runs its `list` subcommand if none is given."""

    aliases: ClassVar[Mapping[str, str]] = {"ls": "list", "show": "describe", "rm": "delete"}

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not args or (args[0].startswith("-") and args[0] not in ctx.help_option_names):
            args = ["list", *args]
        return super().parse_args(ctx, args)


class EntryListGroup(DefaultListGroup):
    """A command group whose subcommands are `list` and `remove`, so that `rm` and `delete` mean `remove`."""

    aliases: ClassVar[Mapping[str, str]] = {"ls": "list", "rm": "remove", "delete": "remove"}
