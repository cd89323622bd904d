"""An operator's access to the simulated cluster: the real commands, the HTTP API and Kafka requests.

Requests are retried until they succeed. The scenario limits how long that may take once the faults have ended.
"""

import asyncio
import io
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from http import HTTPStatus
from typing import NamedTuple

import click
import orjson

from gateway.wire.error_codes import ErrorCode
from gateway.wire.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from gateway.wire.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from store.model.events import Record
from store.records.batches import split_batches
from tests.support.transactions import filter_committed
from timesplit.clients.http_api import API, Body, HttpClient, ProblemError
from timesplit.clients.node_client import RetriableError
from timesplit.errors import NodeUnreachableError

from ..blocking_clients import run_blocking
from ..client import Client, TransientError
from ..cluster import Cluster
from ..history import PartitionKey
from ..process import HTTP_PORT, NodeProcess
from .model import Row

EARLIEST, LATEST = -2, -1
HTTP_TIMEOUT_S = 3.0
RETIREMENT_S = 1.0
# A node whose catalog is behind does not know a new topic yet, and a full disk is one of the injected faults.
TRANSIENT_STATUSES = frozenset(
    {
        HTTPStatus.NOT_FOUND,
        HTTPStatus.TOO_MANY_REQUESTS,
        HTTPStatus.SERVICE_UNAVAILABLE,
        HTTPStatus.GATEWAY_TIMEOUT,
        HTTPStatus.INSUFFICIENT_STORAGE,
    }
)


class Partition(NamedTuple):
    """The committed records of a partition, as a consumer reads them."""

    log_start: int
    end: int
    records: list[Record]


class Admin:
    """All methods run in the loop of `client`."""

    def __init__(self, client: Client, cluster: Cluster) -> None:
        self.client = client
        self._cluster = cluster

    async def run_command(self, command: click.Command, *arguments: str) -> tuple[int, dict]:
        """Run a command with `--json` and return its exit code and output. Start it again if its node is retired."""
        while True:
            output = io.TextIOWrapper(io.BytesIO(), write_through=True)
            argv = [*arguments, "--json", "--http", address := await self._pick_address()]
            self.client.world.trace("command", command.name)
            try:
                async with self._interrupt_on_retirement(address):
                    code = await run_blocking(lambda argv=argv: command.main(argv, standalone_mode=False), output)
            except RetriableError, TimeoutError:
                # A command gives up at once if its first request fails.
                await self.client.back_off()
            else:
                return code or 0, orjson.loads(output.buffer.getvalue())

    async def request(self, method: str, path: str, body: object = None, **query: str) -> dict:
        """Send an HTTP request to any node. Raises `ProblemError` if a node rejects it permanently."""
        content = None if body is None else Body(orjson.dumps(body))
        while True:
            http = HttpClient(await self._pick_address(), HTTP_TIMEOUT_S)
            try:
                response = await run_blocking(
                    lambda http=http: http.request(method, API + path, query=query, body=content)
                )
            except NodeUnreachableError:
                pass
            except ProblemError as error:
                if error.status not in TRANSIENT_STATUSES:
                    raise
                self.client.world.trace("rejected", path, error.status, error.title)
            else:
                return orjson.loads(response) if response else {}
            await self.client.back_off(0.3)

    async def query_events(self, topic: str, **query: str) -> list[dict]:
        return (await self.request("GET", f"/topics/{topic}/events", format="json", **query))["rows"]

    async def call_leader(
        self, tp: PartitionKey, api: str, request: object, get_result: Callable, *accepted: ErrorCode
    ):
        """Send a Kafka request to the leader of a partition and return its result for that partition."""
        while True:
            try:
                node_id, _ = await self.client.leader(*tp)
                result = get_result(await self.client.call(node_id, api, request))
                if (code := ErrorCode(result.error_code)) is ErrorCode.NONE or code in accepted:
                    return result
                assert code.is_retriable, f"{api} of {tp} failed with {code.name}"
            except TransientError:
                pass
            self.client.forget_leader(*tp)
            await self.client.back_off()

    async def call_coordinator(self, group: str, api: str, request: object):
        """Send an OffsetCommit or OffsetFetch request to the coordinator of a group."""
        while True:
            try:
                response = await self.client.call(await self.client.coordinator(group), api, request)
                codes = [one.error_code for topic in response.topics for one in topic.partitions]
                if not (code := ErrorCode(getattr(response, "error_code", 0) or max(codes, default=0))):
                    return response
                assert code.is_retriable, f"{api} of group {group} failed with {code.name}"
            except TransientError:
                pass
            await self.client.back_off()

    async def list_offset(self, tp: PartitionKey, timestamp: int, *, is_stable: bool = False) -> int:
        topic = ListOffsetsTopic(tp[0], [ListOffsetsPartition(tp[1], -1, timestamp)])
        request = ListOffsetsRequest(-1, int(is_stable), [topic], 1_000)
        return (await self.call_leader(tp, "list_offsets", request, lambda one: one.topics[0].partitions[0])).offset

    async def read_partition(self, tp: PartitionKey) -> Partition:
        """Read from the log start to the last stable offset, and start again if retention overtakes the read."""
        log_start = offset = await self.list_offset(tp, EARLIEST)
        end = await self.list_offset(tp, LATEST, is_stable=True)
        records: list[Record] = []
        while offset < end:
            topic = FetchTopic(tp[0], partitions=[FetchPartition(tp[1], -1, offset, partition_max_bytes=1 << 20)])
            request = FetchRequest(max_wait_ms=100, min_bytes=1, max_bytes=1 << 20, isolation_level=1, topics=[topic])
            data = await self.call_leader(
                tp, "fetch", request, lambda one: one.responses[0].partitions[0], ErrorCode.OFFSET_OUT_OF_RANGE
            )
            if data.error_code:
                await self.client.back_off()
                log_start = offset = await self.list_offset(tp, EARLIEST)
                records.clear()
                continue
            batches = memoryview(bytes(data.records or b""))
            records += filter_committed(batches, data.aborted_transactions or (), offset)[0]
            offset = max((header.last_offset + 1 for _, header in split_batches(batches)), default=offset)
        return Partition(log_start, end, records)

    @asynccontextmanager
    async def _interrupt_on_retirement(self, address: str) -> AsyncIterator[None]:
        """Raise TimeoutError if the node at an address is taken out of service, for which a command would wait."""

        def interrupt(process: NodeProcess) -> None:
            if address.startswith(f"{process.host_name}:") and not timeout.expired():
                timeout.reschedule(self.client.world.now + RETIREMENT_S)

        async with asyncio.timeout(None) as timeout:
            self._cluster.on_retired.append(interrupt)
            try:
                yield
            finally:
                self._cluster.on_retired.remove(interrupt)

    async def _pick_address(self) -> str:
        while not (up := [process for process in self._cluster.processes if process.is_up]):
            await self.client.back_off()
        return f"{self.client.random.choice(up).host_name}:{HTTP_PORT}"


def event_to_row(event: Mapping) -> Row:
    value = None if event["_value"] is None else event["_value"].encode()
    return Row(event["_partition"], event["_offset"], event["_ts"], event["_key"].encode(), value)


def record_to_row(partition: int, record: Record) -> Row:
    return Row(partition, record.offset, record.timestamp_ms, record.key, record.value)
