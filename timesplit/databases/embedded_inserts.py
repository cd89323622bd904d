"""Passes inserts from the program's threads to the event loop of an embedded node.

A durable insert of one record costs mostly thread wake-ups. It therefore takes one callback in the loop and no task,
and wakes its caller once. The loop builds the batch, so that the times of concurrent callers' records stay in order.
"""

import asyncio
from collections.abc import Sequence
from contextvars import copy_context
from dataclasses import replace
from functools import partial

from raft.tasks import start_awaited
from sharding.api.buffers import Ack
from sharding.api.node import NodeApi
from sharding.services.inserts import Inserts, Outcome
from sharding.topics.batch_builder import NewRecord

from ..errors import ClosedError
from .interrupts import PartResult, PendingInsert


class EmbeddedInserts:
    """Create it in the node's event loop."""

    def __init__(self, node: NodeApi, inserts: Inserts) -> None:
        self._node = node
        self._inserts = inserts
        self._loop = asyncio.get_running_loop()
        # A caller's context may name another async library.
        self._context = copy_context()
        self._pending: set[PendingInsert] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_closed = False

    def insert(self, topic: str, records: Sequence[NewRecord], ack: Ack) -> PartResult:
        """Insert records, and block until their outcomes are known. Call it from any thread but the loop's."""
        pending = PendingInsert()
        self._pending.add(pending)
        try:
            if self._is_closed:
                raise ClosedError("The database is closed.")
            return pending.run(partial(self._submit, topic, records, ack, pending))
        finally:
            self._pending.discard(pending)

    async def drain(self) -> None:
        """Wait for the inserts that were running when the node stopped, so that their callers get the outcomes."""
        if self._tasks:
            await asyncio.wait(self._tasks)

    def close(self) -> None:
        """Fail the inserts that the loop has not started. Call it after the loop has ended."""
        self._is_closed = True
        for pending in self._pending.copy():
            pending.settle(ClosedError("The database is closed."))

    def _submit(self, topic: str, records: Sequence[NewRecord], ack: Ack, pending: PendingInsert) -> None:
        try:
            self._loop.call_soon_threadsafe(self._start, topic, records, ack, pending, context=self._context)
        except RuntimeError:
            if not self._loop.is_closed():  # Otherwise `close` is about to wake the caller.
                raise

    def _start(self, name: str, records: Sequence[NewRecord], ack: Ack, pending: PendingInsert) -> None:
        def settle_lone(outcome: Outcome) -> None:
            pending.settle(([outcome], 0))

        try:
            if len(records) == 1 and ack == "quorum":
                topic, record = self._node.topics.get(name), records[0]
                index = self._inserts.try_choose_partition(record, topic)
                if index is not None:
                    if self._inserts.try_append_lone(topic, index, record, settle_lone, is_upload=True):
                        return
                    # A second choice would skip a turn of the round-robin.
                    records = [replace(record, partition=index)]
        except Exception as error:  # noqa: BLE001 - raised to the caller
            pending.settle(error)
            return
        task = start_awaited("insert", self._insert_any(name, records, ack, pending))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _insert_any(self, name: str, records: Sequence[NewRecord], ack: Ack, pending: PendingInsert) -> None:
        try:
            result = await self._inserts.insert_batches(self._node.topics.get(name), records, ack, is_upload=True)
            pending.settle((result.to_list(), result.lateness.late_count))
        except Exception as error:  # noqa: BLE001 - raised to the caller
            pending.settle(error)
