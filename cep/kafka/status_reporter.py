"""Publishes an app's status reports in the background, so that the app never waits for them.

A failure is logged once, and reporting is retried with backoff.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final, Protocol

from .clients import Brokers, ProducerClient, Topics, discard, new_producer

APPS_TOPIC: Final = "timesplit.apps"
TOPIC_CONFIGS: Final[Mapping[str, str]] = {
    "cleanup.policy": "compact,delete",
    "retention.ms": str(7 * 86_400_000),
    "message.timestamp.type": "LogAppendTime",
}
# The maximum backoff. Access to the topic may be denied permanently.
RETRY_S: Final = 300.0
DEADLINE_S: Final = 10.0
LAST_DEADLINE_S: Final = 1.0

log = logging.getLogger(__name__)


class ReportSink(Protocol):
    """A destination for status reports. Its methods may raise any exception."""

    async def open(self) -> None: ...
    async def put(self, key: str, report: bytes) -> None: ...
    async def close(self) -> None: ...


class AppsTopic:
    """The topic that holds the status reports of all apps in a cluster. The first app to report creates it."""

    def __init__(self, brokers: Brokers, replication_factor: int) -> None:
        self._brokers = brokers
        self._replication_factor = replication_factor
        self._producer: ProducerClient | None = None

    async def open(self) -> None:
        async with Topics(self._brokers) as topics:
            if await topics.find_missing([APPS_TOPIC]):
                await topics.create(APPS_TOPIC, 1, self._replication_factor, TOPIC_CONFIGS)
        self._producer = new_producer(self._brokers)
        await self._producer.start()

    async def put(self, key: str, report: bytes) -> None:
        assert self._producer is not None, "open() has not been called."
        await (await self._producer.send(APPS_TOPIC, report, key.encode()))

    async def close(self) -> None:
        producer, self._producer = self._producer, None
        if producer is not None:
            await discard(producer)


class StatusReporter:
    """Publishes status reports periodically. `make_report` returns the current report, or None if there is none.

    The `sleep` function passed to `run` must return early when the app stops.
    """

    def __init__(self, outbox: ReportSink, key: str, make_report: Callable[[], bytes | None]) -> None:
        self._outbox = outbox
        self._key = key
        self._make_report = make_report
        self._is_open = False
        self._has_logged_failure = False

    async def run(self, every_s: float, sleep: Callable[[float], Awaitable[None]], is_over: Callable[[], bool]) -> None:
        wait_s = every_s
        while not is_over():
            await sleep(wait_s)
            if not is_over():
                wait_s = every_s if await self.publish(self._make_report()) else min(2 * wait_s, RETRY_S)

    async def end(self, last: bytes | None) -> None:
        """Publish the last report, which says that the app has stopped, if the outbox is open. Then close it."""
        with suppress(Exception):
            async with asyncio.timeout(LAST_DEADLINE_S):
                if last is not None and self._is_open:
                    await self._outbox.put(self._key, last)
        await self._close()

    async def publish(self, report: bytes | None) -> bool:
        """Publish a report, if there is one, and open the outbox for it. Return False after a failure."""
        if report is None:
            return True
        try:
            async with asyncio.timeout(DEADLINE_S):
                if not self._is_open:
                    await self._outbox.open()
                    self._is_open = True
                await self._outbox.put(self._key, report)
        except Exception as error:  # noqa: BLE001 - no error here may stop the app
            if not self._has_logged_failure:
                log.info("%s cannot publish its status report to %s and will retry: %r", self._key, APPS_TOPIC, error)
                self._has_logged_failure = True
            await self._close()
            return False
        return True

    async def _close(self) -> None:
        self._is_open = False
        with suppress(Exception):
            async with asyncio.timeout(LAST_DEADLINE_S):
                await self._outbox.close()
