"""Bootstrapping or joining a cluster, with RPCs that are sent by address before any peer link exists.

A request is `u8 kind` followed by msgpack. STATUS returns the node's `bootstrap_rules.BootstrapStatus`. JOIN
(`JoinRequest`, `JoinResponse`) asks to add the sender to the receiver's cluster. Every node responds from the moment it
starts, but JOIN needs a working cluster, so a node without one rejects it with a retriable error.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from itertools import cycle
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

import anyio.to_thread
import msgspec

from ..clock import pause
from ..errors import CallRefusedError, FormatRefusedError, FoundingRefusedError, MalformedFrameError, RaftError
from ..interfaces import NodeId
from ..observers import AsyncObservers
from ..storage.data_directory import DataDirectory, save_cluster, save_promise
from .bootstrap_rules import BootstrapStatus, Join, PromiseStep, RecordClusterStep, RejectStep, WaitStep, next_step
from .handshake import Handshake
from .interfaces import PeerAddress

if TYPE_CHECKING:
    from ..clock import Clock

STATUS_TIMEOUT_MS: Final = 1_000
JOIN_TIMEOUT_MS: Final = 12_000
PAUSE_MS: Final = 100
LOG_EVERY_MS: Final = 5_000

NOT_READY: Final = "NotReady"
NODE_ID_TAKEN: Final = "NodeIdTaken"
FOREIGN_CLUSTER: Final = "ForeignCluster"
FATAL_ERROR_CODES: Final = frozenset({NODE_ID_TAKEN, FOREIGN_CLUSTER})

T = TypeVar("T")


class BootstrapRpcKind(IntEnum):
    STATUS = 1
    JOIN = 2


class JoinRequest(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """A request to join a cluster. Peers reach the node at `peer_host` and `peer_port`; `host` labels its machine.

    With `needs_peers`, the node knows no other address, so a member of the cluster prefers stale ones to none.
    """

    peer_host: str
    peer_port: int
    host: str
    rack: str = ""
    needs_peers: bool = False


class KnownNode(msgspec.Struct, frozen=True, array_like=True):
    node_id: NodeId
    disk_id: str
    host: str
    port: int


class JoinResponse(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    cluster_id: str
    nodes: tuple[KnownNode, ...]


@dataclass(frozen=True, slots=True)
class _Obstacle:
    text: str
    logged_ms: int


class BootstrapClient(Protocol):
    """Sends bootstrap RPCs. `tcp.TcpLinks` implements this."""

    async def send_request(self, address: PeerAddress, request_body: bytes, timeout_ms: int) -> memoryview:
        """Send one request to the node at `address` and return its response.

        Raises: CallRefusedError, GreetingRefusedError, OSError.
        """
        ...


@dataclass(slots=True)
class Bootstrapper:
    """Bootstraps or joins a cluster, records the result in the data directory, and serves bootstrap RPCs.

    `members` is the `--members` list, or empty. `on_join` has one subscriber while this node is in a cluster. The
    handshake that it gets has either no cluster id or this cluster's.
    """

    directory: DataDirectory
    members: Mapping[NodeId, PeerAddress]
    client: BootstrapClient
    clock: Clock
    logger: logging.Logger
    on_join: AsyncObservers[[Handshake, JoinRequest], JoinResponse] = field(
        default_factory=AsyncObservers[[Handshake, JoinRequest], JoinResponse]
    )
    # The members' addresses at which a node responded to the last request.
    _responding: set[PeerAddress] = field(default_factory=set[PeerAddress], init=False)
    # Why this node cannot join through an address, or for None, why it cannot bootstrap.
    _obstacles: dict[PeerAddress | None, _Obstacle] = field(
        default_factory=dict[PeerAddress | None, _Obstacle], init=False
    )

    @property
    def status(self) -> BootstrapStatus:
        return BootstrapStatus(
            node_id=self.directory.node_id,
            disk_id=self.directory.disk_id,
            cluster_id=self.directory.cluster_id,
            founders=self.directory.founders,
            members=tuple(sorted(self.members)),
        )

    def list_silent_members(self) -> list[int]:
        """Return the ids of the other members that have not responded to the last request of `bootstrap` or `join`."""
        others = (node for node in sorted(self.members) if node != self.directory.node_id)
        return [int(node) for node in others if self.members[node] not in self._responding]

    def list_obstacles(self) -> list[str]:
        """Return a sentence for each reason why `bootstrap` or `join` is waiting, other than the silent members."""
        silent: set[PeerAddress | None] = {self.members[NodeId(node)] for node in self.list_silent_members()}
        if silent:
            silent.add(None)  # A bootstrap waits for them before anything else.
        return [obstacle.text for address, obstacle in self._obstacles.items() if address not in silent]

    async def handle_request(self, handshake: Handshake, request_body: memoryview) -> bytes:
        """Serve a STATUS or JOIN request. This is a `bootstrap_rpc.BootstrapHandler`."""
        kind, body = request_body[:1], request_body[1:]
        if bytes(kind) == bytes((BootstrapRpcKind.STATUS,)):
            return msgspec.msgpack.encode(self.status)
        if bytes(kind) != bytes((BootstrapRpcKind.JOIN,)):
            raise CallRefusedError("NotServed", "This node does not support that kind of bootstrap request.")
        if not self.on_join and not self.directory.cluster_id:
            text = f"Node {self.directory.node_id} belongs to no cluster yet, because its data directory is empty."
            raise CallRefusedError(NOT_READY, text)
        if not self.on_join:
            raise CallRefusedError(
                NOT_READY, f"Node {self.directory.node_id} is not serving in a cluster at the moment."
            )
        if handshake.cluster_id not in {"", self.directory.cluster_id}:
            text = (
                f"Node {handshake.node_id} belongs to cluster {handshake.cluster_id}, not to cluster"
                f" {self.directory.cluster_id}."
            )
            raise CallRefusedError(FOREIGN_CLUSTER, text)
        (response,) = await self.on_join(handshake, _decode(body, JoinRequest))
        return msgspec.msgpack.encode(response)

    async def bootstrap(self) -> DataDirectory | Join:
        """Bootstrap the cluster of the members list, or discover that it exists.

        This waits indefinitely for the others.
        Return `Join` if the cluster was bootstrapped without this disk. Raises: FoundingRefusedError (retrying will not
        help), OSError (the directory cannot be written).
        """
        statuses: dict[NodeId, BootstrapStatus] = {}
        while True:
            step = next_step(self.status, statuses)
            match step:
                case RejectStep(reason):
                    raise FoundingRefusedError(
                        f"Cannot bootstrap a cluster with the data directory {self.directory.path}: {reason}."
                    )
                case PromiseStep(founders):
                    await self._note(lambda founders=founders: save_promise(self.directory, founders))
                case RecordClusterStep(cluster_id, founders):
                    if not self.directory.cluster_id:
                        await self._note(lambda: save_cluster(self.directory, cluster_id, founders))
                        log_bootstrap(self.logger, self.directory)
                    return self.directory
                case Join(cluster_id):
                    self.logger.warning(
                        "The data directory %s is empty and cluster %s already exists, so node %d joins it with a"
                        " new disk.",
                        self.directory.path,
                        cluster_id,
                        self.directory.node_id,
                    )
                    return step
                case WaitStep(reason):
                    self._report_obstacle(None, f"Bootstrapping the cluster: {reason}.")
                    await pause(self.clock, PAUSE_MS)
                    statuses |= await self._probe_members()

    async def join(self, addresses: Sequence[PeerAddress], request: JoinRequest, cluster_id: str = "") -> JoinResponse:
        """Join the cluster of one of the nodes at `addresses`, retrying until one of them accepts the request.

        An existing member that only needs to find its peers again may be required for their quorum, so it continues as
        soon as it reaches any node of its cluster. With `cluster_id`, nodes of other clusters are skipped. Raises:
        FoundingRefusedError, OSError.
        """
        if self.directory.founders and not self.directory.cluster_id:
            raise FoundingRefusedError(
                f"The data directory {self.directory.path} has started to bootstrap a cluster. Start the node with"
                " --members to finish that."
            )
        request_body = bytes((BootstrapRpcKind.JOIN,)) + msgspec.msgpack.encode(request)
        self._obstacles.clear()
        for address in cycle(addresses):
            if cluster_id and not await self._is_in_cluster(address, cluster_id):
                await pause(self.clock, PAUSE_MS)
                continue
            try:
                response = _decode(await self.client.send_request(address, request_body, JOIN_TIMEOUT_MS), JoinResponse)
            except CallRefusedError as error:
                if error.code in FATAL_ERROR_CODES:
                    raise FoundingRefusedError(
                        f"Cannot join the cluster with the data directory {self.directory.path}: {error.text}"
                    ) from error
                self._report_join_obstacle(address, str(error))
                if self.directory.cluster_id and (known := await self._find_cluster_member(address)) is not None:
                    return JoinResponse(cluster_id=self.directory.cluster_id, nodes=(known,))
            except FormatRefusedError as error:
                raise FoundingRefusedError(
                    f"Cannot join the cluster with the data directory {self.directory.path}: {error}"
                ) from error
            except OSError:
                self._report_join_obstacle(address, "no node responds there.")  # the client logs the cause
            except RaftError as error:
                self._report_join_obstacle(address, str(error))
            else:
                return await self._record_join(response)
            await pause(self.clock, PAUSE_MS)
        raise AssertionError("At least one address is required to join a cluster.")

    async def _is_in_cluster(self, address: PeerAddress, cluster_id: str) -> bool:
        """Return whether the member at `address` belongs to this cluster, and otherwise report why not."""
        remote = await self._probe_member(address)
        if remote is None:
            self._report_join_obstacle(address, "no node responds there.")
        elif not remote.cluster_id:
            self._report_join_obstacle(address, f"the data directory of node {remote.node_id} is empty too.")
        elif remote.cluster_id != cluster_id:
            self._report_join_obstacle(
                address,
                f"node {remote.node_id} belongs to cluster {remote.cluster_id}, and this node waits for cluster"
                f" {cluster_id}. If `timesplit recover` made that cluster, restart this node with"
                f" --join {address.host}:{address.port} instead of --members.",
            )
        return remote is not None and remote.cluster_id == cluster_id

    async def _record_join(self, response: JoinResponse) -> JoinResponse:
        if not self.directory.cluster_id:
            await self._note(lambda: save_cluster(self.directory, response.cluster_id))
        elif self.directory.cluster_id != response.cluster_id:
            ours = self.directory.cluster_id
            raise FoundingRefusedError(
                f"The data directory {self.directory.path} belongs to cluster {ours}, so it cannot join cluster"
                f" {response.cluster_id}."
            )
        return response

    async def _probe_members(self) -> dict[NodeId, BootstrapStatus]:
        others = [node for node in self.members if node != self.directory.node_id]
        responses = await asyncio.gather(*(self._probe_member(self.members[node]) for node in others))
        return {node: answer for node, answer in zip(others, responses, strict=True) if answer is not None}

    async def _find_cluster_member(self, address: PeerAddress) -> KnownNode | None:
        """Return the node at `address` if it is another member of this node's cluster."""
        remote = await self.probe(address)
        if remote is None or remote.cluster_id != self.directory.cluster_id or remote.node_id == self.directory.node_id:
            return None
        return KnownNode(remote.node_id, remote.disk_id, address.host, address.port)

    async def _probe_member(self, address: PeerAddress) -> BootstrapStatus | None:
        status = await self.probe(address)
        if status is None:
            self._responding.discard(address)
        else:
            self._responding.add(address)
        return status

    async def probe(self, address: PeerAddress) -> BootstrapStatus | None:
        """Return the identity of the node at a peer address, or None if no node responds."""
        try:
            response = await self.client.send_request(address, bytes((BootstrapRpcKind.STATUS,)), STATUS_TIMEOUT_MS)
            return _decode(response, BootstrapStatus)
        except (RaftError, OSError) as error:
            self.logger.debug("Cannot get the bootstrap status of %s:%d: %r", address.host, address.port, error)
            return None

    async def _note(self, write: Callable[[], DataDirectory]) -> None:
        # `status` is derived from `self.directory`, so no peer sees the change before it is durable.
        self.directory = await anyio.to_thread.run_sync(write)

    def _report_join_obstacle(self, address: PeerAddress, cause: str) -> None:
        self._report_obstacle(address, f"Cannot join the cluster through {address.host}:{address.port} yet: {cause}")

    def _report_obstacle(self, address: PeerAddress | None, text: str) -> None:
        """Keep the text for `list_obstacles`, and log it when it changes and every `LOG_EVERY_MS`."""
        now_ms = self.clock.now_ms()
        known = self._obstacles.get(address)
        if known is None or text != known.text or now_ms - known.logged_ms >= LOG_EVERY_MS:
            self._obstacles[address] = _Obstacle(text, now_ms)
            self.logger.info("%s", text)


def log_bootstrap(logger: logging.Logger, directory: DataDirectory) -> None:
    """Report a new cluster. A single node whose id is not 1 was probably meant to be a member of an existing one."""
    founders = [peer.node_id for peer in directory.founders]
    if len(founders) == 1 and directory.node_id != 1:
        logger.warning(
            "Node %d bootstrapped the new single-node cluster %s, because its data directory was empty. If it"
            " should be a member of an existing cluster, stop it now, empty %s and start it with --members or"
            " --join. That deletes any data that clients have written to the new cluster.",
            directory.node_id,
            directory.cluster_id,
            directory.path,
        )
    else:
        logger.info("Bootstrapped the new cluster %s with the nodes %s.", directory.cluster_id, founders)


def _decode(body: memoryview, kind: type[T]) -> T:
    """Decode a msgpack request or response. Raises: MalformedFrameError."""
    try:
        return msgspec.msgpack.decode(body, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise MalformedFrameError(f"cannot decode a {kind.__name__}: {error}") from error
