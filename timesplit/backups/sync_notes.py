"""Explains what a restore means for edge sync. Pure."""

from .layout import SavedTopic


def list_sync_notes(topic: SavedTopic, name: str) -> list[str]:
    """Return the notes for a topic that was restored as `name`."""
    notes: list[str] = []
    if topic.has_destination:
        notes.append(
            "the topic was synced, but a backup has no destination: to deliver it again, run"
            f" `timesplit sync add {name} URL --source NAME`"
        )
    count = sum(not source.is_retired for one in topic.partitions for source in one.sources)
    if count and name == topic.name:
        notes.append(
            f"active sources restored: {count}; their edges send again what came after the backup, if they still have"
            f" it, and `timesplit sources {name}` shows any gaps"
        )
    elif count:
        notes.append(
            f"active sources restored: {count}; their edges still deliver to {topic.name}, and the sources hold this"
            f" topic's watermark for sync.hold.ms unless you run `timesplit sources {name} --retire NAME`"
        )
    return notes
