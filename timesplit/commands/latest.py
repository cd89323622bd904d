"""`timesplit latest`: show the newest event for each key, or for each combination of attribute values."""

import click

from ..clients.node_address import NodeTarget
from ..clients.node_client import NodeClient, make_path
from .connection_options import node_options, topic_argument
from .consistency_options import consistency_options
from .data_warnings import strict_option
from .events import localize_where, show_events
from .time_options import parse_time_options


@click.command(name="latest")
@topic_argument
@click.option("--by", required=True, help="Attributes to group by, comma-separated, or _key.")
@click.option(
    "--at",
    help="Show the state as of this time: RFC 3339, epoch milliseconds, or a relative time such as now-15m."
    " Default: now.",
)
@click.option("--from", "first", help="Ignore events before this time. Default: no limit.")
@click.option("--where", help="Filter, such as \"origin in ('JFK','LGA') and (dep_delay>=60 or dep_delay=null)\".")
@click.option("--find", help="Include only records that contain this text (case-insensitive).")
@click.option("--key", help="Include only records with this key.")
@click.option("--columns", help="Columns to show, comma-separated. Default: all.")
@click.option(
    "--limit", type=int, help="Maximum number of rows, newest first. Default: 100 in a table, otherwise unlimited."
)
@click.option(
    "--complete",
    type=click.Choice(["now", "watermark"]),
    default="now",
    show_default=True,
    help="Include all acknowledged events (now), or only final ones (watermark).",
)
@consistency_options
@strict_option
@node_options
def command(
    topic: str,
    *,
    at: str | None,
    first: str | None,
    address: NodeTarget,
    is_json: bool,
    **query_options: str | int | None,
) -> None:
    """Show the newest event for each key, or for each combination of attribute values."""
    query = {name: str(value) for name, value in query_options.items() if value is not None}
    query |= parse_time_options(**{"from": first, "at": at})
    client = NodeClient(address)
    query |= localize_where(client, topic, query)
    show_events(client, topic, make_path("topics", topic, "latest"), query, is_json=is_json)
