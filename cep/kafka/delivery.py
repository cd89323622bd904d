"""Delivery guarantees: rows and input offsets are committed one after the other, or in one transaction."""

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Protocol

from aiokafka.errors import InvalidTransactionTimeout

from .clients import (
    TRANSACTION_TIMEOUT_MS,
    Brokers,
    Consumer,
    OffsetCommit,
    ProducerClient,
    TopicPartition,
    TransactionalProducer,
    abort,
    begin,
    commit,
    discard,
    new_producer,
    new_transactional_producer,
    send_offsets,
)
from .closing import close_all

ABORT_S: Final = 1.0
TIMEOUT_MS_MAX: Final = 900_000  # The default of transaction.max.timeout.ms.


class Delivery(Protocol):
    """Publishes a task's rows and commits its offsets. If a step fails, call `close` and then start again."""

    has_transactions: bool

    async def take_over(self) -> None:
        """Take ownership of the task. With transactions, the previous owner's open one has ended on return."""

    async def producer(self) -> ProducerClient:
        """Return the producer for the rows of the current step."""
        ...

    async def commit(self, consumer: Consumer, offsets: Mapping[TopicPartition, OffsetCommit]) -> bool:
        """Commit offsets after all rows are acknowledged. Return False if another member now owns the task."""
        ...

    async def close(self) -> None:
        """Close the producer, so that no uncommitted row reaches a topic later."""


class AtLeastOnce:
    """At-least-once delivery: rows are published first, and then the offsets are committed.

    `on_discard` is called before a producer is discarded, because the futures of its unsent records never resolve.
    """

    has_transactions = False

    def __init__(self, brokers: Brokers, on_discard: Callable[[], None]) -> None:
        self._brokers = brokers
        self._on_discard = on_discard
        self._producer: ProducerClient | None = None

    async def take_over(self) -> None:
        if self._producer is None:
            self._producer = new_producer(self._brokers)
            await self._producer.start()

    async def producer(self) -> ProducerClient:
        assert self._producer is not None, "take_over() has not been called."
        return self._producer

    async def commit(self, consumer: Consumer, offsets: Mapping[TopicPartition, OffsetCommit]) -> bool:
        return await commit(consumer, offsets)

    async def close(self) -> None:
        self._on_discard()
        producer, self._producer = self._producer, None
        if producer is not None:
            await discard(producer)


@dataclass(slots=True)
class TransactionTimeout:
    """The timeout of a worker's next producers. It doubles when a transaction exceeds it.

    A step's rows cannot be divided among transactions, so a large step would otherwise fail on every attempt.
    """

    ms: int = TRANSACTION_TIMEOUT_MS

    @property
    def was_exceeded(self) -> bool:
        return self.ms > TRANSACTION_TIMEOUT_MS


class ExactlyOnce:
    """Exactly-once delivery: rows and offsets are committed in one transaction.

    The transactional id is the task's name, so a new owner fences the previous one. A transaction begins with the first
    row of a step, or with the offsets if there are no rows.
    """

    has_transactions = True

    def __init__(
        self,
        brokers: Brokers,
        group: str,
        task: str,
        on_discard: Callable[[], None],
        timeout: TransactionTimeout | None = None,
    ) -> None:
        """Create a delivery that commits offsets for `group` and uses `task` as its transactional id."""
        self._brokers = brokers
        self._task = task
        self._group = group
        self._on_discard = on_discard
        self._producer: TransactionalProducer | None = None
        self._timeout = timeout or TransactionTimeout()
        self._granted_ms, self._began_s = 0, 0.0
        self._is_in_transaction = False
        self._committed: Mapping[TopicPartition, OffsetCommit] = {}

    async def take_over(self) -> None:
        # Always create a new producer, because the last one may have been fenced or its transaction may have failed.
        await self._discard()
        try:
            await self._start(self._timeout.ms)
        except InvalidTransactionTimeout:  # This broker has a lower limit.
            await self._discard()
            await self._start(TRANSACTION_TIMEOUT_MS)

    async def _start(self, timeout_ms: int) -> None:
        self._producer = new_transactional_producer(self._brokers, self._task, timeout_ms)
        self._granted_ms = timeout_ms
        await self._producer.start()

    async def producer(self) -> ProducerClient:
        return await self._ensure_transaction()

    async def commit(self, consumer: Consumer, offsets: Mapping[TopicPartition, OffsetCommit]) -> bool:
        del consumer
        await self.commit_transaction(offsets)
        return True

    async def commit_transaction(self, offsets: Mapping[TopicPartition, OffsetCommit]) -> None:
        """Commit the offsets and all rows since the previous commit in one transaction."""
        if not self._is_in_transaction and offsets == self._committed:
            return
        producer = await self._ensure_transaction()
        if offsets:
            await send_offsets(producer, self._group, offsets)
        await producer.commit_transaction()
        self._is_in_transaction, self._committed = False, dict(offsets)

    async def close(self) -> None:
        try:
            if self._producer is not None and self._is_in_transaction:
                # Abort so that consumers need not wait for the transaction timeout. If the abort fails, they do wait.
                with suppress(Exception):
                    async with asyncio.timeout(ABORT_S):
                        await abort(self._producer)
        finally:
            await self._discard()

    async def _ensure_transaction(self) -> TransactionalProducer:
        assert self._producer is not None, "take_over() has not been called."
        if not self._is_in_transaction:
            await begin(self._producer)
            self._is_in_transaction, self._began_s = True, time.monotonic()
        return self._producer

    async def _discard(self) -> None:
        if self._is_in_transaction and 1_000 * (time.monotonic() - self._began_s) >= self._granted_ms:
            self._timeout.ms = max(self._timeout.ms, min(2 * self._granted_ms, TIMEOUT_MS_MAX))
        self._on_discard()
        producer, self._producer = self._producer, None
        self._is_in_transaction, self._committed = False, {}
        if producer is not None:
            await discard(producer)


class TaskResource(Protocol):
    """A resource that a worker holds while it owns a task."""

    async def take_over(self) -> None: ...
    async def close(self) -> None: ...


class CompositeDelivery:
    """A delivery and the task's sinks that have their own connections, which all open and close together."""

    def __init__(self, own: Delivery, others: Sequence[TaskResource]) -> None:
        self._own = own
        self._others = others
        self.has_transactions = own.has_transactions

    async def take_over(self) -> None:
        for one in self._others:
            await one.take_over()
        await self._own.take_over()

    async def producer(self) -> ProducerClient:
        return await self._own.producer()

    async def commit(self, consumer: Consumer, offsets: Mapping[TopicPartition, OffsetCommit]) -> bool:
        return await self._own.commit(consumer, offsets)

    async def close(self) -> None:
        await close_all(*(one.close() for one in (self._own, *self._others)))
