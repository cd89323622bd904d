"""`timesplit standby`: keep a copy of a whole cluster at another site, and take over there."""

import signal
import sys
from dataclasses import replace
from pathlib import Path

import click
import msgspec

from sharding.api.standbys import FollowMode, PromotionMode

from ..clients.failover import FailoverClient
from ..clients.node_address import NodeTarget
from ..clients.node_client import ClientError
from ..errors import TimesplitError
from ..mirrors.patterns import Patterns
from ..standbys.following import Follower
from ..standbys.rounds import Choices
from ..standbys.sites import Advice, DistantClient, Site, connect_site
from ..standbys.switching import Switch
from .aliases import AliasedGroup
from .connection_options import node_options, options
from .pattern_options import compile_patterns
from .standby_report import StandbyReport, describe_promotion, describe_status, has_problems, is_unattended
from .tables import show_json


@click.group(name="standby", cls=AliasedGroup)
def command() -> None:
    """Keep a copy of a cluster at another site, and take over there."""


_primary_options = options(
    click.argument("primary"),
    click.option(
        "--primary-command-config",
        type=click.Path(path_type=Path, dir_okay=False),
        help="Kafka client properties file with the login and TLS settings for PRIMARY. Default: those of --http.",
    ),
)


def _connect(primary: str, primary_config: Path | None, standby: NodeTarget) -> tuple[Site, Site]:
    """Connect to both clusters, with the same login unless the primary has its own file."""
    if primary_config is None:
        source = replace(standby, url=primary)
        login = "If the primary needs another login than the standby, give it in --primary-command-config."
    else:
        source = NodeTarget(primary, command_config=primary_config)
        login = "Check the primary's login in the file of --primary-command-config."
    outage = (
        f"Check the address. If the primary is lost, take over with `timesplit standby promote --http {standby.url}`."
    )
    standby_login = "Check the standby's login. If the primary needs another, give that in --primary-command-config."
    return connect_site(source, Advice(login, outage), DistantClient), connect_site(standby, Advice(standby_login))


@command.command()
@_primary_options
@click.option("--once", is_flag=True, help="Catch up, then exit. The code is 1 unless the standby has everything.")
@click.option("--rejoin", is_flag=True, help="Make a former primary the standby of the cluster that has replaced it.")
@click.option(
    "--discard",
    metavar="REGEX",
    multiple=True,
    callback=compile_patterns,
    help="Delete those of these topics that have a problem now, and copy them again.",
)
@click.option(
    "--accept-loss-of",
    metavar="REGEX",
    multiple=True,
    callback=compile_patterns,
    help="Continue these compacted topics although the primary may have removed tombstones before their copy.",
)
@node_options
def run(  # noqa: PLR0913 - one parameter per option
    primary: str,
    *,
    primary_command_config: Path | None,
    once: bool,
    rejoin: bool,
    discard: Patterns,
    accept_loss_of: Patterns,
    address: NodeTarget,
    is_json: bool,
) -> int:
    """Make the cluster at --http a standby of the cluster at PRIMARY, and keep it current."""
    if not once:
        signal.signal(signal.SIGTERM, lambda _, __: sys.exit(0))
    report = StandbyReport(is_json=is_json)
    follower = Follower(*_connect(primary, primary_command_config, address), Choices(discard, accept_loss_of), report)
    mode = FollowMode.REJOIN if rejoin else FollowMode.RUN
    if once:
        return report.show_result(follower.catch_up(follower.start(mode)))
    follower.run(mode)
    return 0


@command.command()
@node_options
def status(*, address: NodeTarget, is_json: bool) -> int:
    """Show up to when a standby is complete and exact. Exit with 1 unless all topics are being copied."""
    found = Site(FailoverClient(address), address.url).describe()
    if is_json:
        show_json(msgspec.to_builtins(found))
    else:
        click.echo(describe_status(found))
    return int(has_problems(found) or found.is_switching or is_unattended(found))


@command.command()
@_primary_options
@click.option("--cancel", is_flag=True, help="Reopen PRIMARY after a switch that has not finished.")
@node_options
def switch(
    primary: str, *, primary_command_config: Path | None, cancel: bool, address: NodeTarget, is_json: bool
) -> int:
    """Make the standby at --http the primary, and the cluster at PRIMARY its standby, without losing a record."""
    report = StandbyReport(is_json=is_json)
    old, new = _connect(primary, primary_command_config, address)
    if cancel:
        Switch(old, new, report).cancel()
        report.show_roles(old.url, new.url, has_moved=False)
        return 0
    first_round = Switch(old, new, report).run()
    try:
        report.show_next_steps(old.describe())
    except ClientError as error:
        report.warn(f"Check whether edges or synced topics must be moved, which could not be listed: {error}")
    report.show_roles(new.url, old.url, has_moved=True)
    return int(bool(first_round.problems))


@command.command()
@click.option("--force", is_flag=True, help="Promote the standby. Without it, show the losses and exit with 1.")
@node_options
def promote(*, force: bool, address: NodeTarget, is_json: bool) -> int:
    """Make the standby at --http a primary, after the loss of its primary."""
    site = Site(FailoverClient(address), address.url)
    if force and site.describe_role().role.promotion is not None:
        click.echo("This cluster has been promoted already. The following is the report of that promotion.", err=True)
    found = site.promote(PromotionMode.FORCE) if force else site.describe()
    if not found.standby_of:
        raise TimesplitError(f"Cluster {found.cluster_id} is a primary already.")
    if is_json:
        show_json({**msgspec.to_builtins(found), "is_promoted": force})
    else:
        click.echo(describe_promotion(found, is_promoted=force))
    return int(not force)
