"""Producers that repeat records: their own after an error, and at any time those of others, in new batches."""

import asyncio
from functools import partial

import numpy as np

from gateway.wire.error_codes import ErrorCode
from gateway.wire.messages.init_producer_id import InitProducerIdRequest
from gateway.wire.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from sharding.api.partitions import AppendResult
from sharding.node import Node
from store.model.events import Record
from store.records.batches import NO_PRODUCER, Producer, encode_batch
from tests.support.partitions import append

from ..admin_operations import try_call_node
from ..client import Client, TransientError
from ..cluster import Cluster
from ..history import History
from ..process import WALL_MS, NodeProcess
from ..workloads import Workload
from .model import Event, PartitionModel, Write

BATCH_SIZES = (1, 1, 2, 5, 12)
REPEAT_SHARE = 0.35
ERASED_SHARE = 0.05
EVENTS_PER_KEY = 6
RECENT_EVENTS = 10
# With a short timeout, a retry arrives while its first attempt is in flight, or while the log is still full.
TIMEOUTS_S = (0.1, 0.3, 1.5)


class RepeatingProducer(Workload):
    """Has `inflight` batches on their way to one partition. A subclass decides how they are sent."""

    def __init__(self, client: Client, history: History, model: PartitionModel, *, mean_s: float, inflight: int):
        super().__init__(client, history)
        self._model = model
        self._mean_s = mean_s
        self._inflight = inflight
        self._failed: list[Event] = []

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            for _ in range(self._inflight):
                tasks.create_task(self._produce())

    async def _send(self, events: list[Event]) -> Write:
        """Send a batch, and return it once it is acknowledged. Raises TransientError."""
        raise NotImplementedError

    async def _produce(self) -> None:
        while not self.should_stop or self._failed:
            await self.sleep(self._mean_s)
            events = self._draw_batch()
            try:
                self._model.writes.append(await self._send(events))
            except TransientError:
                self.client.world.counts["batches retried"] += 1
                self._failed += events
                self.client.forget_leader(*self._model.tp)
                await self.client.back_off()

    def _draw_batch(self) -> list[Event]:
        """Take some of the failed records, so that a retry has other neighbours than the first attempt had."""
        size = self.client.random.choice(BATCH_SIZES)
        if not self._failed:
            return [self._draw_event() for _ in range(size)]
        events, self._failed = self._failed[: 2 * size], self._failed[2 * size :]
        return events

    def _draw_event(self) -> Event:
        random, events = self.client.random, self._model.events
        if self._model.erasures and random.random() < ERASED_SHARE:
            erased_key = self._model.erasures[-1].key
            if with_key := [event for event in events if event.key == erased_key]:
                return random.choice(with_key)
        if events and random.random() < REPEAT_SHARE:
            return random.choice(events[-RECENT_EVENTS:] if random.random() < 0.5 else events)
        number = len(events)
        key = b"key-%d" % (number // EVENTS_PER_KEY)
        events.append(Event(WALL_MS + int(self.now * 1000), key, b'{"w":"any","n":%d}' % number))
        return events[-1]


class PlainProducer(RepeatingProducer):
    """A Kafka producer that is not idempotent."""

    async def _send(self, events: list[Event]) -> Write:
        start_s, acks = self.now, self.client.random.choice([1, -1, -1])
        base_offset = await self._request(events, acks, NO_PRODUCER)
        return Write(events, start_s, acks == -1, base_offset)

    async def _request(self, events: list[Event], acks: int, producer: Producer) -> int | None:
        topic, partition = self._model.tp
        batch = encode_batch(_make_records(events), base_offset=0, producer=producer)
        data = TopicProduceData(topic, partition_data=[PartitionProduceData(partition, memoryview(batch))])
        node_id, _ = await self.client.leader(topic, partition)
        request, timeout_s = ProduceRequest(None, acks, 1_000, [data]), self.client.random.choice(TIMEOUTS_S)
        response = await self.client.call(node_id, "produce", request, timeout_s=timeout_s)
        result = response.responses[0].partition_responses[0]
        code = ErrorCode(result.error_code)
        if code is ErrorCode.NONE:
            return result.base_offset
        assert code.is_retriable, f"produce to {self._model.tp} failed with {code.name}"
        raise TransientError(code.name)


class IdempotentProducer(PlainProducer):
    """Sends one batch at a time until it is acknowledged. Its sequence numbers also count the dropped records."""

    def __init__(self, client: Client, history: History, model: PartitionModel, *, mean_s: float) -> None:
        super().__init__(client, history, model, mean_s=mean_s, inflight=1)
        self._producer_id = self._epoch = -1
        self._sequence = 0

    async def _send(self, events: list[Event]) -> Write:
        if self._producer_id < 0:
            response = await self.client.call(None, "init_producer_id", InitProducerIdRequest(None, 60_000))
            if response.error_code:
                raise TransientError(ErrorCode(response.error_code).name)
            self._producer_id, self._epoch = response.producer_id, response.producer_epoch
        start_s, producer = self.now, Producer(self._producer_id, self._epoch, self._sequence)
        while True:
            try:
                base_offset = await self._request(events, -1, producer)
            except TransientError:
                self.client.forget_leader(*self._model.tp)
                await self.client.back_off()
            else:
                self._sequence += len(events)
                return Write(events, start_s, is_durable=True, base_offset=base_offset)


class LocalProducer(RepeatingProducer):
    """Appends inside the leader's process, as inserts do, and so learns the offsets of first copies."""

    def __init__(
        self, client: Client, history: History, model: PartitionModel, cluster: Cluster, *, mean_s: float
    ) -> None:
        super().__init__(client, history, model, mean_s=mean_s, inflight=2)
        self._cluster = cluster

    async def _send(self, events: list[Event]) -> Write:
        start_s, acks = self.now, self.client.random.choice([1, -1])
        node_id, _ = await self.client.leader(*self._model.tp)
        (process,) = (one for one in self._cluster.processes if one.node_id == node_id)
        result = await try_call_node(self.client, process, partial(self._append, process, events, acks))
        if result is None:
            raise TransientError("the append failed")
        copies = tuple(np.frombuffer(result.copies, np.int64).tolist())
        self.client.world.counts["first copies reported"] += sum(offset >= 0 for offset in copies)
        return Write(events, start_s, acks == -1 or bool(copies), result.base_offset, copies or (-1,) * len(events))

    async def _append(self, process: NodeProcess, events: list[Event], acks: int, node: Node) -> AppendResult:
        topic, index = self._model.tp
        partition = node.partitions.get(node.topics.get(topic), index)
        return await append(partition, _make_records(events), now_ms=process.wall_ms(), acks=acks)


def _make_records(events: list[Event]) -> list[Record]:
    return [Record(row, *event) for row, event in enumerate(events)]
