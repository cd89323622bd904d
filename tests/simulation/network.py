"""The simulated network between nodes. It implements `raft.transport.interfaces.Links` with TCP's behaviour.

A link between two running nodes comes up after a dial of a few milliseconds, if both directions are open. The frames of
each direction arrive in order. Cutting a direction stalls its frames, as TCP keeps retransmitting: if the cut heals
soon, they all arrive late. After `silence_ms` without traffic, the receiver closes the link. The other end is notified
if that direction is open, and otherwise times out too. Frames that are queued when a link goes down are lost. A dead
process closes its end at once, but a paused process does not.

If `unreliability` is above 0, the network is worse than TCP: Raft messages, but never parts of RPCs, are lost,
duplicated or reordered on an intact link. The Raft core must tolerate that.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TypeVar

from raft.configuration import Peer
from raft.interfaces import Buffer, NodeId
from raft.settings import RaftSettings
from raft.transport.interfaces import LinkReceiver, PeerAddress
from raft.transport.rpc import RAFT

from .loops import ProcessLoop
from .world import World

T = TypeVar("T")
DIAL_S = 0.02
REDIAL_S = 0.1
SILENCE_CHECK_S = 0.1


@dataclass(slots=True)
class _Direction:
    """The frames in flight in one direction of a link."""

    frames: deque[bytes] = field(default_factory=deque[bytes])
    byte_count: int = 0
    arrives_s: float = 0.0
    stalled: deque[bytes] = field(default_factory=deque[bytes])
    silent_since_s: float | None = None


@dataclass(slots=True)
class _Link:
    """A link between two nodes, keyed by (lower id, higher id). `ends` are the nodes that consider it up."""

    directions: dict[tuple[NodeId, NodeId], _Direction]
    ends: dict[NodeId, "SimLinks"]


class Network:
    """The links between all nodes, and their faults."""

    def __init__(self, world: World, settings: RaftSettings) -> None:
        self.world = world
        self.settings = settings
        self.random = world.random("network")
        self.ends: dict[NodeId, SimLinks] = {}
        self.cuts: set[tuple[NodeId, NodeId]] = set()
        self.unreliability = 0.0
        self.delay_s = (0.0001, 0.001)
        self.slow_delay_s = 0.02
        self.frame_count = 0
        # The endpoints that accept bootstrap requests, by host. Empty if membership is static.
        self.listeners: dict[str, SimLinks] = {}
        self._links: dict[tuple[NodeId, NodeId], _Link] = {}
        self._dialling: set[tuple[NodeId, NodeId]] = set()

    def cut(self, sender: NodeId, to: NodeId) -> None:
        """Block all traffic in this direction."""
        self.cuts.add((sender, to))

    def heal(self) -> None:
        self.cuts.clear()
        self.unreliability = 0.0
        for link in list(self._links.values()):
            for (sender, to), direction in link.directions.items():
                self._unstall(sender, to, direction)

    def heal_some(self, directions: set[tuple[NodeId, NodeId]]) -> None:
        self.cuts -= directions
        for link in list(self._links.values()):
            for (sender, to), direction in link.directions.items():
                if (sender, to) in directions:
                    self._unstall(sender, to, direction)

    def _unstall(self, sender: NodeId, to: NodeId, direction: _Direction) -> None:
        if direction.silent_since_s is None or self._is_blocked(sender, to):
            return
        direction.silent_since_s = None
        stalled, direction.stalled = direction.stalled, deque()
        for frame in stalled:
            self._send_frame(sender, to, direction, frame)

    # Called by the endpoints

    def join(self, end: "SimLinks") -> None:
        me = end.peer.node_id
        self.ends[me] = end
        for other in list(self.ends):
            if other != me:
                self._dial_soon(_key(me, other), self.random.uniform(0.2, 1.0) * DIAL_S)

    def leave(self, end: "SimLinks", *, is_dead: bool) -> None:
        """Close all links of a process that has stopped or died, as its operating system would."""
        me = end.peer.node_id
        if self.ends.get(me) is not end:
            return
        del self.ends[me]
        for key in [key for key in self._links if me in key]:
            self._close_end(key, me, notifies_self=not is_dead)

    def send(self, end: "SimLinks", node: NodeId, frame: bytes) -> bool:
        me = end.peer.node_id
        link = self._links.get(_key(me, node))
        if link is None or link.ends.get(me) is not end:
            return False
        direction = link.directions[me, node]
        if direction.byte_count + len(frame) > self.settings.link_queue_bytes_max:
            return False
        self.frame_count += 1
        copies = 1
        if self.unreliability and frame[0] == RAFT:
            drawn = self.random.random()
            if drawn < self.unreliability:
                self.world.counts["frames lost"] += 1
                return True
            if drawn < 2 * self.unreliability:
                self.world.counts["frames duplicated"] += 1
                copies = 2
            if drawn > 1 - 2 * self.unreliability:
                self.world.counts["frames reordered"] += 1
                self.world.after(self.random.uniform(0.0, 0.2), lambda: self._deliver_late(link, me, node, frame))
                return True
        for _ in range(copies):
            self._send_frame(me, node, direction, frame)
        return True

    def queued_bytes(self, me: NodeId, node: NodeId) -> int:
        link = self._links.get(_key(me, node))
        return 0 if link is None else link.directions[me, node].byte_count

    def close_unknown_links(self, end: "SimLinks") -> None:
        """Close this endpoint's links to nodes that are no longer its peers."""
        me = end.peer.node_id
        for key, link in list(self._links.items()):
            if me in key and link.ends.get(me) is end:
                other = link.ends.get(key[0] if key[1] == me else key[1])
                if other is not None and not end.knows(other):
                    self._close_end(key, me, notifies_self=True)

    # Bootstrap requests, each on its own connection

    def send_request(self, end: "SimLinks", host: str, handle: Callable[["SimLinks"], object]) -> None:
        """Call `handle` in the event loop of the node at `host`. A lost request causes no error."""
        me = end.peer.node_id

        def arrive() -> None:
            other = self.listeners.get(host)
            if other is not None and (me, other.peer.node_id) not in self.cuts:
                self.world.trace("question", me, other.peer.node_id)
                other.loop.call_soon(handle, other)

        self.world.after(self.random.uniform(*self.delay_s), arrive)

    def send_response(self, end: "SimLinks", to: NodeId, resolve: Callable[[T], object], outcome: T) -> None:
        def arrive() -> None:
            requester = self.listeners.get(f"node{to}")
            if requester is not None and (end.peer.node_id, to) not in self.cuts:
                requester.loop.call_soon(resolve, outcome)

        self.world.after(self.random.uniform(*self.delay_s), arrive)

    # Frames in flight

    def _send_frame(self, sender: NodeId, to: NodeId, direction: _Direction, frame: bytes) -> None:
        direction.byte_count += len(frame)
        if self._is_blocked(sender, to):
            if direction.silent_since_s is None:
                direction.silent_since_s = self.world.now
            direction.stalled.append(frame)
            return
        delay = self.random.uniform(*self.delay_s)
        if self.random.random() < 0.02:
            delay += self.random.expovariate(1 / self.slow_delay_s)
        direction.frames.append(frame)
        direction.arrives_s = max(direction.arrives_s, self.world.now + delay)
        self.world.after(direction.arrives_s - self.world.now, lambda: self._arrive(sender, to, direction))

    def _arrive(self, sender: NodeId, to: NodeId, direction: _Direction) -> None:
        if not direction.frames:
            return
        frame = direction.frames.popleft()
        direction.byte_count -= len(frame)
        if self._is_blocked(sender, to):
            direction.byte_count += len(frame)
            if direction.silent_since_s is None:
                direction.silent_since_s = self.world.now
            direction.stalled.append(frame)
            return
        self._deliver(sender, to, direction, frame)

    def _deliver_late(self, link: _Link, sender: NodeId, to: NodeId, frame: bytes) -> None:
        if self._links.get(_key(sender, to)) is link and not self._is_blocked(sender, to):
            self._deliver(sender, to, link.directions[sender, to], frame)

    def _deliver(self, sender: NodeId, to: NodeId, direction: _Direction, frame: bytes) -> None:
        link = self._links.get(_key(sender, to))
        if link is None or link.directions[sender, to] is not direction or (end := link.ends.get(to)) is None:
            return
        self.world.trace_bytes("frame", sender, to, frame)
        end.loop.call_soon(end.deliver, sender, link, frame)

    def _is_blocked(self, sender: NodeId, to: NodeId) -> bool:
        end = self.ends.get(sender)
        return (sender, to) in self.cuts or end is None

    # Opening and closing links

    def _dial_soon(self, key: tuple[NodeId, NodeId], delay_s: float) -> None:
        if key not in self._dialling:
            self._dialling.add(key)
            self.world.after(delay_s, lambda: self._dial(key))

    def _dial(self, key: tuple[NodeId, NodeId]) -> None:
        self._dialling.discard(key)
        one, other = key
        ends = [self.ends.get(node) for node in key]
        if key in self._links or ends[0] is None or ends[1] is None:
            return
        is_open = not {(one, other), (other, one)} & self.cuts and not any(end.loop.is_paused for end in ends)
        is_open = is_open and ends[0].knows(ends[1]) and ends[1].knows(ends[0])
        if not is_open:
            self._dial_soon(key, REDIAL_S)
            return
        link = _Link({(one, other): _Direction(), (other, one): _Direction()}, {one: ends[0], other: ends[1]})
        self._links[key] = link
        self.world.trace("link up", one, other)
        for me, end in tuple(link.ends.items()):
            peer = link.ends[other if me == one else one].peer
            self.world.after(self.random.uniform(*self.delay_s), lambda end=end, peer=peer: end.notify_up(link, peer))
        self.world.after(SILENCE_CHECK_S, lambda: self._check_silence(key, link))

    def _check_silence(self, key: tuple[NodeId, NodeId], link: _Link) -> None:
        """Close the link if one end has received nothing, not even a ping, for `silence_ms`."""
        if self._links.get(key) is not link:
            return
        silence_s = self.settings.silence_ms / 1000
        for (sender, to), direction in link.directions.items():
            end = self.ends.get(sender)
            is_silent = self._is_blocked(sender, to) or end is None or end.loop.is_paused
            if not is_silent:
                direction.silent_since_s = None
            elif direction.silent_since_s is None:
                direction.silent_since_s = self.world.now
            elif self.world.now - direction.silent_since_s >= silence_s and to in link.ends:
                receiver = link.ends[to]
                if not receiver.loop.is_paused:
                    self._close_end(key, to, notifies_self=True)
                    return
        self.world.after(SILENCE_CHECK_S, lambda: self._check_silence(key, link))

    def _close_end(self, key: tuple[NodeId, NodeId], me: NodeId, *, notifies_self: bool) -> None:
        """Close one end of a link. The other end is notified, or times out if that direction is cut."""
        link = self._links.get(key)
        if link is None:
            return
        other = key[0] if key[1] == me else key[1]
        ends = dict(link.ends)
        del self._links[key]
        link.ends.clear()
        self.world.trace("link down", me, other)
        if notifies_self and me in ends:
            ends[me].notify_down(link)
        if other in ends:
            delay_s = self.random.uniform(*self.delay_s)
            if (me, other) in self.cuts:
                delay_s = self.settings.silence_ms / 1000
            self.world.after(delay_s, lambda: ends[other].notify_down(link))
        self._dial_soon(key, REDIAL_S + self.settings.silence_ms / 1000 * ((me, other) in self.cuts))


def _key(one: NodeId, other: NodeId) -> tuple[NodeId, NodeId]:
    return (one, other) if one < other else (other, one)


class SimLinks:
    """Implements `raft.transport.interfaces.Links` for one incarnation of a node."""

    def __init__(self, network: Network, peer: Peer, loop: ProcessLoop) -> None:
        self.peer = peer
        self.loop = loop
        self._network = network
        self._receiver: LinkReceiver | None = None
        self._up: dict[NodeId, tuple[_Link, Peer]] = {}
        self._is_closed = False

    async def start(self, receiver: LinkReceiver) -> None:
        self._receiver = receiver
        self._network.join(self)

    def set_peers(self, addresses: Mapping[NodeId, PeerAddress]) -> None:
        """Do nothing, because all nodes of the network are peers."""

    def knows(self, other: "SimLinks") -> bool:
        """Return whether a link to the other node is allowed."""
        del other
        return True

    def is_up(self, node: NodeId) -> bool:
        return node in self._up

    def get_peer(self, node: NodeId) -> Peer | None:
        found = self._up.get(node)
        return None if found is None else found[1]

    def send(self, node: NodeId, buffers: Sequence[Buffer]) -> bool:
        if node not in self._up:
            return False
        return self._network.send(self, node, b"".join(buffers))

    def send_heartbeats(self, node: NodeId, frames: Sequence[Sequence[Buffer]]) -> bool:
        return all(self.send(node, frame) for frame in frames)

    def queued_bytes(self, node: NodeId) -> int:
        return self._network.queued_bytes(self.peer.node_id, node)

    async def close(self) -> None:
        """Close all links. As with TCP, frames that have arrived but were not read yet are dropped."""
        self._is_closed = True
        self._network.leave(self, is_dead=False)

    def die(self) -> None:
        """Close all links because the process has died."""
        self._network.leave(self, is_dead=True)

    # Called by the network, between iterations of this process's event loop

    def notify_up(self, link: _Link, peer: Peer) -> None:
        self.loop.call_soon(self._on_up, link, peer)

    def notify_down(self, link: _Link) -> None:
        self.loop.call_soon(self._on_down, link)

    def deliver(self, sender: NodeId, link: _Link, frame: bytes) -> None:
        """Deliver a frame in this process's loop. If it overtook the link-up event, report the link as up first."""
        if self._is_closed:
            return
        known = self._up.get(sender)
        if known is None or known[0] is not link:
            if sender not in link.ends:
                return
            self._on_up(link, link.ends[sender].peer)
            known = self._up[sender]
        assert self._receiver is not None, "a frame arrived before start()"
        self._receiver.on_frame(known[1], memoryview(frame))

    def _on_up(self, link: _Link, peer: Peer) -> None:
        assert self._receiver is not None, "a link came up before start()"
        known = self._up.get(peer.node_id)
        if not link.ends or (known is not None and known[0] is link):
            return
        if known is not None:
            self._on_down(known[0])
        self._up[peer.node_id] = link, peer
        self._receiver.on_up(peer)

    def _on_down(self, link: _Link) -> None:
        assert self._receiver is not None, "a link went down before start()"
        for node, (known, peer) in tuple(self._up.items()):
            if known is link:
                del self._up[node]
                self._receiver.on_down(peer)
