"""A simulated Raft group that a test steps manually: it controls each message, disk write and clock advance.

A link is ordered and lossless until it is cut. A crash loses all writes that the disk has not started.
"""

from collections import deque
from collections.abc import Sequence
from itertools import pairwise
from random import Random

from raft.configuration import Configuration, Peer
from raft.core.messages import RaftMessage
from raft.core.state import Timings
from raft.interfaces import NodeId
from tests.simulation.cores.engines import NATIVE, Engine
from tests.simulation.cores.group import SimulatedGroup
from tests.simulation.cores.member import Disk, Member

TIMINGS = Timings(heartbeat_ms=50, election_ms=250, window_bytes=2_000, append_bytes_max=300)


class ManualGroup(SimulatedGroup):
    """A fully connected group of the voters 1 to `count`, plus `spare` nodes that may join. Node 1 campaigns at once.

    `settle` skips the nodes in `suspended`.
    """

    def __init__(self, engine: Engine = NATIVE, count: int = 3, spare: int = 0, timings: Timings = TIMINGS) -> None:
        super().__init__()
        self.now_ms = 1_000
        self.suspended: set[int] = set()
        self.links: dict[tuple[int, int], deque[RaftMessage]] = {}
        peers = [Peer(NodeId(number), f"disk-{number}") for number in range(1, count + spare + 1)]
        initial = Configuration(voters=tuple(peers[:count]))
        for peer in peers:
            disk = Disk(base=initial if peer in initial.voters else None)
            self.members[peer.node_id] = Member(peer, disk, Random(peer.node_id), timings, engine)
        self.links = {(one, other): deque() for one in self.members for other in self.members if one != other}
        for number in self.members:
            self.start(number, campaigns_at_once=number == 1)

    def peers(self, *numbers: int) -> list[Peer]:
        return [self.members[number].peer for number in numbers]

    # Nodes

    def start(self, number: int, *, campaigns_at_once: bool = False) -> None:
        """Start a node from the state on its disk."""
        member = self.members[number]
        member.start(self.now_ms, campaigns_at_once=campaigns_at_once)
        for other in self._linked(number):
            self._notify_link(number, other, is_up=True)
            self._notify_link(other, number, is_up=True)
        self.drive(member)

    def crash(self, number: int) -> None:
        """Crash a node, which loses its queued writes and the messages in flight to and from it."""
        self.members[number].crash()
        for other in self._linked(number):
            self.links[number, other].clear()
            self.links[other, number].clear()
            self._notify_link(other, number, is_up=False)

    def write(self, *numbers: int) -> None:
        """Complete all queued disk writes of these nodes."""
        for number in numbers:
            member = self.members[number]
            member.writing, member.waiting = member.waiting, []
            self.on_written(member)

    # Links

    def send(self, member: Member, to: int, message: RaftMessage) -> None:
        if (member.node_id, to) in self.links and self.members[to].core is not None:
            self.links[member.node_id, to].append(message)

    def partition(self, *sides: Sequence[int]) -> None:
        """Partition the network, so that only nodes on the same side are connected."""
        for one, other in [(one, other) for one in self.members for other in self.members if one < other]:
            should_connect = any(one in side and other in side for side in sides)
            if should_connect != ((one, other) in self.links):
                for here, there in ((one, other), (other, one)):
                    if should_connect:
                        self.links[here, there] = deque()
                    else:
                        del self.links[here, there]
                for here, there in ((one, other), (other, one)):
                    self._notify_link(here, there, is_up=should_connect)

    def deliver(self, sender: int, to: int, count: int = 1) -> None:
        """Deliver the first `count` messages that are queued on a link."""
        for _ in range(count):
            self.step(sender, to, self.links[sender, to].popleft())

    def step(self, sender: int, to: int, message: RaftMessage) -> None:
        """Deliver the given message, bypassing the link."""
        member = self.members[to]
        assert member.core is not None
        member.core.step(NodeId(sender), message, self.now_ms)
        self.drive(member)

    def deliver_all(self, *route: int) -> None:
        """Deliver all queued messages on each link of the route, one link after the other."""
        for sender, to in pairwise(route):
            while self.links[sender, to]:
                self.deliver(sender, to)

    def _linked(self, number: int) -> list[int]:
        return [other for other in self.members if (number, other) in self.links]

    def _notify_link(self, number: int, other: int, *, is_up: bool) -> None:
        member = self.members[number]
        if member.core is not None and (not is_up or self.members[other].core is not None):
            (member.core.on_peer_up if is_up else member.core.on_peer_down)(NodeId(other), self.now_ms)
            self.drive(member)

    # Time

    def settle(self, ms: int, step_ms: int = 10) -> None:
        """Advance time without faults, delivering all messages and completing all writes."""
        for _ in range(ms // step_ms):
            self.now_ms += step_ms
            awake = [number for number, member in self.members.items() if member.core and number not in self.suspended]
            for number in awake:
                core = self.members[number].core
                assert core is not None
                if core.due_ms is not None and core.due_ms <= self.now_ms:
                    core.tick(self.now_ms)
                    self.drive(self.members[number])
                self.write(number)
            for _ in range(6):
                if not any(self.links.values()):
                    break
                for (sender, to), queued in self.links.items():
                    if queued and to in awake:
                        self.deliver_all(sender, to)

    @property
    def leader(self) -> Member:
        """The leader with the highest term."""
        leading = [
            (member.core.term, number) for number, member in self.members.items() if member.core and member.leads
        ]
        assert leading, f"the group has no leader\n{self.describe()}"
        return self.members[max(leading)[1]]
