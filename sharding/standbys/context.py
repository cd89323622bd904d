"""The services of a node that both sides of a standby use, and the small helpers that they share."""

import asyncio
from collections.abc import Awaitable, Iterable
from typing import Final, Protocol, TypeVar

import msgspec

from ..api.erasures import ErasuresApi
from ..api.materialized import MaterializedApi
from ..api.mirrors import MirrorsApi
from ..api.streams import StreamsApi
from ..api.topics import TopicAdminApi, TopicsApi
from ..backups.cut_readings import CutReader
from ..backups.cuts import CutService
from ..backups.service import BackupService
from ..buffers.service import BufferService
from ..cluster.catalog import Catalog, TopicRecord
from ..cluster.metadata_changes import MetadataChanges
from ..cluster.shard_access import ShardAccess
from ..errors import InvalidRequestError, ShardingError
from ..remote.service import RemoteService
from ..services.partitions import PartitionService
from ..shards.commands.command import Command
from ..streams.time_services import TimeServices
from ..topics.names import INTERNAL_NAMES
from ..transactions.transaction_coordinator import TransactionCoordinator

CONCURRENT_CALLS_MAX: Final = 32
GONE_BACK: Final = "The primary may have been reset to an older state"

T = TypeVar("T")


class StandbyNode(Protocol):
    """`sharding.node.Node` implements it."""

    @property
    def cluster_id(self) -> str: ...
    @property
    def shard_access(self) -> ShardAccess: ...
    @property
    def time(self) -> TimeServices: ...
    @property
    def topics(self) -> TopicsApi: ...
    @property
    def topic_admin(self) -> TopicAdminApi: ...
    @property
    def partitions(self) -> PartitionService: ...
    @property
    def streams(self) -> StreamsApi: ...
    @property
    def buffers(self) -> BufferService: ...
    @property
    def remote(self) -> RemoteService: ...
    @property
    def backups(self) -> BackupService: ...
    @property
    def cuts(self) -> CutService: ...
    @property
    def cut_reader(self) -> CutReader: ...
    @property
    def mirrors(self) -> MirrorsApi: ...
    @property
    def erasures(self) -> ErasuresApi: ...
    @property
    def materialized(self) -> MaterializedApi: ...
    @property
    def transactions(self) -> TransactionCoordinator: ...


def list_user_topics(catalog: Catalog) -> list[TopicRecord]:
    """Return the topics by name, except those that each cluster keeps for itself."""
    return [topic for topic in catalog.topics_by_name() if topic.name not in INTERNAL_NAMES]


async def submit(changes: MetadataChanges, command: Command) -> object:
    """Commit a repeatable command to the catalog, and raise its error."""
    if isinstance(result := await changes.submit(command, may_repeat=True), ShardingError):
        raise result
    return result


async def gather_outcomes(calls: Iterable[Awaitable[T]]) -> list[T | ShardingError]:
    """Run calls concurrently, within a limit, and return the result or the ShardingError of each."""
    limit = asyncio.Semaphore(CONCURRENT_CALLS_MAX)

    async def run(call: Awaitable[T]) -> T | ShardingError:
        async with limit:
            try:
                return await call
            except ShardingError as error:
                return error

    return await asyncio.gather(*map(run, calls))


def decode_message(content: bytes | memoryview, kind: type[T]) -> T:
    """Decode a message that the client has carried. Raises: InvalidRequestError."""
    try:
        return msgspec.msgpack.decode(content, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise InvalidRequestError(f"The message does not come from a cluster of this release: {error}") from error
