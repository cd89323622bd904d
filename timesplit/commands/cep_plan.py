"""`timesplit cep plan`: show what the next start of an app would do."""

import asyncio

import click

from ..errors import EXIT_DATA
from .app_loader import load_app
from .cep_backfill import get_merges, translate_errors


@click.command()
@click.argument("app", metavar="APP")
def plan(app: str) -> int:
    """Show which outputs would continue, be recomputed or conflict. Change nothing, and exit with 3 on a conflict."""
    found = load_app(app)
    from cep.runtime.preview import preview_app

    with translate_errors(found):
        previews = asyncio.run(preview_app(found, get_merges(found)))
    for one in previews:
        click.echo("\n  ".join([f"group {one.group}", *one.lines]))
    return EXIT_DATA if any(one.has_conflicts for one in previews) else 0
