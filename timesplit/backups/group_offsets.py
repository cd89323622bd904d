"""The group offsets of a backup. Those in mirrors keep their origins, so that a restored mirror undoes no reset."""

from collections.abc import Iterable

from sharding.api.mirrored_offsets import (
    NO_OFFSET,
    UNKNOWN_ORIGIN,
    MirroredOffset,
    OffsetChange,
)

from ..clients.mirrored_offsets import change_mirrored_group, is_denied
from ..clients.node_client import ClientError, NodeClient
from .layout import SavedCommit, SavedOrigin, SavedTopic


class SavedGroups:
    """Collects the offsets and origins of groups for a backup, by topic name."""

    def __init__(self) -> None:
        self._commits: dict[str, dict[tuple[str, str, int], SavedCommit]] = {}
        self._origins: dict[str, list[SavedOrigin]] = {}

    def add_commit(self, topic: str, commit: SavedCommit) -> None:
        self._commits.setdefault(topic, {})[commit.group, commit.view, commit.partition] = commit

    def add_mirrored_offsets(self, group: str, rows: Iterable[MirroredOffset]) -> None:
        """Add origins, and replace their commits, so that each pair is from one instant."""
        for row in rows:
            if row.offset == NO_OFFSET:
                self._commits.get(row.topic, {}).pop((group, "", row.partition), None)
            else:
                self.add_commit(row.topic, SavedCommit(group, "", row.partition, row.offset, row.metadata))
            if row.origin != UNKNOWN_ORIGIN:
                self._origins.setdefault(row.topic, []).append(SavedOrigin(group, row.partition, row.origin))

    def list_commits(self, topic: str, old: SavedTopic | None, failed_groups: set[str]) -> list[SavedCommit]:
        """Return a topic's commits. Groups that could not be read keep those of the previous backup, `old`."""
        found = [commit for commit in self._commits.get(topic, {}).values() if commit.group not in failed_groups]
        return found + [commit for commit in (old.commits if old else ()) if commit.group in failed_groups]

    def list_origins(self, topic: str, old: SavedTopic | None, failed_groups: set[str]) -> list[SavedOrigin]:
        found = [origin for origin in self._origins.get(topic, ()) if origin.group not in failed_groups]
        return found + [origin for origin in (old.offset_origins if old else ()) if origin.group in failed_groups]


def restore_origins(client: NodeClient, topic: SavedTopic, accepted_groups: set[str]) -> list[str]:
    """Give the restored offsets their origins, and return notes about the groups whose origins stay unknown."""
    skipped_groups = {commit.group for commit in topic.commits} - accepted_groups
    changes: dict[str, list[OffsetChange]] = {}
    for saved in topic.offset_origins:
        if saved.group not in skipped_groups and saved.partition < len(topic.partitions):
            # If a client has committed since the restore began, its origin stays.
            expected = MirroredOffset(topic.name, saved.partition, origin=UNKNOWN_ORIGIN)
            changes.setdefault(saved.group, []).append(OffsetChange(expected, saved.origin))

    notes: list[str] = []
    for group, group_changes in changes.items():
        try:
            change_mirrored_group(client, group, group_changes)
        except ClientError as error:
            if not is_denied(error):
                raise
            notes.append(
                f"a mirror may undo an offset reset or the deletion of group {group}: the user needs Read on the group,"
                " and Read and Alter on the topic"
            )
    return notes
