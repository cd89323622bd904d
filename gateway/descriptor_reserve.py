"""Rejects new connections that would use the file descriptors reserved for storage.

The kernel always assigns the lowest free descriptor, so a socket with number N proves that N others are open. A
connection is admitted only if its number is below the reserve at the top of the table. Clients therefore never hold a
reserved descriptor, and nothing has to be counted. The reserve belongs to the process, as the table does.

The reserve covers log segments, cached runs, worker processes and links between nodes. It also covers Arrow Flight,
whose connections gRPC accepts without asking, and which are therefore limited to a fixed share.
"""

import asyncio
import logging
import math
import time
from collections import Counter
from enum import StrEnum
from typing import Final

from store.limits.open_files import open_files_limit

RESERVE_BASE: Final = 128
LISTENER_SHARE: Final = 16
LOG_INTERVAL_S: Final = 10.0

log = logging.getLogger(__name__)


class ListenerKind(StrEnum):
    KAFKA = "kafka"
    HTTP = "http"
    POSTGRES = "postgres"


def descriptor_ceiling(kind: ListenerKind, limit: int) -> int:
    """Return the lowest descriptor that a connection of this kind may not have.

    The others stop earlier than HTTP, so that health checks and metrics still work when their clients are rejected.
    """
    ceiling = limit - min(limit // 2, RESERVE_BASE + limit // 4)
    return ceiling if kind is ListenerKind.HTTP else ceiling - limit // LISTENER_SHARE


def flight_connections_max(configured: int) -> int:
    return min(configured, open_files_limit() // LISTENER_SHARE)


class DescriptorReserve:
    """Decides on each new connection, and counts and logs the rejections."""

    def __init__(self) -> None:
        self.rejected = Counter[ListenerKind]()
        self._logged_s = -math.inf

    def admits(self, kind: ListenerKind, descriptor: int) -> bool:
        limit = open_files_limit()
        if descriptor < descriptor_ceiling(kind, limit):
            return True
        self.rejected[kind] += 1
        if (now_s := time.monotonic()) - self._logged_s >= LOG_INTERVAL_S:
            self._logged_s = now_s
            log.warning(
                "rejecting new %s connections: %d of %d file descriptors are in use, and the rest are reserved for"
                " storage (%d connections rejected since start). Raise the hard limit on open files (ulimit -Hn).",
                kind,
                descriptor,
                limit,
                self.rejected.total(),
            )
        return False

    def admits_transport(self, kind: ListenerKind, transport: asyncio.BaseTransport) -> bool:
        connected = transport.get_extra_info("socket")
        return connected is None or self.admits(kind, connected.fileno())


RESERVE: Final = DescriptorReserve()
