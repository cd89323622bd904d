"""Produce: appends record batches to partitions and returns their base offsets.

This is the hot path, so it normally creates no task or timer and does not copy the records: the frame's memory is
passed to the partition. There are two exceptions. A batch that is slow to validate, usually a large compressed one, is
validated in a thread, and a request with very many batches yields to other requests between them. Meanwhile the
connection starts no other request, so batches stay in order. A batch that waits for a writer schema counts as slow.

Each batch first tries the short path of its partition, which accepts it or leaves it to the general rules.

Source: KIP-98 (idempotence), KIP-467 (error messages), KIP-516 (topic ids), KIP-951 (leader hints).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain, islice
from time import perf_counter_ns

import anyio
import anyio.to_thread
import msgspec

from sharding.access.interfaces import Operation, ResourceType
from sharding.api.partitions import (
    NOTHING_RESOLVED,
    AppendResult,
    CheckedBatch,
    PartitionApi,
    ResolvedTopics,
    ShortPaths,
    TxnMembership,
)
from sharding.api.topics import Topic
from sharding.errors import (
    InvalidRecordError,
    InvalidTimestampError,
    OutOfOrderSequenceError,
    OverloadedError,
    StandbyError,
    TimedOutError,
)
from sharding.topics.batch_validation import check_in_thread, check_producible
from sharding.topics.names import NAME_CHARACTERS_MAX
from sharding.topics.throttling import BATCH_DELAY_MS_MAX, compute_delay_ms
from store.encoding.compression import Compression
from store.errors import BatchError, InflatedTooLargeError, UnsupportedCompressionError
from store.records.batches import (
    CODEC_MASK,
    CODEC_POSITION,
    BatchHeader,
    read_header,
    timestamps_and_offsets,
    validate_batch,
)

from ...wire.messages.produce import (
    BatchIndexAndErrorMessage,
    LeaderIdAndEpoch,
    NodeEndpoint,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
    TopicProduceResponse,
)
from ...wire.primitives import ZERO_UUID
from ..authorization import find_denial, hide_topic_name, is_authorized
from ..context import PENDING, RequestContext
from ..error_map import EXPECTED_ERRORS, format_produce_error, to_produce_code
from ..errors import EarlierBatchRejectedError, InvalidAcksError, SilentRejectionError
from ..leader_hints import find_leader_hint, lookup_topic, make_endpoints
from ..pending_retries import SequenceKey

ACKS = frozenset({-1, 0, 1})
ZSTD_FROM = 7
LEADER_HINT_FROM = 10
ADDED_BY_PRODUCE_FROM = 12
RECORD_ERRORS_MAX = 1_000
"""The limit on per-record errors that are reported for a rejected batch."""
INLINE_SCAN_RECORDS_MAX = 500
"""A batch with more records is searched for invalid timestamps in a thread, to avoid blocking the event loop."""
SCAN_INFLATED_BYTES_MAX = 16 << 20
"""A batch that inflates to more is not inflated a second time just to list its rejected records."""
CHECKED_WEIGHT = 8_192
BATCH_WEIGHT = 512
"""The time slice is checked after batches of `CHECKED_WEIGHT` bytes, where each counts this much more than its size.

It is also checked after each batch that is compressed or takes the general path.
"""
WIDE_BATCHES = 5
"""A producer that sends this many batches in a request gathers records while it waits, so its rate does not suffer."""
_NO_RECORDS = memoryview(b"")


def handle(request: ProduceRequest, context: RequestContext) -> object:
    """Append each batch, and respond when all have been committed or rejected. With acks=0 there is no response."""
    operation = _ProduceOperation(context, request.acks, request.timeout_ms, perf_counter_ns())
    if request.transactional_id is not None:
        operation.membership = TxnMembership(request.transactional_id, may_add=context.version >= ADDED_BY_PRODUCE_FROM)
    operation.read_conditions()
    if not operation.try_append_request(request):
        steps = operation.append_all(request)
        for step in steps:
            return _continue(operation, chain([step], steps))
    elif (series := context.series) is not None:
        series.topics = operation.topics
        series.extend(operation.try_append_request, context.time_slice)
        context.server.metrics.requests[context.route.key] += series.joined_count
    return operation.end()


def hurry_if_awaited(request: object, context: RequestContext) -> None:
    """Hurry the commits of a connection's only request, which `handle` has started, unless it has many batches."""
    if not isinstance(request, ProduceRequest) or request.acks == 0 or len(request.topic_data) >= WIDE_BATCHES:
        return
    if sum(len(topic.partition_data) for topic in request.topic_data) >= WIDE_BATCHES:
        return
    resolved = context.node.partitions.get_resolved()
    for topic in request.topic_data:
        writable = resolved[topic.name or topic.topic_id].writable
        for data in topic.partition_data:
            if (partition := writable.get(data.index)) is not None:
                partition.hurry_commit()


def adopt(request: ProduceRequest, name: str, context: RequestContext, started_ns: int) -> Callable[[Exception], None]:
    """Take over a request whose only batch `lone_produce` has appended, and return the callback for its failure."""
    topic = request.topic_data[0]
    data = topic.partition_data[0]
    response = PartitionProduceResponse(data.index, 0, UNFINISHED)
    operation = _ProduceOperation(context, request.acks, request.timeout_ms, started_ns)
    operation.topics.append(TopicProduceResponse(topic.name, topic.topic_id, [response]))
    operation.unfinished_count += 1
    operation.end()
    return _Batch(operation, name, topic.topic_id, data.records or _NO_RECORDS, response).on_done


async def _continue(operation: _ProduceOperation, steps: Iterator[_Batch | None]) -> object:
    """Run the remaining steps of `append_all`."""
    context = operation.context
    deadline_s = anyio.current_time() + context.settings.produce_wait_ms_max / 1000
    for batch in steps:
        if batch is None:
            await context.time_slice.checkpoint()
        else:
            await _append_in_thread(operation, batch, deadline_s)
    return operation.end()


async def _append_in_thread(operation: _ProduceOperation, batch: _Batch, deadline_s: float) -> None:
    """Validate a batch's records in a thread, and then append or reject the batch."""
    context = operation.context
    limiter = context.server.thread_limiter
    checked = None
    try:
        partition, header = batch.resolve(context)
        with anyio.CancelScope(deadline=deadline_s):
            checked = await check_in_thread(partition, batch.content, header, limiter)
        if checked is None:
            raise OverloadedError(
                "Timed out because too many large batches are waiting for validation. Retry the request."
            )
        operation.append(batch, partition, checked, context.server.wall_ms())
    except EXPECTED_ERRORS as error:
        operation.reject_batch(batch, error)
        if isinstance(error, InvalidTimestampError) and checked is not None:
            with anyio.CancelScope(deadline=deadline_s):
                list_errors = partial(_list_record_errors, error, checked.content)
                batch.response.record_errors = await anyio.to_thread.run_sync(list_errors, limiter=limiter)


def _find_request_error(request: ProduceRequest, context: RequestContext) -> Exception | None:
    """Return the error that rejects the entire request (unauthorized transactional id or invalid acks), or None."""
    name = request.transactional_id
    if name is not None:
        denial = find_denial(context, Operation.WRITE, ResourceType.TRANSACTIONAL_ID, name)
        if denial is not None:
            return denial
    if request.acks not in ACKS:
        return InvalidAcksError(f"Invalid acks value {request.acks}. Use -1, 0 or 1.")
    return None


class _Batch(msgspec.Struct, eq=False):
    """The record batch for one partition in a Produce request, and its entry in the response."""

    operation: _ProduceOperation
    topic: str
    topic_id: bytes
    content: memoryview
    response: PartitionProduceResponse
    _header: BatchHeader | None = None

    def on_done(self, outcome: AppendResult | Exception) -> None:
        operation = self.operation
        if operation.context.is_complete:  # the request has already expired
            return
        if isinstance(outcome, AppendResult):
            response = self.response
            response.base_offset = outcome.base_offset
            response.log_append_time_ms = outcome.log_append_time_ms
            response.log_start_offset = outcome.log_start
        else:
            operation.reject_batch(self, outcome)
        operation.unfinished_count -= 1
        if not operation.unfinished_count:
            operation.context.respond(operation.build_response())

    def make_key(self, header: BatchHeader) -> SequenceKey:
        topic = self.topic[:NAME_CHARACTERS_MAX] if self.topic_id == ZERO_UUID else bytes(self.topic_id)
        return topic, self.response.index, header.producer_id, header.producer_epoch

    def resolve(self, context: RequestContext) -> tuple[PartitionApi, BatchHeader]:
        """Look up the batch's partition, validate the batch header, and return both.

        Raises the errors of the partition lookup and of `store.records.batches.validate_batch`.
        """
        node = context.server.node
        partition = node.partitions.get(lookup_topic(node.topics, self.topic, self.topic_id), self.response.index)
        check_producible(partition.topic)
        header = self._header
        if header is None:
            header = validate_batch(self.content)
            if context.route.version < ZSTD_FROM and header.codec is Compression.ZSTD:
                raise UnsupportedCompressionError(
                    f"zstd compression requires Produce version {ZSTD_FROM} or later, but the request has version"
                    f" {context.version}."
                )
            self._header = header
        return partition, header


class _ProduceOperation(msgspec.Struct, eq=False):
    """Collects the partition results of one Produce request, and responds when all are known or the request expires.

    `unfinished_count` counts the pending appends, plus one for the handler until it calls `end`.
    """

    context: RequestContext
    acks: int
    timeout_ms: int
    started_ns: int
    membership: TxnMembership | None = None
    topics: list[TopicProduceResponse] = []
    unfinished_count: int = 1
    has_rejection: bool = False
    is_transaction_aborted: bool = False
    throttle_ms: int = 0
    leaders: frozenset[int] = frozenset()
    # The conditions under which batches are appended. They hold until the request yields to the event loop.
    now_ms: int = 0
    resolved: ResolvedTopics = NOTHING_RESOLVED
    is_guarded: bool = False
    needs_care: bool = False

    def append_all(self, request: ProduceRequest) -> Iterator[_Batch | None]:
        """Append or reject the batches in order. Yield one that needs a thread, and None when the time slice ends."""
        context, acks, client_id = self.context, self.acks, self.context.client_id
        request_error = None if self.membership is None and acks in ACKS else _find_request_error(request, context)
        weight = 0
        for topic_data in request.topic_data:
            responses: list[PartitionProduceResponse] = []
            topic_id = topic_data.topic_id
            self.topics.append(TopicProduceResponse(topic_data.name, topic_id, responses))
            known = self.resolved[topic_data.name or topic_id]
            name, error = known.name, None
            if self.is_guarded or not name:
                name, error = self._open_topic(topic_data, name, request_error)
            for data in topic_data.partition_data:
                if weight >= CHECKED_WEIGHT:
                    weight = 0
                    if context.time_slice.is_exhausted:
                        yield None
                        known = self.read_conditions()[topic_data.name or topic_id]
                responses.append(response := PartitionProduceResponse(data.index, 0, UNFINISHED))
                batch = _Batch(self, name, topic_id, content := data.records or _NO_RECORDS, response)
                weight += BATCH_WEIGHT + len(content)
                if error is not None:
                    self.reject_batch(batch, error)
                elif (
                    (partition := known.writable.get(data.index)) is not None
                    and (not self.needs_care or self._is_ordinary(batch, partition))
                    and partition.try_append(content, acks, self.now_ms, batch.on_done, client_id)
                ):
                    self.unfinished_count += 1
                    weight += CHECKED_WEIGHT * (content[CODEC_POSITION] & CODEC_MASK)
                else:
                    weight = CHECKED_WEIGHT
                    if not self.try_append_inline(batch, self.now_ms):
                        yield batch
                        known = self.read_conditions()[topic_data.name or topic_id]

    def try_append_request(self, request: ProduceRequest) -> bool:
        """Append a request with exactly one batch on the short path, or return False."""
        if len(request.topic_data) != 1 or len((topic_data := request.topic_data[0]).partition_data) != 1:
            return False
        context, data = self.context, topic_data.partition_data[0]
        known = self.resolved[topic_data.name or topic_data.topic_id]
        response = PartitionProduceResponse(data.index, 0, UNFINISHED)
        batch = _Batch(self, known.name, topic_data.topic_id, data.records or _NO_RECORDS, response)
        if (
            (partition := known.writable.get(data.index)) is None
            or (self.is_guarded and not is_authorized(context, Operation.WRITE, ResourceType.TOPIC, known.name))
            or (self.needs_care and not self._is_ordinary(batch, partition))
            or not partition.try_append(batch.content, self.acks, self.now_ms, batch.on_done, context.client_id)
        ):
            return False
        self.topics.append(TopicProduceResponse(topic_data.name, topic_data.topic_id, [response]))
        self.unfinished_count += 1
        return True

    def read_conditions(self) -> ResolvedTopics:
        context, server = self.context, self.context.server
        self.now_ms, self.is_guarded = server.wall_ms(), server.node.access.has_acls
        self.needs_care = context.route.version < ZSTD_FROM or context.connection.retries.end_ms > server.now_ms()
        is_ordinary = self.membership is None and self.acks in {-1, 1}
        self.resolved = server.node.partitions.get_resolved() if is_ordinary else NOTHING_RESOLVED
        return self.resolved

    def _is_ordinary(self, batch: _Batch, partition: ShortPaths) -> bool:
        """Return whether a batch passes the rules for old versions, and for connections with recent rejections."""
        try:
            header = read_header(batch.content)
            self._check_not_overtaking(batch, partition, header)
            is_zstd = header.codec is Compression.ZSTD
        except EXPECTED_ERRORS:
            return False
        return self.context.version >= ZSTD_FROM or not is_zstd

    def _open_topic(
        self, topic_data: TopicProduceData, name: str, error: Exception | None
    ) -> tuple[str, Exception | None]:
        """Return a topic's name, which is looked up unless given, and the error for all of its batches or None."""
        context, has_id = self.context, topic_data.topic_id != ZERO_UUID
        if not (name := name or topic_data.name) and has_id:
            try:
                name = lookup_topic(context.node.topics, name, topic_data.topic_id).name
            except EXPECTED_ERRORS as unknown:
                return name, error or unknown
        if error is None and (denial := find_denial(context, Operation.WRITE, ResourceType.TOPIC, name)) is not None:
            return name, hide_topic_name(context, denial, name) if has_id else denial
        return name, error

    def try_append_inline(self, batch: _Batch, now_ms: int) -> bool:
        """Append or reject a batch. Return False, having done nothing, if validating it would block the event loop."""
        checked = None
        try:
            partition, header = batch.resolve(self.context)
            checked = partition.check_records(batch.content, header, is_brief=True)
            if checked is None:
                return False
            self.append(batch, partition, checked, now_ms)
        except InvalidTimestampError as error:
            if read_header(batch.content).record_count > INLINE_SCAN_RECORDS_MAX:
                return False
            self.reject_batch(batch, error)
            batch.response.record_errors = _list_record_errors(
                error, batch.content if checked is None else checked.content
            )
        except EXPECTED_ERRORS as error:
            self.reject_batch(batch, error)
        return True

    def append(self, batch: _Batch, partition: PartitionApi, checked: CheckedBatch, now_ms: int) -> None:
        """Pass a validated batch to its partition. Raises if the partition does not admit it."""
        client_id, membership = self.context.client_id, self.membership
        if checked.header.base_sequence > 0:
            self._check_not_overtaking(batch, partition, checked.header)
        if partition.record_delay_ms:
            self._throttle(compute_delay_ms(partition, checked.header.record_count))
        if self.acks == 0:
            self.context.connection.note_unacknowledged_write()
            partition.append(
                checked, acks=0, now_ms=now_ms, on_done=_ignore, client_id=client_id, membership=membership
            )
            return
        partition.append(
            checked, acks=self.acks, now_ms=now_ms, on_done=batch.on_done, client_id=client_id, membership=membership
        )
        self.unfinished_count += 1

    def _throttle(self, delay_ms: int) -> None:
        """Mute the connection now, because its pipelined requests would otherwise start before the response."""
        self.throttle_ms = min(self.throttle_ms + delay_ms, BATCH_DELAY_MS_MAX)
        self.context.connection.mute(self.throttle_ms)
        if self.context.usage is not None:
            self.context.usage.wait_ms = self.throttle_ms

    def end(self) -> object:
        """Finish the handler after all batches were appended or rejected. Return the response, or `PENDING`.

        Raises SilentRejectionError if a batch with acks=0 was rejected.
        """
        if self.acks == 0:
            self._end_without_response()
            return PENDING
        self.unfinished_count -= 1
        if not self.unfinished_count:
            return self.build_response()
        context = self.context
        server = context.server
        context.expires_ms = server.now_ms() + min(self.timeout_ms, server.settings.produce_wait_ms_max)
        context.expire = self._expire
        return PENDING

    def _check_not_overtaking(self, batch: _Batch, partition: PartitionApi, header: BatchHeader) -> None:
        """Raise EarlierBatchRejectedError if an earlier batch of an unknown producer is still to be retried."""
        rejected = self.context.connection.retries.find(batch.make_key(header), self.context.server.now_ms())
        if (
            rejected is not None
            and rejected < header.base_sequence
            and not partition.knows_producer(header.producer_id)
        ):
            raise EarlierBatchRejectedError

    def reject_batch(self, batch: _Batch, error: Exception) -> None:
        """Reject a batch, with a retriable error if it is out of order only because its predecessor was rejected."""
        if isinstance(error, StandbyError) and self.membership is not None and not self.is_transaction_aborted:
            if self.context.run(self._abort_and_reject(self.membership.transactional_id, batch, error)):
                self.unfinished_count += 1
                return
            error = OverloadedError("The node has too many requests in progress. Retry.")
        try:
            header = read_header(batch.content)
        except BatchError:
            header = None
        if header is not None and header.producer_id >= 0 and not isinstance(error, EarlierBatchRejectedError):
            retries, key, now_ms = self.context.connection.retries, batch.make_key(header), self.context.server.now_ms()
            if isinstance(error, OutOfOrderSequenceError) and retries.find(key, now_ms) is not None:
                error = EarlierBatchRejectedError()
            elif to_produce_code(error, self.context.version).is_retriable:
                retries.add(key, header.base_sequence, now_ms)
                self.needs_care = True
        self.reject(batch.topic, batch.response, error)

    async def _abort_and_reject(self, transactional_id: str, batch: _Batch, error: StandbyError) -> None:
        """Abort a transaction before its producer learns of the rejection, because aiokafka would commit the rest."""
        try:
            await self.context.node.transaction_admin.abort_open(transactional_id)
        except EXPECTED_ERRORS as retriable:
            batch.on_done(retriable)
        else:
            self.is_transaction_aborted = True
            batch.on_done(error)

    def reject(self, name: str, response: PartitionProduceResponse, error: Exception) -> None:
        self.has_rejection = True
        response.error_code = self.context.reject_batch(error)
        response.error_message = format_produce_error(error, response.error_code)
        response.base_offset = -1
        if isinstance(error, InvalidRecordError):
            rows = error.rows[:RECORD_ERRORS_MAX]
            response.record_errors = [BatchIndexAndErrorMessage(row, response.error_message) for row in rows]
        if self.context.version >= LEADER_HINT_FROM:
            self._add_leader_hint(name, response, error)

    def _add_leader_hint(self, name: str, response: PartitionProduceResponse, error: Exception) -> None:
        """Add the partition's current leader to an error response, which saves the client a Metadata request."""
        node = self.context.node
        try:
            topic: Topic = node.topics.get(name)
        except EXPECTED_ERRORS:
            return
        if (leader := find_leader_hint(node, error, topic, response.index)) is not None:
            response.current_leader = LeaderIdAndEpoch(leader.node_id, leader.epoch)
            self.leaders |= {leader.node_id}

    def _expire(self) -> None:
        """Respond with REQUEST_TIMED_OUT for the batches that are not committed yet. They may still commit later."""
        timeout = TimedOutError("Timed out waiting for the batch to commit. It may still be committed.")
        for topic in self.topics:
            for response in topic.partition_responses:
                if response.base_offset == UNFINISHED:
                    self.reject(topic.name, response, timeout)
        self.context.respond(self.build_response())

    def _end_without_response(self) -> None:
        if self.has_rejection:
            rejected = next(r for topic in self.topics for r in topic.partition_responses if r.error_code)
            raise SilentRejectionError(f"error code {rejected.error_code}: {rejected.error_message}")
        self.context.skip_response()

    def build_response(self) -> ProduceResponse:
        series = self.context.series
        count = 1 if series is None else 1 + series.joined_count
        self.context.server.metrics.produces.add(perf_counter_ns() - self.started_ns, count)
        response = ProduceResponse(self.topics, self.throttle_ms)
        if self.leaders:
            response.node_endpoints = make_endpoints(self.context, self.leaders, NodeEndpoint)
        return response


UNFINISHED = -2
"""The placeholder base offset of a partition whose result is not known yet. It is never sent."""


def _list_record_errors(error: InvalidTimestampError, batch: memoryview) -> list[BatchIndexAndErrorMessage]:
    """Return a per-record error for each record in the batch that has an invalid timestamp, up to the limit."""
    if error.find_fault is None:
        return []
    try:
        timestamps, _ = timestamps_and_offsets(batch, read_header(batch), SCAN_INFLATED_BYTES_MAX)
    except InflatedTooLargeError:
        return []
    messages = ((index, error.find_fault(timestamp)) for index, timestamp in enumerate(timestamps.tolist()))
    errors = (BatchIndexAndErrorMessage(index, message) for index, message in messages if message is not None)
    return list(islice(errors, RECORD_ERRORS_MAX))


def _ignore(outcome: AppendResult | Exception) -> None:
    """Discard the result of an append with acks=0."""
