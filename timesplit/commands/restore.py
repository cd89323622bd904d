"""`timesplit restore`: recreate topics from a backup in a running node or cluster."""

import click

from ..backups.restore import RestoredTopic, restore
from ..backups.storage import BackupStorage
from ..clients.node_address import NodeTarget
from ..clients.node_client import RetryingClient
from .backup_options import location_options
from .connection_options import node_options
from .tables import show_json


@click.command(name="restore")
@location_options(must_exist=True)
@click.argument("topics", nargs=-1)
@click.option("--as", "new_name", help="Restore the topic under this name. Requires exactly one topic.")
@node_options
def command(
    storage: BackupStorage, topics: tuple[str, ...], *, new_name: str | None, address: NodeTarget, is_json: bool
) -> None:
    """Restore the named topics, or all topics, from a folder or s3://BUCKET/PREFIX. No existing topic is changed."""
    if new_name is not None and len(topics) != 1:
        raise click.UsageError("--as requires exactly one topic.")
    done: list[RestoredTopic] = []

    def on_topic(restored: RestoredTopic) -> None:
        done.append(restored)
        if not is_json:
            groups = f", offsets of {_format_count(restored.group_count, 'group')}" if restored.group_count else ""
            click.echo(f"{restored.name}: {_format_count(restored.record_count, 'record')}{groups}")
            for note in restored.notes:
                click.echo(f"  {note}")

    restore(RetryingClient(address), storage, topics, new_name, on_topic)
    if is_json:
        show_json(
            {
                "topics": [
                    {"topic": one.name, "records": one.record_count, "groups": one.group_count, "notes": one.notes}
                    for one in done
                ]
            }
        )


def _format_count(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
