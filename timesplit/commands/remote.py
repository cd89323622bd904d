"""`timesplit remote`: show the state of the object store, test access to it, and end a conflict over it."""

import sys

import click
import msgspec

from sharding.api.iceberg import TableStatus
from sharding.api.remote import AdoptionPreview, RemoteCheck, RemoteNodeStatus, RemoteStatus, RemoteTopicStatus
from sharding.maintenance.disk_messages import format_size, format_span

from ..clients.node_address import NodeTarget
from ..clients.node_client import ClientError, NodeClient
from .aliases import DefaultListGroup
from .connection_options import node_options
from .splits import describe_missing_ids
from .tables import show_json, show_table

PATH = "/cluster/remote"


class RemoteGroup(DefaultListGroup):
    aliases = {"ls": "list", "status": "list"}  # noqa: RUF012 - the base class declares it as a class variable


@click.group(name="remote", cls=RemoteGroup)
def command() -> None:
    """Show the state of the object store, test access to it, or end a conflict with a copy of the cluster."""


@command.command(name="list")
@node_options
def show_status(address: NodeTarget, *, is_json: bool) -> None:
    """Show each topic's stored bytes and upload lag, the pending deletions, and each node's cache and problems."""
    found = NodeClient(address).request_object("GET", PATH)
    if is_json:
        show_json(found)
        return
    status = msgspec.convert(found, RemoteStatus)
    if status.url is not None:
        deletions = status.deletions
        click.echo(f"{status.url}: {_count_objects(status.object_count)}, {format_size(status.stored_bytes)}")
        click.echo(
            f"To delete (obsolete objects and failed uploads): {_count_objects(deletions.object_count)},"
            f" {format_size(deletions.size_bytes)} ({deletions.due_count:,} due)"
        )
    elif status.topics:
        click.echo("Nothing has been uploaded yet.")
    elif any(one.url for one in status.nodes):
        click.echo("No topic uses the object store yet. Set remote.storage.enable=true on a topic.")
    else:
        click.echo("No node reports an object store. Start the nodes with the setting remote_url.")
    if status.topics:
        click.echo()
        show_table([_make_topic_row(one) for one in status.topics])
        if any(one.local_only_bytes for one in status.topics):
            click.echo(
                "`only_on_nodes` has the records that are not uploaded. `to_upload` has only the files that are due."
            )
    if status.tables:
        click.echo()
        show_table([_make_table_row(one) for one in status.tables], times={"updated": 1})
        for table in (one for one in status.tables if one.splits_without_ids):
            click.echo(describe_missing_ids(table.topic, table.splits_without_ids))
    if any(one.url or one.problems for one in status.nodes):
        click.echo()
        show_table([_make_node_row(one) for one in status.nodes])
    errors = [f"Topic {one.topic}: {error}" for one in status.topics for error in one.errors]
    errors += [f"Iceberg table {one.topic}: {one.error}" for one in status.tables if one.error is not None]
    _show_problems(status.conflict, status.nodes, errors)


@command.command()
@node_options
def check(address: NodeTarget, *, is_json: bool) -> None:
    """Have every node write, read, list and delete a test object. Exit with 1 and the cause if there is a problem."""
    found = NodeClient(address).request_object("POST", f"{PATH}/check")
    result = msgspec.convert(found, RemoteCheck)
    if is_json:
        show_json(found)
    else:
        show_table([{"node": one.node_id, "state": _describe_state(one), "url": one.url} for one in result.nodes])
        _show_problems(result.conflict, result.nodes, [f"Warning: {one}" for one in result.warnings])
    if not result.is_ok:
        click.get_current_context().exit(1)


@command.command()
@click.option(
    "--accept-data-loss",
    is_flag=True,
    help="Do not prompt for confirmation.",
)
@click.option(
    "--delete-unknown",
    is_flag=True,
    help="Delete the objects that this cluster does not know, which cannot be undone. This also works later.",
)
@node_options
def adopt(address: NodeTarget, *, accept_data_loss: bool, delete_unknown: bool, is_json: bool) -> None:
    """Resume uploads and deletions after a recovery, a rollback or a copy of the cluster. Unknown objects are kept."""
    client = NodeClient(address)
    status = msgspec.convert(client.request_object("GET", PATH), RemoteStatus)
    if not delete_unknown and not status.conflict:
        raise ClientError("The cluster has no conflict over its object store, so there is nothing to adopt.")
    found = client.request_object("GET", f"{PATH}/adoption")
    preview = AdoptionPreview(*msgspec.convert([found[name] for name in AdoptionPreview._fields], list[int]))
    click.echo(_describe_adoption(status, preview, deletes_unknown=delete_unknown), err=is_json)
    if not accept_data_loss:
        _confirm_adoption(status, has_losses=delete_unknown or preview.missing_count > 0)
    client.request("POST", f"{PATH}/adoption", query={"unknown": "delete"} if delete_unknown else None)
    if is_json:
        show_json(found)
    else:
        click.echo("This cluster now owns the objects. Uploads, evictions and deletions continue.")


def _describe_adoption(status: RemoteStatus, preview: AdoptionPreview, *, deletes_unknown: bool) -> str:
    text = f"Missing from the bucket: {_count_objects(preview.missing_count)}."
    if preview.missing_count:
        text += " Records that no node has are lost."
    text += f"\nUnknown to this cluster: {_count_objects(preview.unknown_count)}, {format_size(preview.unknown_bytes)}."
    if preview.unknown_count and deletes_unknown:
        text += " These will be deleted, even if they have the only copy of some records."
    elif preview.unknown_count:
        text += " These are kept, and erasures do not reach them, until you repeat this with --delete-unknown."
    if status.conflict and not status.is_recovered:
        text += "\nUnless `timesplit recover` has read the bucket, repeat the erasures that only the other copy knew."
    return text


def _confirm_adoption(status: RemoteStatus, *, has_losses: bool) -> None:
    """After a recovery, whose losses were accepted already, a script needs the flag only for further ones."""
    question, first_step = "Delete the unknown objects?", "To continue,"
    if status.is_recovered:
        question = "Are the old nodes down for good, and should this cluster take over?"
    elif status.conflict:
        question = "Is the other copy stopped for good, and should this cluster take over?"
        first_step = "Make sure that no other copy of the cluster runs, and"
    if _is_interactive():
        click.confirm(question, abort=True, err=True)
    elif has_losses or not status.is_recovered:
        raise ClientError(f"Nothing was changed. {first_step} repeat this with --accept-data-loss.")


def _is_interactive() -> bool:
    return sys.stdin.isatty() and sys.stderr.isatty()


def _show_problems(conflict: str | None, nodes: list[RemoteNodeStatus], errors: list[str]) -> None:
    """Print each problem once, with the nodes that have it."""
    node_ids: dict[str, list[str]] = {}
    for node in nodes:
        for problem in node.problems:
            node_ids.setdefault(problem, []).append(str(node.node_id))
    lines = [f"Node{'s' if len(ids) > 1 else ''} {', '.join(ids)}: {problem}" for problem, ids in node_ids.items()]
    if lines := [*filter(None, [conflict]), *lines, *errors]:
        click.echo("\n" + "\n".join(lines))


def _make_topic_row(topic: RemoteTopicStatus) -> dict[str, object]:
    return {
        "topic": topic.topic,
        "objects": topic.object_count,
        "stored": format_size(topic.stored_bytes),
        "only_on_nodes": "unknown" if topic.local_only_bytes is None else format_size(topic.local_only_bytes),
        "to_upload": format_size(topic.lag_bytes),
        "upload_lag": format_span(topic.lag_ms) if topic.lag_bytes else None,
    }


def _make_table_row(table: TableStatus) -> dict[str, object]:
    return {
        "iceberg_table": table.topic,
        "files": table.files,
        "rows": table.rows,
        "pending_splits": table.pending_splits,
        "updated": table.updated_ms,
        "outdated_splits": table.outdated_splits,
    }


def _make_node_row(node: RemoteNodeStatus) -> dict[str, object]:
    row: dict[str, object] = {"node": node.node_id, "state": _describe_state(node), "url": node.url}
    if (cache := node.cache) is not None and node.url is not None:
        size = f"{format_size(cache.size_bytes)} of {format_size(cache.limit_bytes)}"
        row |= {"cache": size, "hits": cache.hit_count, "misses": cache.miss_count}
    return row


def _describe_state(node: RemoteNodeStatus) -> str:
    return "unknown" if node.cache is None else "problem" if node.problems else "ok"


def _count_objects(count: int) -> str:
    return "1 object" if count == 1 else f"{count:,} objects"
