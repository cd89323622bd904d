"""Holds back DeleteRecords and compaction in the topics that a backup has yet to save (`sharding.backups.holds`)."""

import secrets
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from ..clients.errors import RetriesExhaustedError
from ..clients.node_client import ClientError, NodeClient
from ..clients.retry import limit_retries

RENEWAL_S: Final = 10.0
RELEASE_S: Final = 1.0


class TopicHold:
    """Only progress renews the hold, so it also ends if the backup hangs.

    A request may fail, as it does at a node of data format 11. The backup then merely has a higher risk of a retry.
    """

    def __init__(self, client: NodeClient) -> None:
        self._client = client
        self._hold_id = secrets.token_hex(16)
        self._topic_ids: set[str] = set()
        self._is_shrunk = False
        self._sent_s = 0.0

    def replace(self, topic_ids: Iterable[str]) -> None:
        self._topic_ids = {*topic_ids}
        self._send()

    def release(self, topic_id: str) -> None:
        self._topic_ids.discard(topic_id)
        self._is_shrunk = True
        self.note_progress()

    def note_progress(self) -> None:
        if time.monotonic() - self._sent_s >= (RELEASE_S if self._is_shrunk else RENEWAL_S):
            self._send()

    def _send(self) -> None:
        body = {"hold_id": self._hold_id, "topic_ids": sorted(self._topic_ids)}
        with suppress(ClientError, RetriesExhaustedError), limit_retries(lambda _error, _waited_s: True):
            self._client.request("POST", "/backup/holds", body=body)
        self._is_shrunk, self._sent_s = False, time.monotonic()
