"""`timesplit cep`: run an event processing app, show its plan, or recompute its results."""

import sys

import click

from ..errors import TimesplitError
from .aliases import AliasedGroup
from .app_loader import load_app
from .cep_backfill import backfill, verify
from .cep_plan import plan


@click.group(name="cep", cls=AliasedGroup)
def command() -> None:
    """Run, plan, backfill and verify event processing apps built with timesplit.cep."""


@command.command(context_settings={"ignore_unknown_options": True})
@click.argument("app", metavar="APP")
@click.argument("options", nargs=-1, type=click.UNPROCESSED, metavar="[WORKER OPTIONS]")
@click.option("--check", is_flag=True, help="Print the app's plan and exit, without connecting to a broker.")
def run(app: str, options: tuple[str, ...], *, check: bool) -> None:
    """Run a worker. APP is a file or module, such as candles.py. Append :NAME if it defines several apps."""
    if app.startswith("-"):
        raise click.UsageError(f"{app} is not an option of this command. Put worker options after APP.")
    found = load_app(app)
    from cep.dsl.explain import explain_app
    from cep.errors import PlanError
    from cep.runtime.agent_streams import check_agents
    from cep.runtime.runner import get_merge_outputs

    try:
        check_agents(found)
    except PlanError as error:
        raise TimesplitError(str(error)) from error
    if check:
        click.echo(explain_app(get_merge_outputs(found)))
        return
    # Accept a leading `worker`, which users know from `python candles.py worker`.
    sys.argv = [app, "worker", *(options[1:] if options[:1] == ("worker",) else options)]
    found.main()


command.add_command(plan)
command.add_command(backfill)
command.add_command(verify)
