"""Decides how long a backup retries one topic before it continues with the others."""

import math
import time
from http import HTTPStatus
from typing import Final

import orjson

from sharding.errors import RemoteStorageError

from ..clients.errors import RetriesExhaustedError
from ..clients.http_api import ProblemError
from ..clients.node_client import ClientError, NodeClient, get_rows

# Enough for an election, and for a node that has just restarted to open its topics.
TOPIC_RETRY_S: Final = 20.0
REPEATED_RETRY_S: Final = 3.0


class TopicRetryLimit:
    """Allows the full retry timeout only while a node is down. Topics often share a fault, so only the first waits."""

    def __init__(self, client: NodeClient) -> None:
        self._client = client
        self._has_outage = False
        self._outage_s = -math.inf
        # The values of `_has_outage` with which a topic has failed.
        self._failed_states: set[bool] = set()

    def is_reached(self, error: Exception, waited_s: float) -> bool:
        cause = error.__cause__
        is_throttled = isinstance(cause, ProblemError) and cause.status == HTTPStatus.TOO_MANY_REQUESTS
        is_indexing = isinstance(cause, ProblemError) and cause.problem.get("is_indexing") is True
        # A RemoteStorageError comes from the backup's own bucket.
        gets_full_timeout = is_throttled or is_indexing or isinstance(error, RemoteStorageError)
        if waited_s < REPEATED_RETRY_S or gets_full_timeout:
            return False
        self._has_outage = self._is_any_node_down()
        if self._has_outage:
            self._outage_s = time.monotonic()
            return self._has_outage in self._failed_states
        limit_s = REPEATED_RETRY_S if self._has_outage in self._failed_states else TOPIC_RETRY_S
        return min(waited_s, time.monotonic() - self._outage_s) >= limit_s

    def record_failure(self, error: Exception) -> None:
        # The subclasses are errors that were not retried.
        if type(error) is RetriesExhaustedError:
            self._failed_states.add(self._has_outage)

    def _is_any_node_down(self) -> bool:
        try:
            # Unlike a request, a stream is not retried.
            with self._client.stream("/cluster", {}) as response:
                return not all(one["is_live"] for one in get_rows(orjson.loads(response.read()), "nodes"))
        except ClientError:
            return True
