"""Test doubles for Raft groups: a state machine that records its calls, and an in-memory host with one group."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import TypeVar

import msgspec

from raft.configuration import Peer
from raft.group import Group
from raft.host import RaftHost
from raft.interfaces import Buffer, GroupId, Index, LogPosition, NodeId, Role, RoleChange, Term
from raft.settings import RaftSettings
from raft.storage.writer import LogWriter
from tests.support.fake_clock import FakeClock
from tests.support.faulty_disk import FaultyDisk
from tests.support.raft_hosts import DIRECTORY, HostInstance, in_memory

Job = TypeVar("Job")

ME = Peer(NodeId(1), "disk-one")
GROUP = GroupId(7)
GROUP_DIRECTORY = f"{DIRECTORY}/{GROUP}"
SMALL = RaftSettings(segment_bytes=16 * 1024)


class RecordingMachine:
    """A state machine whose state is the list of applied bodies with their indexes.

    `persisted` lists the entries reported as durable on the local disk, which acks=1 would acknowledge.
    """

    def __init__(self) -> None:
        self.bodies: list[tuple[int, bytes]] = []
        self.positions: dict[int, LogPosition] = {}
        self.roles: list[RoleChange] = []
        self.persisted: list[tuple[Term, Index]] = []
        self.restored: bytes | None = None
        self.on_apply: Callable[[Index, Sequence[Buffer]], None] = lambda _index, _body: None

    @property
    def is_leading(self) -> bool:
        return bool(self.roles) and self.roles[-1].role is Role.LEADER

    def state(self) -> bytes:
        return msgspec.msgpack.encode(self.bodies)

    def restore(self, state: bytes) -> None:
        assert self.restored is None, "restored twice"
        assert not self.bodies, "restored after an apply"
        self.restored = state
        self.bodies = msgspec.msgpack.decode(state, type=list[tuple[int, bytes]])

    def apply(self, term: Term, index: Index, body: Sequence[Buffer], log_position: LogPosition) -> None:
        assert term > 0
        assert not self.bodies or self.bodies[-1][0] < index, f"{index} applied after {self.bodies[-1][0]}"
        self.on_apply(index, body)
        self.bodies.append((index, b"".join(body)))
        self.positions[index] = log_position

    def on_persisted(self, term: Term, index: Index) -> None:
        self.persisted.append((term, index))

    def on_role(self, change: RoleChange) -> None:
        self.roles.append(change)


@dataclass(slots=True)
class Bench:
    """Test bench: a host with one open group, and the fake disk and clock that a test controls."""

    disk: FaultyDisk
    host: RaftHost
    group: Group
    machine: RecordingMachine
    clock: FakeClock
    failures: list[tuple[GroupId | None, Exception]]


@asynccontextmanager
async def open_bench(
    disk: FaultyDisk,
    *,
    settings: RaftSettings = SMALL,
    log_writer: LogWriter | None = None,
    machine: RecordingMachine | None = None,
    peer: Peer = ME,
    wait_for_leader: bool = True,
) -> AsyncGenerator[Bench]:
    """Open `GROUP`, wait until it is the leader (if `wait_for_leader`), and close it cleanly on exit."""
    clock = FakeClock()
    node = HostInstance(peer, disk, in_memory(clock, log_writer=log_writer), settings)
    machine = machine or RecordingMachine()
    group = await node.host.open_group(GROUP, machine)
    bench = Bench(disk, node.host, group, machine, clock, node.failures)
    try:
        if wait_for_leader:
            await until(lambda: machine.is_leading)
        yield bench
    finally:
        await node.stop()


async def until(condition: Callable[[], bool], iterations: int = 10_000) -> None:
    """Run the event loop until the condition holds, for at most `iterations` iterations."""
    for _ in range(iterations):
        if condition():
            return
        await asyncio.sleep(0)
    raise AssertionError("the condition never became true")


async def settle(iterations: int = 20) -> None:
    """Run the event loop so that pending work that needs no timer can finish."""
    for _ in range(iterations):
        await asyncio.sleep(0)
