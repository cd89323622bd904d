"""Client workloads that produce, fetch, commit offsets and create topics. Each records its results in a `History`."""

import asyncio
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import lru_cache

from gateway.wire.error_codes import ErrorCode
from gateway.wire.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from gateway.wire.messages.fetch import ZERO_UUID, FetchPartition, FetchRequest, FetchTopic
from gateway.wire.messages.init_producer_id import InitProducerIdRequest
from gateway.wire.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from gateway.wire.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from gateway.wire.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestTopic
from gateway.wire.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from store.model.events import Record
from store.records.batches import (
    CONTROL,
    check_crc,
    decode_records,
    encode_batch,
    read_header,
    split_batches,
    validate_batch,
)
from store.records.batches import Producer as ProducerStamp
from tests.support.transactions import filter_committed

from .client import Client, TransientError
from .history import ABORTED, COMMITTED, FetchResult, History, PartitionKey, RegisterOperation, SentBatch
from .process import WALL_MS

STORES_NOTHING = frozenset({ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.NOT_ENOUGH_REPLICAS})
LATEST = -1
FETCH_BY_ID = 13


@dataclass(slots=True)
class _Window:
    """Unacknowledged batches of one partition, in order."""

    batches: list[tuple[int, SentBatch, bytes]] = field(default_factory=list[tuple[int, SentBatch, bytes]])
    next_sequence: int = 0
    is_known: bool = False


class Workload:
    """Base class of a client's activity. Once `should_stop` is set, it finishes its current work and starts no more."""

    def __init__(self, client: Client, history: History) -> None:
        self.client = client
        self.history = history
        self.should_stop = False
        self.is_done = False
        self.problem = client.world.report_problem

    @property
    def now(self) -> float:
        return self.client.world.now

    def begin(self) -> None:
        self.client.loop.call_soon(lambda: self.client.loop.create_task(self._run_guarded()))

    async def run(self) -> None:
        raise NotImplementedError

    async def _run_guarded(self) -> None:
        try:
            await self.run()
        except Exception as error:  # noqa: BLE001 - report any failure of a client
            self.problem(f"{self.client.name} failed: {error!r}")
        self.is_done = True

    async def sleep(self, mean_s: float) -> None:
        await asyncio.sleep(self.client.random.expovariate(1 / mean_s))


class Producer(Workload):
    """An idempotent producer with up to five batches in flight per partition, each retried until acknowledged."""

    def __init__(
        self,
        client: Client,
        history: History,
        partitions: Sequence[PartitionKey],
        *,
        mean_s: float,
        inflight: int,
        spread_ms: int = 0,
    ) -> None:
        super().__init__(client, history)
        self._partitions = partitions
        self._mean_s = mean_s
        self._inflight = inflight
        self._spread_ms = spread_ms
        self._stamp: tuple[int, int] = (-1, -1)
        self._count = 0

    async def run(self) -> None:
        while True:
            try:
                response = await self.client.call(None, "init_producer_id", InitProducerIdRequest(None, 60_000))
            except TransientError:
                await self.client.back_off()
                continue
            if response.error_code == 0:
                break
            await self.client.back_off()
        self._stamp = response.producer_id, response.producer_epoch
        async with asyncio.TaskGroup() as tasks:
            for tp in self._partitions:
                tasks.create_task(self._produce(tp))

    async def _produce(self, tp: PartitionKey) -> None:
        window = _Window()
        while not self.should_stop or window.batches:
            if not self.should_stop:
                await self.sleep(self._mean_s)
            while len(window.batches) < self._inflight and not self.should_stop:
                self._fill(tp, window)
                if self.client.random.random() < 0.5:
                    break
            try:
                await self._send(tp, window)
            except TransientError:
                self.client.forget_leader(*tp)
                await self.client.back_off()

    def _fill(self, tp: PartitionKey, window: _Window) -> None:
        values: list[bytes] = []
        for _ in range(self.client.random.choice([1, 1, 2, 5])):
            self._count += 1
            values.append(b'{"w":"%s","n":%d}' % (self.client.name.encode(), self._count))
        sent = SentBatch(tp, self.client.name, values, self.now)
        self.history.sent.append(sent)
        # The batch is built once, so that a retry sends the same bytes.
        window.batches.append((window.next_sequence, sent, self._build_batch(window.next_sequence, sent)))
        window.next_sequence += len(values)

    async def _send(self, tp: PartitionKey, window: _Window) -> None:
        """Send the window's batches in order on one connection, and remove those that are acknowledged."""
        node_id, _ = await self.client.leader(*tp)
        futures: list[asyncio.Future] = []
        try:
            # A broker accepts any first sequence number from an unknown producer. If the first batch failed and the
            # second succeeded, the first could never be written. So the first batch is sent alone.
            ready = window.batches if window.is_known else window.batches[:1]
            for _, _, batch in ready:
                data = TopicProduceData(tp[0], partition_data=[PartitionProduceData(tp[1], memoryview(batch))])
                request = ProduceRequest(None, -1, 1_000, [data])
                futures.append(await self.client.send(node_id, "produce", request))
            for (sequence, sent, batch), future in zip(tuple(ready), futures, strict=True):
                response = await self.client.wait(future, node_id=node_id)
                code = self._handle_response(response, sequence, sent, is_first=window.batches[0][0] == sequence)
                if code:
                    # Later batches may have been stored. Their retries will be detected as duplicates.
                    raise TransientError(code.name)
                window.batches.remove((sequence, sent, batch))
                window.is_known = True
        finally:
            for future in futures:
                if future.done() and not future.cancelled():
                    future.exception()

    def _handle_response(self, response, sequence: int, sent: SentBatch, *, is_first: bool) -> ErrorCode:
        (topic,) = response.responses
        (partition,) = topic.partition_responses
        code = ErrorCode(partition.error_code)
        if code is ErrorCode.NONE:
            sent.is_acked = True
            sent.end_s = self.now
            sent.offset = partition.base_offset if partition.base_offset >= 0 else None
            return ErrorCode.NONE
        if code is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER and is_first:
            self.problem(f"{self.client.name}: the next expected sequence {sequence} of {sent.tp} was rejected")
        elif not code.is_retriable and code is not ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER:
            self.problem(f"{self.client.name}: produce to {sent.tp} failed with {code.name}")
        return code

    def _build_batch(self, sequence: int, sent: SentBatch) -> bytes:
        now_ms = WALL_MS + int(sent.start_s * 1000)
        random, spread_ms = self.client.random, self._spread_ms
        rows = [
            Record(i, now_ms - (random.randrange(spread_ms) if spread_ms else 0), b"k", value)
            for i, value in enumerate(sent.values)
        ]
        return encode_batch(rows, base_offset=0, producer=ProducerStamp(*self._stamp, sequence))


class Consumer(Workload):
    """Fetches from its current position, and sometimes again from an earlier offset."""

    is_read_committed = False

    def __init__(self, client: Client, history: History, partitions: Sequence[PartitionKey], *, mean_s: float) -> None:
        super().__init__(client, history)
        self._mean_s = mean_s
        self._positions = dict.fromkeys(partitions, 0)

    async def run(self) -> None:
        while not self.should_stop:
            await self.sleep(self._mean_s)
            tp = self.client.random.choice(list(self._positions))
            offset = self._positions[tp]
            if self.client.random.random() < 0.2:
                offset = self.client.random.randrange(offset + 1)
            try:
                await self._fetch(tp, offset)
            except TransientError:
                self.client.forget_leader(*tp)
                await self.client.back_off()

    async def _fetch(self, tp: PartitionKey, offset: int) -> None:
        leader = await self.client.leader(*tp)
        seen = await fetch(self.client, tp, offset, leader, is_read_committed=self.is_read_committed)
        if seen is None:
            raise TransientError("refused")
        self.history.fetches.append(seen)
        self._positions[tp] = max(self._positions[tp], seen.next_offset)


async def fetch(
    client: Client,
    tp: PartitionKey,
    offset: int,
    leader: tuple[int, int],
    epochs: dict[int, int] | None = None,
    *,
    topic_id: bytes | None = None,
    is_read_committed: bool = False,
) -> FetchResult | None:
    """Fetch once from the leader, by `topic_id` if given. Return None on an error code. Raises TransientError."""
    node_id, epoch = leader
    start_s = client.world.now
    partition = FetchPartition(tp[1], epoch, offset, partition_max_bytes=1 << 16)
    topic = FetchTopic(tp[0] if topic_id is None else "", topic_id or ZERO_UUID, partitions=[partition])
    request = FetchRequest(
        max_wait_ms=0, min_bytes=0, max_bytes=1 << 16, isolation_level=int(is_read_committed), topics=[topic]
    )
    version = None if topic_id is None else FETCH_BY_ID
    response = await client.call(node_id, "fetch", request, version=version)
    (topic,) = response.responses
    (data,) = topic.partitions
    code = ErrorCode(data.error_code)
    if code is not ErrorCode.NONE:
        if not code.is_retriable:
            client.world.report_problem(
                f"{client.name}: fetch of {tp} at {offset} from {node_id} failed with {code.name}"
            )
        return None
    found: list[tuple[int, bytes]] = []
    view, next_offset = memoryview(bytes(data.records or b"")), offset
    for position, header in split_batches(view):
        rows = decode_batch(bytes(view[position : position + header.length_bytes]))
        found += [row for row in rows if row[0] >= offset]
        next_offset = header.last_offset + 1
        if epochs is not None:
            epochs |= dict.fromkeys((row[0] for row in rows), header.leader_epoch)
    if is_read_committed:
        shown, _ = filter_committed(view, data.aborted_transactions or (), offset)
        found = [(row.offset, row.value or b"") for row in shown]
    return FetchResult(
        tp,
        node_id,
        epoch,
        start_s,
        client.world.now,
        offset,
        data.high_watermark,
        tuple(found),
        next_offset,
        data.last_stable_offset,
        is_read_committed,
    )


@lru_cache(maxsize=1 << 14)
def decode_batch(batch: bytes) -> tuple[tuple[int, bytes], ...]:
    """Check a batch's CRC and return its offsets and values. Cached, since all replicas return the same bytes."""
    header = read_header(batch)
    if header.attributes & CONTROL:
        check_crc(batch, header)
        (marker,) = decode_records(batch)
        return ((marker.offset, COMMITTED if marker.key == b"\0\0\0\1" else ABORTED),)
    validate_batch(batch)
    return tuple((row.offset, row.value or b"") for row in decode_records(batch))


class OffsetCommitter(Workload):
    """Uses a group's committed offset as a register: several clients write unique values and read them."""

    def __init__(
        self, client: Client, history: History, group: str, *, number: int, committer_count: int, mean_s: float
    ) -> None:
        super().__init__(client, history)
        self._group = group
        self._number = number
        self._committer_count = committer_count
        self._mean_s = mean_s
        self._count = 0
        self._coordinator: int | None = None

    async def run(self) -> None:
        register = self.history.register(self._group)
        while not self.should_stop:
            await self.sleep(self._mean_s)
            try:
                # Sometimes look up the coordinator again, as a new client would.
                if self._coordinator is None or self.client.random.random() < 0.15:
                    self._coordinator = await self.client.coordinator(self._group)
                if self.client.random.random() < 0.5:
                    await self._write(register)
                else:
                    await self._read(register)
            except TransientError:
                self._coordinator = None
                await self.client.back_off()

    async def _write(self, register: list[RegisterOperation]) -> None:
        self._count += 1
        write = RegisterOperation("write", self._count * self._committer_count + self._number, self.now)
        register.append(write)
        topic = OffsetCommitRequestTopic("t", partitions=[OffsetCommitRequestPartition(0, write.value)])
        response = await self.client.call(
            self._coordinator, "offset_commit", OffsetCommitRequest(self._group, -1, "", topics=[topic])
        )
        code = ErrorCode(response.topics[0].partitions[0].error_code)
        self._check(code, "commit")
        write.end_s, write.is_known = self.now, True

    async def _read(self, register: list[RegisterOperation]) -> None:
        start_s = self.now
        response = await self.client.call(
            self._coordinator, "offset_fetch", OffsetFetchRequest(self._group, [OffsetFetchRequestTopic("t", [0])])
        )
        self._check(ErrorCode(response.error_code), "offset fetch")
        found = response.topics[0].partitions[0]
        self._check(ErrorCode(found.error_code), "offset fetch")
        value = found.committed_offset
        register.append(RegisterOperation("read", max(value, 0), start_s, self.now, is_known=True))

    def _check(self, code: ErrorCode, operation: str) -> None:
        if code is ErrorCode.NONE:
            return
        if not code.is_retriable:
            self.problem(f"{self.client.name}: {operation} failed with {code.name}")
        raise TransientError(code.name)


class StaleCoordinatorReader(Workload):
    """Fetches offsets from nodes that may be stale coordinators: random ones, and those that have just resumed."""

    def __init__(self, client: Client, history: History, groups: Sequence[str], node_ids: Sequence[int]) -> None:
        super().__init__(client, history)
        self.resumed: deque[int] = deque()
        self._groups = groups
        self._node_ids = node_ids

    async def run(self) -> None:
        next_read_s = self.now
        while not self.should_stop:
            await asyncio.sleep(0.005)
            if self.now >= next_read_s:
                next_read_s = self.now + 0.05
                await self._read(self.client.random.choice(self._node_ids), self.client.random.choice(self._groups))
            while self.resumed:
                node_id = self.resumed.popleft()
                for _ in range(4):
                    for group in self._groups:
                        await self._read(node_id, group)
                    await asyncio.sleep(0.01)

    async def _read(self, node_id: int, group: str) -> None:
        start_s = self.now
        request = OffsetFetchRequest(group, [OffsetFetchRequestTopic("t", [0])])
        try:
            response = await self.client.call(node_id, "offset_fetch", request, timeout_s=0.3)
        except TransientError:
            return
        found = response.topics[0].partitions[0] if response.topics else None
        if response.error_code == 0 and found is not None and found.error_code == 0:
            value = max(found.committed_offset, 0)
            self.history.register(group).append(RegisterOperation("read", value, start_s, self.now, is_known=True))


class TopicCreator(Workload):
    """Creates topics in sequence without producing to them."""

    def __init__(self, client: Client, history: History, names: Sequence[str], *, mean_s: float) -> None:
        super().__init__(client, history)
        self._names = names
        self._mean_s = mean_s

    async def run(self) -> None:
        for name in self._names:
            await self.sleep(self._mean_s)
            if self.should_stop:
                return
            await create_topic(self.client, name, 1)
            self.history.created[name] = self.now


async def create_topic(client: Client, name: str, partitions: int, **configs: str) -> None:
    """Create a topic, retrying until a node reports success or that the topic exists."""
    rows = [CreatableTopicConfig(key.replace("_", "."), value) for key, value in configs.items()]
    while True:
        request = CreateTopicsRequest([CreatableTopic(name, partitions, -1, configs=rows)], timeout_ms=2_000)
        try:
            response = await client.call(None, "create_topics", request, timeout_s=3.0)
        except TransientError:
            await client.back_off()
            continue
        code = ErrorCode(response.topics[0].error_code)
        if code in {ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS}:
            return
        if not code.is_retriable:
            client.world.report_problem(
                f"{client.name}: creating {name} failed with {code.name}: {response.topics[0].error_message}"
            )
        await client.back_off()


async def try_fetch_end_offset(client: Client, tp: PartitionKey) -> int | None:
    """Return the high watermark from ListOffsets, or None if the request fails."""
    try:
        node_id, epoch = await client.leader(*tp)
        topic = ListOffsetsTopic(tp[0], [ListOffsetsPartition(tp[1], epoch, LATEST)])
        response = await client.call(node_id, "list_offsets", ListOffsetsRequest(-1, 0, [topic], 1_000))
    except TransientError:
        client.forget_leader(*tp)
        return None
    found = response.topics[0].partitions[0]
    if found.error_code:
        client.forget_leader(*tp)
        await client.back_off()
        return None
    return found.offset


async def read_all(client: Client, tp: PartitionKey, epochs: dict[int, int]) -> list[tuple[int, bytes]]:
    """Read a partition up to its high watermark."""
    found: list[tuple[int, bytes]] = []
    while True:
        end = await try_fetch_end_offset(client, tp)
        if end is None:
            continue
        at = found[-1][0] + 1 if found else 0
        if at >= end:
            return found
        try:
            seen = await fetch(client, tp, at, await client.leader(*tp), epochs)
        except TransientError:
            seen = None
        if seen is None:
            client.forget_leader(*tp)
            await client.back_off()
        else:
            found += seen.records
