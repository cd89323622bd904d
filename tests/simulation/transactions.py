"""Transactional workloads: producers that write records and offsets, crash, restart, and write after being fenced."""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress

from gateway.wire.error_codes import ErrorCode
from gateway.wire.messages.add_offsets_to_txn import AddOffsetsToTxnRequest
from gateway.wire.messages.add_partitions_to_txn import AddPartitionsToTxnRequest, AddPartitionsToTxnTopic
from gateway.wire.messages.end_txn import EndTxnRequest
from gateway.wire.messages.init_producer_id import InitProducerIdRequest
from gateway.wire.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestTopic
from gateway.wire.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from gateway.wire.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from store.model.events import Record
from store.records.batches import Producer as ProducerStamp
from store.records.batches import encode_batch

from .client import Client, TransientError
from .history import History, PartitionKey, SentBatch, Transaction
from .process import WALL_MS
from .workloads import Consumer, Workload, fetch

TIMEOUT_MS = 2_000
# The time to abort an abandoned transaction: its timeout, an election, and the coordinator's retry delays.
TXN_END_S = 12.0
TXN_KEY_TYPE = 1
# Aborted records may have timestamps this far in the future, which must not move the watermark.
AHEAD_MS = 600_000
ZOMBIE_ATTEMPTS = 3
FENCING_ERRORS = frozenset(
    {
        ErrorCode.INVALID_PRODUCER_EPOCH,
        ErrorCode.INVALID_TXN_STATE,
        ErrorCode.INVALID_PRODUCER_ID_MAPPING,
        ErrorCode.PRODUCER_FENCED,
        ErrorCode.TRANSACTION_ABORTABLE,
    }
)
# Request versions without and with a new producer epoch for each transaction (KIP-890).
VERSIONS = (
    {"produce": 9, "end_txn": 3, "txn_offset_commit": 3, "add_partitions_to_txn": 3, "add_offsets_to_txn": 3},
    {"produce": 12, "end_txn": 5, "txn_offset_commit": 5},
)


class FencedError(Exception):
    """The transaction was ended by someone other than its producer."""


class TransactionalProducer(Workload):
    """Runs transactions in sequence. Each also commits an offset for the group named after the transactional id.

    After a simulated restart, the fenced previous instance keeps writing for a while as a zombie.
    """

    def __init__(self, client: Client, history: History, partitions: Sequence[PartitionKey], *, mean_s: float) -> None:
        super().__init__(client, history)
        self._partitions = partitions
        self._mean_s = mean_s
        self._versions = client.random.choice(VERSIONS)
        self._stamp = -1, -1
        self._sequences: Counter[PartitionKey] = Counter()
        self._coordinator: int | None = None
        self._restart_count = 0
        self._count = 0
        self._id = client.name
        self._has_left = False
        self._last_end_txn: EndTxnRequest | None = None
        self._in_flight: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        rng = self.client.random
        await self._init()
        while not self.should_stop:
            await self.sleep(self._mean_s)
            try:
                await self._transact()
                await self._record_offset()
            except FencedError:
                await self._init(is_known=rng.random() < 0.5)
            if rng.random() < 0.2:
                await self._crash()
        if not self._has_left and rng.random() < 0.5:
            # Leave a transaction open with no successor to abort it.
            await self._crash()

    async def _transact(self) -> None:
        rng = self.client.random
        txn = Transaction(self._id)
        self.history.transactions.append(txn)
        is_commit = rng.random() < 0.7
        for _ in range(rng.choice([1, 2, 3])):
            sent = self._new_batch(rng.choice(self._partitions), f"{self.client.name}.{self._restart_count}")
            sent.ahead_ms = 0 if is_commit else rng.choice([0, AHEAD_MS])
            txn.values += [(sent.tp, value) for value in sent.values]
            await self._write(sent)
            await self._resend_old_end_txn()
            if rng.random() < 0.2:
                await self.sleep(0.3)
        self._count += 1
        await self._commit_offset(self._count)
        txn.offset = self._count
        txn.is_committed = None if is_commit else False
        self._last_end_txn = EndTxnRequest(self._id, *self._stamp, is_commit)
        response = await self._call_coordinator("end_txn", self._last_end_txn, _code)
        if response.producer_id >= 0:
            self._set_producer(response.producer_id, response.producer_epoch)
        txn.is_committed = is_commit

    async def _resend_old_end_txn(self) -> None:
        """Sometimes resend an old EndTxn as if it had been delayed.

        This needs KIP-890, because without it the request would legitimately end the current transaction.
        """
        if "add_partitions_to_txn" in self._versions or self._last_end_txn is None or self.client.random.random() < 0.8:
            return
        with suppress(TransientError):
            coordinator = await self.client.coordinator(self._id, TXN_KEY_TYPE)
            await self.client.call(coordinator, "end_txn", self._last_end_txn, version=self._versions["end_txn"])

    async def _crash(self) -> None:
        """Crash with an open transaction and records in flight, then restart while the old instance still writes."""
        old, sequences, name = self._stamp, self._sequences.copy(), f"{self.client.name}.{self._restart_count}"
        txn = Transaction(self._id)
        self.history.transactions.append(txn)
        sent = self._new_batch(self.client.random.choice(self._partitions), name)
        txn.values += [(sent.tp, value) for value in sent.values]
        try:
            await self._write(sent)
            sequences[sent.tp] += len(sent.values)
            # The producer crashes before this batch is acknowledged.
            sent = self._new_batch(self.client.random.choice(self._partitions), name)
            txn.values += [(sent.tp, value) for value in sent.values]
            await self._add_partition(sent.tp)
            self._produce_in_background(sent, ProducerStamp(*self._stamp, sequences[sent.tp], True))
        except FencedError:
            pass
        if self.should_stop:
            self._has_left = True
            return
        self._restart_count += 1
        if self.client.random.random() < 0.4:
            self._id, self._coordinator, self._last_end_txn = f"{self.client.name}-{self._restart_count}", None, None
            await self._init()
            return
        await self._init()
        self.history.fenced[name] = self.now
        new_txn = Transaction(self._id)
        self.history.transactions.append(new_txn)
        try:
            late = self._new_batch(sent.tp, f"{self.client.name}.{self._restart_count}")
            new_txn.values += [(late.tp, value) for value in late.values]
            await self._write(late)
            following = sequences[sent.tp] + len(sent.values)
            await self._produce_as_zombie(self._new_batch(sent.tp, name), ProducerStamp(*old, following, True))
            with suppress(TransientError):
                coordinator = await self.client.coordinator(self._id, TXN_KEY_TYPE)
                request = EndTxnRequest(self._id, *old, committed=True)
                await self.client.call(coordinator, "end_txn", request, version=self._versions["end_txn"])
            is_commit = self.client.random.random() < 0.5
            new_txn.is_committed = None if is_commit else False
            await self._call_coordinator("end_txn", EndTxnRequest(self._id, *self._stamp, is_commit), _code)
            new_txn.is_committed = is_commit
        except FencedError:
            pass
        await self._init()

    async def _produce_as_zombie(self, sent: SentBatch, stamp: ProducerStamp) -> None:
        for _ in range(ZOMBIE_ATTEMPTS):
            try:
                code = await self._produce(sent, stamp)
            except TransientError:
                self.client.forget_leader(*sent.tp)
                await self.client.back_off()
            else:
                if not code.is_retriable:
                    return

    def _new_batch(self, tp: PartitionKey, name: str) -> SentBatch:
        values: list[bytes] = []
        for _ in range(self.client.random.choice([1, 1, 3])):
            self._count += 1
            values.append(b'{"w":"%s","n":%d}' % (self.client.name.encode(), self._count))
        sent = SentBatch(tp, name, values, self.now)
        self.history.sent.append(sent)
        return sent

    async def _write(self, sent: SentBatch) -> None:
        """Add the batch's partition to the transaction and produce until it succeeds. Raises FencedError."""
        tp, first = sent.tp, self._sequences[sent.tp]
        await self._add_partition(tp)
        while True:
            try:
                code = await self._produce(sent, ProducerStamp(*self._stamp, first, True))
            except TransientError:
                code = ErrorCode.REQUEST_TIMED_OUT
            if code is ErrorCode.NONE:
                self._sequences[tp] += len(sent.values)
                return
            self._check_error(code, "produce")
            self.client.forget_leader(*tp)
            await self.client.back_off()

    async def _add_partition(self, tp: PartitionKey) -> None:
        """Add a partition to the transaction if the protocol version requires it. Raises FencedError."""
        if "add_partitions_to_txn" in self._versions:
            topics = [AddPartitionsToTxnTopic(tp[0], [tp[1]])]
            request = AddPartitionsToTxnRequest(self._id, *self._stamp, topics)
            await self._call_coordinator(
                "add_partitions_to_txn",
                request,
                lambda response: response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code,
            )

    def _produce_in_background(self, sent: SentBatch, stamp: ProducerStamp) -> None:
        async def produce(owner: str = self._id) -> None:
            with suppress(TransientError):
                await self._produce(sent, stamp, owner)

        task = self.client.loop.create_task(produce())
        self._in_flight.add(task)
        task.add_done_callback(self._in_flight.discard)

    async def _produce(self, sent: SentBatch, stamp: ProducerStamp, owner: str | None = None) -> ErrorCode:
        """Send a batch once. `owner` overrides the current transactional id. Raises TransientError."""
        owner = owner or self._id
        now_ms = WALL_MS + int(sent.start_s * 1000) + sent.ahead_ms
        rows = [Record(i, now_ms, b"k", value) for i, value in enumerate(sent.values)]
        batch = encode_batch(rows, base_offset=0, producer=stamp)
        node_id, _ = await self.client.leader(*sent.tp)
        data = TopicProduceData(sent.tp[0], partition_data=[PartitionProduceData(sent.tp[1], memoryview(batch))])
        request = ProduceRequest(owner, -1, 1_000, [data])
        response = await self.client.call(node_id, "produce", request, version=self._versions["produce"])
        found = response.responses[0].partition_responses[0]
        code = ErrorCode(found.error_code)
        if code is ErrorCode.NONE:
            sent.is_acked, sent.end_s, sent.offset = True, self.now, found.base_offset
        return code

    async def _commit_offset(self, offset: int) -> None:
        """Commit a group offset as part of the transaction. Raises FencedError."""
        name = self._id
        if "add_offsets_to_txn" in self._versions:
            await self._call_coordinator("add_offsets_to_txn", AddOffsetsToTxnRequest(name, *self._stamp, name), _code)
        topics = [TxnOffsetCommitRequestTopic("t", partitions=[TxnOffsetCommitRequestPartition(0, offset)])]
        request = TxnOffsetCommitRequest(name, name, *self._stamp, topics=topics)
        while True:
            try:
                coordinator = await self.client.coordinator(name)
                version = self._versions["txn_offset_commit"]
                response = await self.client.call(coordinator, "txn_offset_commit", request, version=version)
            except TransientError:
                await self.client.back_off()
                continue
            code = ErrorCode(response.topics[0].partitions[0].error_code)
            if code is ErrorCode.NONE:
                return
            self._check_error(code, "offset commit")
            await self.client.back_off()

    async def _record_offset(self) -> None:
        if (offset := await try_fetch_offset(self.client, self._id)) is not None:
            self.history.offsets_seen.append((self._id, offset))

    async def _init(self, *, is_known: bool = False) -> None:
        while True:
            expected = self._stamp if is_known else (-1, -1)
            request = InitProducerIdRequest(self._id, TIMEOUT_MS, *expected)
            try:
                response = await self._call_coordinator("init_producer_id", request, _code)
            except FencedError:
                is_known = False
            else:
                self._set_producer(response.producer_id, response.producer_epoch)
                return

    def _set_producer(self, producer_id: int, epoch: int) -> None:
        if self._stamp != (producer_id, epoch):
            self._stamp = producer_id, epoch
            self._sequences.clear()

    async def _call_coordinator(self, api: str, request: object, get_code: Callable):
        """Send a request to the transaction coordinator until it succeeds. Raises FencedError."""
        while True:
            try:
                if self._coordinator is None:
                    self._coordinator = await self.client.coordinator(self._id, TXN_KEY_TYPE)
                response = await self.client.call(self._coordinator, api, request, version=self._versions.get(api))
            except TransientError:
                self._coordinator = None
                await self.client.back_off()
                continue
            code = ErrorCode(get_code(response))
            if code is ErrorCode.NONE:
                return response
            self._check_error(code, api)
            self._coordinator = None
            await self.client.back_off()

    def _check_error(self, code: ErrorCode, operation: str) -> None:
        """Raise FencedError for a fencing error, and report any other non-retriable error as a problem."""
        if code in FENCING_ERRORS:
            raise FencedError(code.name)
        if not code.is_retriable:
            self.problem(f"{self.client.name}: {operation} in a transaction failed with {code.name}")


def _code(response) -> int:
    return response.error_code


class CommittedConsumer(Consumer):
    """A consumer with isolation level read_committed."""

    is_read_committed = True


async def try_fetch_offset(client: Client, group: str) -> int | None:
    """Return a group's committed offset, or None if the request fails or a transaction has one pending."""
    request = OffsetFetchRequest(group, [OffsetFetchRequestTopic("t", [0])], require_stable=True)
    try:
        response = await client.call(await client.coordinator(group), "offset_fetch", request)
    except TransientError:
        return None
    found = response.topics[0].partitions[0] if response.topics else None
    return None if response.error_code or found is None or found.error_code else found.committed_offset


async def read_committed(client: Client, history: History, tp: PartitionKey) -> None:
    """Record a read_committed read of a partition, waiting up to `TXN_END_S` for open transactions to end."""
    found: list[tuple[int, bytes]] = []
    start_s, at = client.world.now, 0
    while True:
        try:
            seen = await fetch(client, tp, at, await client.leader(*tp), is_read_committed=True)
        except TransientError:
            seen = None
        if seen is None:
            client.forget_leader(*tp)
            await client.back_off()
            continue
        found += seen.records
        at = seen.next_offset
        is_late = client.world.now - start_s > TXN_END_S
        if at >= seen.high_watermark or (at >= seen.stable_offset and is_late):
            history.committed[tp] = found
            history.unstable_counts[tp] = seen.high_watermark - seen.stable_offset
            return
        if at >= seen.stable_offset:
            await client.back_off()


async def read_offsets(client: Client, history: History) -> None:
    """Record the final offset of every group that transactions used, or None if it stays pending."""
    for group in {one.producer: None for one in history.transactions}:
        start_s, offset = client.world.now, None
        while offset is None and client.world.now - start_s < TXN_END_S:
            offset = await try_fetch_offset(client, group)
            await client.back_off()
        history.offsets[group] = offset
