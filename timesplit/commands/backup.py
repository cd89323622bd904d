"""`timesplit backup`: back up topics of a running node or cluster to a folder or a bucket, or verify such a backup."""

import click

from ..backups.layout import SavedTopic, read_backup, translate_disk_errors, verify_files
from ..backups.locations import check_outside_remote_storage
from ..backups.save import TopicBackupResult, save
from ..backups.storage import BackupStorage
from ..clients.node_address import NodeTarget
from ..clients.node_client import RetryingClient
from ..errors import EXIT_DATA
from .backup_options import location_options
from .connection_options import node_options
from .tables import show_json, show_table
from .time_options import format_timestamp


@click.command(name="backup")
@location_options(must_exist=False)
@click.argument("topics", nargs=-1)
@click.option(
    "--verify",
    "is_check",
    is_flag=True,
    help="Read and verify every file of the backup and list its topics, without contacting a node.",
)
@node_options
def command(
    storage: BackupStorage, topics: tuple[str, ...], *, is_check: bool, address: NodeTarget, is_json: bool
) -> int:
    """Back up the named topics, or all topics, to a folder or s3://BUCKET/PREFIX. Later backups are incremental."""
    if is_check:
        return _verify(storage, topics, is_json=is_json)
    done: list[TopicBackupResult] = []

    def on_topic(progress: TopicBackupResult) -> None:
        done.append(progress)
        if not is_json:
            new = f"{progress.new_records:,} new offsets, {progress.new_bytes:,} bytes"
            click.echo(f"{progress.topic.name}: {new}")

    def on_warning(warning: str) -> None:
        click.echo(f"timesplit: {warning}", err=True)

    client = RetryingClient(address)
    check_outside_remote_storage(client, storage.location)
    backup = save(client, storage, topics, on_topic, on_warning)
    if is_json:
        show_json(
            {
                "folder": storage.location,
                "saved_ms": backup.saved_ms,
                "topics": [
                    {**_describe_topic(one.topic), "new_records": one.new_records, "new_bytes": one.new_bytes}
                    for one in done
                ],
            }
        )
    else:
        click.echo(f"Saved the backup in {storage.location}.")
    return 0


def _verify(storage: BackupStorage, names: tuple[str, ...], *, is_json: bool) -> int:
    with translate_disk_errors(storage.location):
        backup = read_backup(storage)
    topics = [one for one in backup.topics if not names or one.name in names or one.topic_id in names]
    faults = list(verify_files(storage, topics))
    if is_json:
        show_json({"folder": storage.location, "topics": [_describe_topic(one) for one in topics], "damaged": faults})
    else:
        show_table([{**_describe_topic(one), "saved": format_timestamp(one.saved_ms)} for one in topics], COLUMNS)
        for fault in faults:
            click.echo(f"DAMAGED {fault}")
        click.echo(f"Damaged files: {len(faults)}." if faults else "No damage found.")
    return EXIT_DATA if faults else 0


COLUMNS = ("topic", "partitions", "offsets", "bytes", "saved", "topic_id")


def _describe_topic(topic: SavedTopic) -> dict[str, object]:
    return {
        "topic": topic.name,
        "topic_id": topic.topic_id,
        "saved_ms": topic.saved_ms,
        "partitions": len(topic.partitions),
        "offsets": topic.offset_count,
        # Scripts read the offset count under this name too.
        "records": topic.offset_count,
        "bytes": sum(one.bytes for one in topic.files),
        "tick": topic.tick,
        "watermark": topic.watermark_ms,
    }
