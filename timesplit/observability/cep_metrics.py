"""Metrics of `cep` apps, from their status reports. A node that cannot query the reports exports none."""

import asyncio
import logging
from collections.abc import Iterator
from typing import Final

from gateway.http.routes.cep_apps import TOPIC, AppReportReader
from raft.tasks import start_task

from .telemetry import MetricSample

SCRAPE_WAIT_S: Final = 0.5
READ_S: Final = 60.0

log = logging.getLogger(__name__)


class CepMetrics:
    """Reads the new reports on each scrape. If that is slow, the scrape gets the previous result."""

    def __init__(self, reader: AppReportReader) -> None:
        self._reader = reader
        self._is_stalled: dict[str, bool] = {}
        self._read_task: asyncio.Task[None] | None = None

    async def refresh(self) -> None:
        if self._read_task is None or self._read_task.done():
            self._read_task = start_task("cep reports", self._read())
        await asyncio.wait([self._read_task], timeout=SCRAPE_WAIT_S)

    async def _read(self) -> None:
        try:
            async with asyncio.timeout(READ_S):
                apps = await self._reader.read_apps()
        except Exception as error:  # noqa: BLE001 - usually another node leads the topic, and exports the metrics
            log.debug("Cannot read the status reports of cep apps: %r", error)
            apps = []
        self._is_stalled = {str(one["group"]): bool(one["is_stalled"]) for one in apps}

    def collect(self) -> Iterator[MetricSample]:
        for group, is_stalled in self._is_stalled.items():
            # The topic label hides the sample from users who may not describe the reports.
            labels = {"group": group, "topic": TOPIC}
            yield MetricSample(name="cep_app_stalled", help="1 if the app is stalled.", value=is_stalled, labels=labels)
