"""The table updates and records that agents write while they process a stream's items (decision 0099).

They go through Faust's producer, and the stream commits only after that has sent them. They are never part of Faust's
transactions, which commit only with the offsets of Faust's own consumer and would therefore never end.
"""
# pyright: reportUnknownMemberType=false, reportUnknownArgumentType=false

import asyncio
from collections.abc import Awaitable
from typing import Any, cast

import faust
from aiokafka.errors import RebalanceInProgressError
from faust.types import FutureMessage, ProducerT

from oscompat.futures import wait_shielded

from ..errors import CepError, OutputError, PlanError
from .clients import is_retriable
from .table_ownership import TableOwnership


class AgentWrites:
    """Shared by the outlets of one merged stream. `task_number` is the task whose results are being emitted."""

    def __init__(self, app: faust.App) -> None:
        self._app = cast("Any", app)
        self.tables = TableOwnership(app)
        self.task_number = 0
        self.item_count = 0  # The items that agents have taken.
        self._failure: PlanError | None = None
        self._sent: list[Awaitable[object]] = []
        self._topics: dict[str, _PlainTopic] = {}

    def intercept(self) -> None:
        """Redirect what the app sends while one of the stream's items is Faust's current event."""
        app = self._app
        send_soon, start_producer = app.producer.send_soon, app.maybe_start_producer

        def send(write: FutureMessage) -> None:
            (self._send if self._has_current_event else send_soon)(write)

        async def get_producer() -> ProducerT:
            return app.producer if self._has_current_event else await start_producer()

        app.producer.send_soon, app.maybe_start_producer = send, get_producer

    def may_process(self, task_number: int) -> bool:
        """Return whether agents may process a task's items. If not, the task will not commit them either."""
        return self._failure is None and self.tables.may_run(task_number)

    def reject(self, error: PlanError) -> None:
        """Prevent further commits, and stop the worker. An error in an agent would only skip one item after another."""
        self._failure = self._failure or error

    def check(self) -> None:
        if self._failure is not None:
            raise self._failure

    def track(self, sent: Awaitable[object]) -> None:
        self._sent.append(sent)

    async def settle(self) -> None:
        """Wait until the broker has acknowledged all writes. Raises a retriable error, OutputError or PlanError."""
        self.check()
        if self.tables.is_evicted:
            raise RebalanceInProgressError("Faust has given the app's tables to another worker during the step.")
        sent, self._sent = self._sent, []
        async with asyncio.timeout(self._app.conf.producer_request_timeout):
            await self._app.producer.flush()
            # Faust fails when it completes a future that was cancelled.
            results = await wait_shielded(asyncio.gather(*sent, return_exceptions=True))
        for error in results:
            if isinstance(error, Exception):
                if is_retriable(error):
                    raise error
                raise OutputError(f"The broker rejected an agent's table update or record: {error!r}") from error

    @property
    def _has_current_event(self) -> bool:
        return getattr(faust.current_event(), "writes", None) is self

    def _send(self, write: FutureMessage) -> None:
        """Queue a record. Faust calls this before it changes a table, so an error leaves the table as it was."""
        topic, number = write.message.channel.get_topic_name(), cast("Any", faust.current_event()).message.partition
        self.check()
        if not self.tables.may_run(number):
            raise CepError("The app's tables are moving to another worker, which will receive this item again.")
        try:
            self.tables.check_update(topic, number)
        except PlanError as error:
            self.reject(error)
            raise
        if topic not in self._topics:
            self._topics[topic] = _PlainTopic(self._app, topics=[topic])
        write.message = write.message._replace(channel=self._topics[topic])
        self._app.producer.buffer.pending.put_nowait(write)
        self.track(write)


class _PlainTopic(faust.Topic):
    """A topic that is written outside of transactions."""

    async def _get_producer(self) -> ProducerT:
        return self.app.producer
