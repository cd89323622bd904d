"""Limits that let streams be sealed on a disk that is filling up.

Every stream's splits are small compared with the free space, because a seal writes its runs before anything is freed,
and retention deletes only whole splits.

An uploaded stream frees space only by evicting sealed records, so it must be cut and sealed even on a full disk. Its
splits are therefore small compared with the reserve, and a seal starts only while few runs wait for their eviction.
During an outage of the bucket, sealing stops before the reserve is used up.
"""

from typing import Final

from ...topics.configs import is_uploaded
from ..local_topics import LocalTopics, StreamTopic, TimeNode

SPLIT_SPARE_SHARE: Final = 0.125
SPLIT_RESERVE_SHARE: Final = 0.25
WAITING_RESERVE_SHARE: Final = 0.5
# On a short disk, a split of this size is cut as soon as its predecessors are sealed.
SHORT_DISK_SPLIT_BYTES: Final = 1 << 20


class TieredSpace:
    def __init__(self, node: TimeNode, topics: LocalTopics) -> None:
        self._node = node
        self._topics = topics

    def is_uploaded(self, topic: StreamTopic) -> bool:
        record = self._node.catalog.topics.get(topic.topic_id) if topic.is_tiered else None
        return record is not None and is_uploaded(record.configs)

    def is_cut_due(self, topic: StreamTopic, size_bytes: int, *, is_sealing: bool) -> bool:
        """Return whether the disk requires a cut of an open split of this size."""
        if size_bytes < SHORT_DISK_SPLIT_BYTES:
            return False
        if not self.is_uploaded(topic):
            disk = self._node.disk
            return not (disk.is_short or topic.is_restoring) and size_bytes >= SPLIT_SPARE_SHARE * disk.spare_bytes
        is_short = not self._node.may_merge(topic.topic_id, can_wait=True)
        return 0 < SPLIT_RESERVE_SHARE * self._node.disk.working_bytes <= size_bytes or (is_short and not is_sealing)

    def may_seal(self, topic: StreamTopic) -> bool:
        if self._node.may_merge(topic.topic_id):
            return True
        return (
            self.is_uploaded(topic) and self._measure_waiting() <= WAITING_RESERVE_SHARE * self._node.disk.working_bytes
        )

    def _measure_waiting(self) -> int:
        """Return the size of the runs that this node stores until they are evicted."""
        size_bytes = 0
        for topic in filter(self.is_uploaded, self._topics.all()):
            history = self._topics.get_history(topic)
            for manifest in (one.manifest for one in history.stored):
                # The newest split is evicted only after the next seal, so that must not wait for it.
                is_newest = history.last_published is not None and manifest.key == history.last_published.key
                if not is_newest or self._topics.find_uploaded(manifest) is None:
                    size_bytes += manifest.size_bytes
        return size_bytes
