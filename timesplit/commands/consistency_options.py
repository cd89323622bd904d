"""The consistency options of query commands, and warnings about results that may be incomplete."""

from collections.abc import Callable
from typing import Any, TypeVar

import click

F = TypeVar("F", bound=Callable[..., Any])  # the same bound as click's own decorators


def consistency_options(command: F) -> F:
    """Add `--consistency` and `--as-of`, which are passed on as the HTTP parameters of the same names."""
    command = click.option(
        "--as-of",
        help="With --consistency session: as-of tokens of earlier queries or writes whose data the result must"
        " include.",
    )(command)
    return click.option(
        "--consistency",
        help="Consistency level: linearizable (default), session, bounded:5s, snapshot:TOKEN or eventual.",
    )(command)


def warn_if_stale(header: str) -> None:
    """Print a warning to standard error if the `X-Consistency` header shows that a result may be incomplete."""
    level, *details = header.split("; ")
    if level == "sealed" or any(one.startswith("lacks=") for one in details):
        click.secho(
            f"The result may be incomplete, because one node computed it without the others: {header}",
            err=True,
            dim=True,
        )
    for numbers in [one.partition("=")[2] for one in details if one.startswith("missing_partitions=")]:
        warning = f"All events of these partitions are left out, because none of their replicas responded: {numbers}"
        click.secho(warning, err=True, dim=True)
    for ids in [one.partition("=")[2] for one in details if one.startswith("missing_schemas=")]:
        warning = f"Attributes may be null because the schema registry has not delivered these schema ids: {ids}"
        click.secho(warning, err=True, dim=True)
