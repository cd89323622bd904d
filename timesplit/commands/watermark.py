"""`timesplit watermark`: show a topic's watermark and what holds it back."""

from typing import cast

import click

from ..clients.node_address import NodeTarget
from ..clients.node_client import NodeClient, Row, make_path
from .connection_options import add_connection_options, node_options, topic_argument
from .tables import show_json, show_table


@click.command(name="watermark")
@topic_argument
@node_options
def command(topic: str, address: NodeTarget, *, is_json: bool) -> None:
    """Show a topic's watermark, what holds it back, and advice if events arrive late."""
    client = NodeClient(address)
    found = client.request_object("GET", make_path("topics", topic, "watermark"))
    if is_json:
        show_json(found)
        return
    ends = {what: cast("Row | None", found[what]) for what in ("ahead", "held_by")}
    rows = [
        {"what": "watermark", "last_ms": found["watermark"]},
        *({"what": what, **end} for what, end in ends.items() if end is not None),
    ]
    columns = ["what", "partition", "client_id", "last_ms"]
    blockers = [{"what": what, **cast("Row", found[what])} for what in ("transaction", "aborted") if found[what]]
    if blockers:
        rows += blockers
        columns.append("transactional_id")
    if (recovery := cast("Row | None", found["recovery"])) is not None:
        rows.append({"what": "recovery", **recovery})
        columns += ["cause", "remaining_ms"]
    if (source := found["source"]) is not None:
        rows.append({"what": "source", "source": source})
        columns.append("source")
    if found["is_leased"]:
        rows.append({"what": "load"})
    show_table(rows, columns)
    if found["watermark"] is None:
        click.echo(f"{topic} has no watermark yet.", err=True)
    # A node that gives no reason has no advice either.
    if reason := found["reason"]:
        click.echo(add_connection_options(str(reason)), err=True)
        if advice := client.request_object("GET", make_path("topics", topic, "lateness"))["advice"]:
            click.echo(add_connection_options(str(advice)), err=True)
