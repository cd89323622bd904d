"""`timesplit backup`: back up topics of a running node or cluster to a folder or a bucket, or verify such a backup."""

import click

from ..backups.errors import DamagedBackupError
from ..backups.exactness import assess_exactness
from ..backups.forget import forget_topic
from ..backups.generations import list_generations, read_generation
from ..backups.layout import (
    Backup,
    SavedTopic,
    list_topic_files,
    locate_topic,
    read_backup,
    translate_disk_errors,
    verify_files,
)
from ..backups.locations import check_outside_remote_storage, find_data_directory
from ..backups.save import IncompleteBackupError, TopicBackupResult, save
from ..backups.storage import GENERATIONS, BackupStorage
from ..clients.errors import BackupError
from ..clients.node_address import NodeTarget
from ..clients.node_client import RetryingClient, Row
from ..errors import EXIT_DATA, EXIT_INEXACT
from .backup_options import location_options
from .connection_options import node_options
from .tables import show_json, show_table
from .time_options import format_timestamp, parse_duration_option_ms


@click.command(name="backup")
@location_options(must_exist=False)
@click.argument("topics", nargs=-1)
@click.option(
    "--verify",
    "is_check",
    is_flag=True,
    help="Read and verify the files of all generations and list the topics, without contacting a node.",
)
@click.option(
    "--list", "is_list", is_flag=True, help="List the generations and the deleted topics, without contacting a node."
)
@click.option(
    "--forget",
    "forgotten_id",
    metavar="TOPIC_ID",
    help="Remove this deleted topic from all generations for good, instead of making a backup.",
)
@click.option(
    "--keep",
    metavar="DURATION",
    help="Keep replaced generations for this long, and always the previous one. Default: as last given, or else 7d.",
)
@click.option(
    "--access",
    "has_access",
    is_flag=True,
    help="Also save users, ACLs and quotas. Keep such a backup as secret as the passwords.",
)
@node_options
def command(  # noqa: PLR0913 - one for each option
    storage: BackupStorage,
    topics: tuple[str, ...],
    *,
    is_check: bool,
    is_list: bool,
    forgotten_id: str | None,
    keep: str | None,
    has_access: bool,
    address: NodeTarget,
    is_json: bool,
) -> int:
    """Back up the named topics, or all topics, to a folder or s3://BUCKET/PREFIX. Later backups are incremental."""
    if forgotten_id is not None:
        if topics or is_check or is_list or keep is not None or has_access:
            raise click.UsageError("--forget cannot be combined with topics, --verify, --list, --keep or --access.")
        return _forget(storage, forgotten_id, address, is_json=is_json)
    if is_check + is_list + (keep is not None or has_access) > 1:
        raise click.UsageError("--verify and --list cannot be combined with each other, --keep or --access.")
    if is_check or is_list:
        with translate_disk_errors(storage.location):
            return (_verify if is_check else _list)(
                storage, _read_with_topics(storage, topics), topics, is_json=is_json
            )
    keep_ms = None if keep is None else parse_duration_option_ms(keep, "--keep")
    # A topic is saved again if the backup needs a later cut.
    done: dict[str, TopicBackupResult] = {}
    warnings: list[str] = []
    erased: dict[str, int] = {}

    def on_topic(progress: TopicBackupResult) -> None:
        done[progress.topic.topic_id] = progress
        if not is_json:
            new = f"{progress.new_records:,} new offsets, {progress.new_bytes:,} bytes"
            click.echo(f"{progress.topic.name}: {new}")

    def on_warning(warning: str) -> None:
        warnings.append(warning)
        click.echo(f"timesplit: {warning}", err=True)

    client, failure = RetryingClient(address), None
    check_outside_remote_storage(client, storage.location)
    if (data := find_data_directory(storage.location)) is not None:
        on_warning(
            f"{storage.location} is inside the data directory {data}, so it would be lost with that node. Back up to"
            " another disk or to a bucket."
        )
    try:
        backup = save(
            client,
            storage,
            topics,
            on_topic,
            on_warning,
            keep_ms=keep_ms,
            has_access=has_access,
            on_erased=erased.update,
        )
    except IncompleteBackupError as error:
        backup, failure = error.backup, error
        click.echo(f"timesplit: {error}", err=True)
    if is_json:
        show_json(
            {
                "folder": storage.location,
                "saved_ms": backup and backup.saved_ms,
                "generation": backup and backup.generation,
                "exact": backup and _is_exact(backup),
                "topics": [
                    {**_describe_topic(one.topic), "new_records": one.new_records, "new_bytes": one.new_bytes}
                    for one in done.values()
                ],
                "erasures": [{"topic": name, "rewritten_files": count} for name, count in erased.items()],
                "failed_topics": failure.failed_topics if failure else [],
                "failures": failure.failures if failure else [],
                "warnings": warnings,
            }
        )
    else:
        _show_summary(storage, backup, erased, is_complete=failure is None)
    if failure is not None:
        return failure.exit_code
    return 0 if backup is not None and _is_exact(backup) else EXIT_INEXACT


def _forget(storage: BackupStorage, topic_id: str, address: NodeTarget, *, is_json: bool) -> int:
    warnings: list[str] = []

    def on_warning(warning: str) -> None:
        warnings.append(warning)
        click.echo(f"timesplit: {warning}", err=True)

    forget_topic(RetryingClient(address), storage, topic_id, on_warning)
    if is_json:
        show_json({"folder": storage.location, "forgotten_topic_id": topic_id, "warnings": warnings})
    else:
        click.echo(f"Removed topic {topic_id} from all generations in {storage.location}.")
    return 0


def _is_exact(backup: Backup) -> bool:
    """Return whether the topics that the newest generation was asked to save are one exact cut."""
    saved = [topic for topic in backup.topics if topic.generation == backup.generation]
    return not backup.failed_topics and bool(assess_exactness(saved))


def _describe_exactness(backup: Backup) -> str:
    if not _is_exact(backup):
        return "It is not exact."
    if not assess_exactness(backup.topics):
        return "The topics that it has saved are exact, but its other topics are from earlier backups."
    return "It is exact."


def _show_summary(storage: BackupStorage, backup: Backup | None, erased: dict[str, int], *, is_complete: bool) -> None:
    for name, count in erased.items():
        click.echo(f"Applied the new erasures of {name} to all generations. Files rewritten: {count:,}.")
    if backup is not None:
        if backup.access is not None:
            click.echo(f"Users, ACLs and quotas are in {storage.locate(backup.access.name)}. Keep that file secret.")
        click.echo(f"This is generation {backup.generation}.")
        click.echo(_describe_exactness(backup))
        click.echo(f"Saved {'' if is_complete else 'the rest of '}the backup in {storage.location}.")


def _read_with_topics(storage: BackupStorage, names: tuple[str, ...]) -> Backup:
    """Read the newest generation, which has the topics of all others. Raises BackupError if it lacks a named one."""
    backup = read_backup(storage)
    if unknown := [name for name in names if not _select_topics(backup, (name,))]:
        raise BackupError(
            f"The backup has no topic {unknown[0]!r}. `timesplit backup {storage.location} --verify` lists its topics."
        )
    return backup


def _verify(storage: BackupStorage, backup: Backup, names: tuple[str, ...], *, is_json: bool) -> int:
    topics, files = _select_topics(backup, names), backup.list_all_files()
    if names:
        folders, own = (GENERATIONS, *(locate_topic(one.topic_id) for one in topics)), {*list_topic_files(topics)}
        files = [one for one in files if one in own or one.name.startswith(folders)]
    faults = list(verify_files(storage, files))
    if is_json:
        show_json({"folder": storage.location, "topics": [_describe_topic(one) for one in topics], "damaged": faults})
    else:
        _show_topics(topics)
        for fault in faults:
            click.echo(f"DAMAGED {fault}")
        click.echo(f"Damaged files: {len(faults)}." if faults else "No damage found.")
    return EXIT_DATA if faults else 0


def _list(storage: BackupStorage, backup: Backup, names: tuple[str, ...], *, is_json: bool) -> int:
    rows: list[Row] = []
    faults: list[str] = []
    for number in reversed(list_generations(backup)):
        try:
            found = read_generation(storage, backup, number)
        except DamagedBackupError as error:
            faults.append(str(error))
            continue
        topics, deleted = _separate_deleted(found, names)
        is_exact = assess_exactness(topics)
        row = {
            "generation": number,
            "saved_ms": found.saved_ms,
            "topics": [_describe_topic(one) for one in topics],
            "deleted_topics": [_describe_topic(one) for one in deleted],
            "offsets": sum(one.offset_count for one in topics),
            "exact": is_exact,
            "access": found.access is not None,
            "failed_topics": found.failed_topics,
        }
        shown = {
            "saved": format_timestamp(found.saved_ms),
            "topics": len(topics),
            "deleted": len(deleted),
            "exact": {True: "yes", False: "no", None: "unknown"}[is_exact],
            "access": "no" if found.access is None else "yes",
            "failed": ", ".join(found.failed_topics),
        }
        rows.append(row if is_json else {**row, **shown})
    if is_json:
        show_json({"folder": storage.location, "keep_ms": backup.keep_ms, "generations": rows, "damaged": faults})
    else:
        show_table(rows, GENERATION_COLUMNS)
        if deleted := _separate_deleted(backup, names)[1]:
            click.echo(f"\nDeleted topics, which `timesplit restore {storage.location} TOPIC_ID --as NAME` restores:")
            _show_topics(deleted)
        for fault in faults:
            click.echo(f"DAMAGED {fault}")
    return EXIT_DATA if faults else 0


def _show_topics(topics: list[SavedTopic]) -> None:
    show_table([{**_describe_topic(one), "saved": format_timestamp(one.saved_ms)} for one in topics], COLUMNS)


def _separate_deleted(backup: Backup, names: tuple[str, ...]) -> tuple[list[SavedTopic], list[SavedTopic]]:
    """Return the named topics that existed in a generation, and those that had been deleted."""
    topics, ids = _select_topics(backup, names), {one.topic_id for one in backup.list_deleted_topics()}
    return [one for one in topics if one.topic_id not in ids], [one for one in topics if one.topic_id in ids]


def _select_topics(backup: Backup, names: tuple[str, ...]) -> list[SavedTopic]:
    return [one for one in backup.topics if not names or one.name in names or one.topic_id in names]


COLUMNS = ("topic", "partitions", "offsets", "bytes", "saved", "topic_id")
GENERATION_COLUMNS = ("generation", "saved", "topics", "offsets", "deleted", "access", "exact", "failed")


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
