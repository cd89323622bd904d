"""Fault injection (the nemesis): injects random faults with the weights in the options, and heals them at the end."""

import asyncio
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from raft.interfaces import NodeId
from sharding.maintenance.disk_rules import GIB
from sharding.maintenance.scrub import ScrubProgress
from tests.support.environments import ROOMY_DISK
from tests.support.faulty_disk import FATES, TORN

from .options import Options
from .process import NodeProcess, Phase

if TYPE_CHECKING:
    from .cluster import Cluster


ACCEPT_S = 4.0
UP_S = 5.0
CUT_S = 3.0  # Long enough that waiting for all nodes to learn of a new topic times out.
WRITING_S = 0.5  # How long a crash waits for nodes to be between a write and its sync.
SHORT_DISK, FULL_DISK = (ROOMY_DISK._replace(free_bytes=count * GIB) for count in (7, 1))  # The reserve is 5 GiB.


class Nemesis:
    """Injects faults from the operator's event loop. Each fault ends after a while, or when `heal` is called."""

    def __init__(self, cluster: "Cluster", options: Options) -> None:
        self.cluster = cluster
        self.world = cluster.world
        self.random = cluster.world.random("faults")
        self._options = options
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_over = False
        self._is_waiting = False
        self._loop = asyncio.get_running_loop()

    async def run(self, seconds: float) -> None:
        """Inject faults for the given time."""
        kinds, weights = list(self._options.faults), list(self._options.faults.values())
        end_s = self.world.now + seconds
        while True:
            await asyncio.sleep(min(self.random.expovariate(1 / self._options.fault_s), end_s - self.world.now))
            if self.world.now >= end_s:
                return
            if kinds:
                kind = self.random.choices(kinds, weights)[0]
                if self.inject(kind):
                    self.world.counts[kind] += 1
                    self.world.trace("fault", kind)

    async def maybe_final_power_cut(self) -> bool:
        """Maybe cut the power of all nodes while they write, tearing every unsynced write. Return whether it did.

        Half of the histories that have the fault "power cut of all" end this way.
        """
        if "power cut of all" not in self._options.faults or self.random.random() < 0.5:
            return False
        self.heal()
        await self.world.wait_until(lambda: all(process.is_up for process in self.cluster.usable), UP_S)
        await asyncio.sleep(self.random.uniform(0.3, 1.5))
        self._is_over = self._is_waiting = False
        cut = asyncio.Event()

        def cut_all() -> None:
            self.cluster.cut_all_power(TORN)
            cut.set()

        self.world.trace("fault", "last power cut of all")
        self.world.counts["power cut of all"] += 1
        self._when_writing(self.cluster.processes, len(self.cluster.usable), cut_all)
        await cut.wait()
        return True

    def heal(self) -> None:
        """End all faults: restart the nodes that are down, reconnect the network, and restore normal speeds."""
        self._is_over = True
        self._end_election()
        for task in self._tasks:
            task.cancel()
        self.cluster.network.heal()
        self.cluster.network.slow_delay_s = 0.02
        for process in self.cluster.processes:
            process.restarts_automatically = True  # This also restarts a node that is still shutting down.
            process.disk.no_space.clear()
            process.disk.cut_at = None
            process.space, process.used_memory_share = ROOMY_DISK, 0.0
            process.wall_skew_ms = 0  # A watermark never stays ahead of its leader's clock for long.
            process.resume()
            if process.incarnation is not None:
                process.incarnation.threads.slowness = 1.0
            if process.disk.sync_error is not None:
                process.crash(is_power_cut=True)
            if self._options.is_changing and process.phase is Phase.REFUSED:
                process.wipe()  # An operator is told to do the same.
            if process.phase is Phase.DOWN:
                process.boot()
        self.world.after(ACCEPT_S, self._accept_torn_tails)

    def _accept_torn_tails(self) -> None:
        """Accept the torn tails on healthy nodes if they are waiting for a node that has lost its data.

        This is safe because only the lost node's disk can have been corrupted.
        """
        lost = [one for one in self.cluster.processes if one.phase is Phase.REFUSED or "swapped" in one.peer.disk_id]
        others = [one for one in self.cluster.processes if lost and one.node_id not in self._options.sick]
        if sum(process.accept_torn_tails() for process in others):
            # A node opens its shards only after the catalog has a leader, so more torn tails may turn up later.
            self.world.after(ACCEPT_S, self._accept_torn_tails)

    def inject(self, kind: str) -> bool:
        """Inject a fault by calling the method of the same name. Return False if it is not applicable now."""
        inject = getattr(self, f"_{kind.replace(' ', '_')}")
        return inject() is not False

    # Faults of one node

    def _kill(self) -> bool:
        return self._crash(is_power_cut=False)

    def _power_cut(self) -> bool:
        return self._crash(is_power_cut=True)

    def _crash(self, *, is_power_cut: bool) -> bool:
        if (process := self._pick_victim()) is None:
            return False

        def crash() -> None:
            process.crash(is_power_cut=is_power_cut)
            self._later(self._draw_duration_s(), self._boot, process)

        self._when_writing([process], self.random.choice([0, 0, 1]), crash)
        return True

    def _power_cut_inside_a_disk_call(self) -> bool:
        if (process := self._pick_victim()) is None:
            return False
        process.disk.cut_power_after(self.random.choice([1, 2, 3, 5, 10, 30]))
        self._later(self._draw_duration_s() + 0.5, self._boot, process)
        return True

    def _stop(self) -> bool:
        if (process := self._pick_victim()) is None or not process.is_up:
            return False
        process.stop()
        self._later(self._draw_duration_s() + 1.0, self._boot, process)
        return True

    def _pause(self) -> bool:
        if (process := self._pick_victim()) is None:
            return False
        process.pause()
        self._later(self.random.choice([0.1, 0.4, 1.2, 2.5]), self._resume, process)
        return True

    def _resume(self, process: NodeProcess) -> None:
        process.resume()
        self.cluster.on_resumed(process.node_id)

    def _wall_clock_jump(self) -> bool:
        process = self.random.choice(self.cluster.processes)
        process.wall_skew_ms = self.random.choice([-1, 1]) * self.random.choice([100, 5_000, 1_800_000])
        return True

    def _slow_disk(self) -> bool:
        if (process := self._pick_victim()) is None or process.incarnation is None:
            return False
        threads = process.incarnation.threads
        threads.slowness = self.random.choice([5.0, 30.0, 200.0])
        self._later(self._draw_duration_s(), lambda: setattr(threads, "slowness", 1.0))
        return True

    def _disk_full(self) -> bool:
        if (process := self._pick_victim()) is None:
            return False
        disk = process.disk
        disk.no_space |= set(self.random.choice([["create"], ["write"], ["create", "write"]]))
        self._later(self._draw_duration_s(), disk.no_space.clear)
        return True

    def _low_disk_space(self) -> bool:
        """Let another program fill the disk, for longer than the disk budget needs to notice it."""
        process = self.random.choice(self.cluster.processes)
        process.space = self.random.choice([SHORT_DISK, FULL_DISK])
        self._later(self._draw_duration_s() + 1.0, setattr, process, "space", ROOMY_DISK)
        return True

    def _low_memory(self) -> bool:
        process = self.random.choice(self.cluster.processes)
        process.used_memory_share = self.random.choice([0.5, 0.6, 0.78, 0.9])
        self._later(self._draw_duration_s(), setattr, process, "used_memory_share", 0.0)
        return True

    def _scrub(self) -> bool:
        """Run a scrub pass, which must not take a file that is being replaced or deleted for a corrupt one."""
        if (process := self._pick_victim()) is None or not process.is_up:
            return False
        scrubber = process.live_node.maintenance.scrubber

        async def scrub() -> None:
            await scrubber.run_pass(ScrubProgress(process.wall_ms()))
            if process.is_up and not process.is_damaged and (damage := scrubber.list_damage()):
                self.world.report_problem(f"the scrubber of {process.host_name} reports damage: {damage}")

        scrubber._tasks.append(process.incarnation.loop.start(scrub()))
        return True

    def _failed_sync(self) -> bool:
        if (process := self._pick_victim()) is None or not process.is_up:
            return False
        process.disk.fail_syncs()
        self._later(self._draw_duration_s() + 0.3, self._boot, process)
        return True

    def _bit_flip(self) -> bool:
        """Crash the node whose disk may be corrupted, flip a bit in one of its files, and restart it."""
        corruptible = [
            one
            for one in self.cluster.processes
            if one.node_id in self._options.sick and one.phase is not Phase.REFUSED
        ]
        if not corruptible:
            return False
        process = self.random.choice(corruptible)
        process.crash(is_power_cut=self.random.random() < 0.5)
        paths = [path for path in process.disk.paths() if path.endswith(".log") or self.random.random() < 0.1]
        if not paths:
            self._later(0.1, self._boot, process)
            return False
        path = self.random.choice(paths)
        at = process.disk.flip_bit(path, self.random)
        process.is_damaged = True
        self.world.trace("flip", process.node_id, path, at)
        self._later(self._draw_duration_s(), self._boot, process)
        return True

    def _wipe(self) -> bool:
        corruptible = [one for one in self.cluster.processes if one.node_id in self._options.sick]
        if (
            not corruptible
            or any(one.is_damaged for one in corruptible)
            or any(one.phase is Phase.REFUSED for one in corruptible)
        ):
            return False
        process = self.random.choice(corruptible)
        process.wipe()
        self._later(self._draw_duration_s(), self._boot, process)
        return True

    # Faults of all nodes

    def _crowded_election(self) -> bool:
        """Restart all nodes at once with two of them disconnected, and crash the others soon after they vote."""
        ids = self._node_ids()
        if len(ids) < 3:
            return False
        one, other = self.random.sample(ids, 2)
        for process in self.cluster.processes:
            process.crash(is_power_cut=False)
            self._later(0.05, self._boot, process)
            if process.peer.node_id not in (one, other):
                process.on_hard_state = self._crash_soon
        self._later(2.0, self._end_election)
        return self._cut({(one, other), (other, one)})

    def _crash_soon(self, process: NodeProcess) -> None:
        if self.random.random() < 0.5:
            delay_s = self.random.uniform(0.0005, 0.01)
            self.world.after(delay_s, lambda: None if self._is_over else process.crash_and_boot(0.01))

    def _end_election(self) -> None:
        for process in self.cluster.processes:
            process.on_hard_state = lambda _: None

    def _kill_all(self) -> bool:
        for process in self.cluster.processes:
            process.crash(is_power_cut=False)
        self._boot_all()
        return True

    def _power_cut_of_all(self) -> bool:
        """Cut the power of all nodes, at once or when a random number of them are between a write and its sync."""
        if self._is_waiting:
            return False
        fates = self.random.choice([FATES, FATES, TORN])
        count = self.random.randint(0, len(self.cluster.processes))

        def cut_all() -> None:
            self.cluster.cut_all_power(fates)
            self._boot_all()

        self._when_writing(self.cluster.processes, count, cut_all)
        return True

    def _boot_all(self) -> None:
        for process in self.cluster.processes:
            self._later(self._draw_duration_s(), self._boot, process)

    # Network faults

    def _isolate(self) -> bool:
        victim = self.random.choice(self._node_ids())
        others = [one for one in self._node_ids() if one != victim]
        return self._cut({(victim, one) for one in others} | {(one, victim) for one in others})

    def _lone_restart(self) -> bool:
        """Restart a node while it is cut off, for long enough that it starts read-only."""
        if len(ids := self._node_ids()) < 2 or (process := self._pick_victim()) is None:
            return False
        victim = process.peer.node_id
        # Until its crash, a leader appends entries that will never commit.
        self._later(0.2, lambda: process.crash_and_boot(0))
        return self._cut({(a, b) for a in ids for b in ids if (a == victim) != (b == victim)}, extra_s=1.3)

    def _split(self) -> bool:
        ids = self._node_ids()
        side = set(self.random.sample(ids, self.random.randint(1, max(1, len(ids) - 1))))
        return self._cut({(a, b) for a in ids for b in ids if (a in side) != (b in side)})

    def _one_way(self) -> bool:
        ids = self._node_ids()
        victim = self.random.choice(ids)
        is_deaf = self.random.random() < 0.5
        others = self.random.sample(ids, self.random.randint(1, len(ids)))
        return self._cut({(one, victim) if is_deaf else (victim, one) for one in others if one != victim})

    def _bridge(self) -> bool:
        """Partition the cluster into two sides that can both reach one node in the middle."""
        ids = self._node_ids()
        if len(ids) < 3:
            return False
        self.random.shuffle(ids)
        _, *rest = ids
        half = len(rest) // 2
        return self._cut(
            {(a, b) for a in rest[:half] for b in rest[half:]} | {(b, a) for a in rest[:half] for b in rest[half:]}
        )

    def _old_catalog(self) -> bool:
        """Cut a node off from the catalog leader, and make it lead shards with topics that it does not know yet."""
        up = [process for process in self.cluster.processes if process.is_up]
        leaders = [process for process in up if self.cluster.leads_catalog(process)]
        followers = [process for process in up if process not in leaders]
        if len(leaders) != 1 or len(followers) < 2:
            return False
        other = self.random.choice(followers)
        directions = {(leaders[0].peer.node_id, other.peer.node_id), (other.peer.node_id, leaders[0].peer.node_id)}
        for direction in sorted(directions):
            self.cluster.network.cut(*direction)
        self._later(CUT_S, self.cluster.network.heal_some, directions)
        self._transfer_leadership_to(other, self.world.now + CUT_S)
        return True

    def _transfer_leadership_to(self, process: NodeProcess, until_s: float) -> None:
        for one in self.cluster.processes:
            if one is not process:
                one.transfer_unknown_shards_to(process)
        if self.world.now < until_s:
            self._later(self.random.uniform(0.02, 0.3), self._transfer_leadership_to, process, until_s)

    def _wild_network(self) -> bool:
        """Lose, duplicate and reorder Raft messages for a while."""
        if len(self._node_ids()) < 2:
            return False
        self.cluster.network.unreliability = self.random.choice([0.01, 0.05, 0.2])
        self._later(self._draw_duration_s(), lambda: setattr(self.cluster.network, "unreliability", 0.0))
        return True

    def _slow_network(self) -> bool:
        network = self.cluster.network
        network.slow_delay_s = self.random.choice([0.1, 0.5])
        self._later(self._draw_duration_s(), lambda: setattr(network, "slow_delay_s", 0.02))
        return True

    def _break_client_connections(self) -> bool:
        process = self.random.choice(self.cluster.processes)
        return self.cluster.sockets.reset_some(process.host_name, self.random.choice([0.3, 1.0])) > 0

    def _cut(self, directions: set[tuple[NodeId, NodeId]], extra_s: float = 0) -> bool:
        if not directions:
            return False
        for direction in sorted(directions):
            self.cluster.network.cut(*direction)
        self._later(self._draw_duration_s() * 2 + extra_s, self.cluster.network.heal_some, directions)
        return True

    # Helpers

    def _when_writing(self, processes: Sequence[NodeProcess], count: int, action: Callable[[], None]) -> None:
        """Call `action` when `count` of the processes are between a log write and its sync, or after `WRITING_S`."""
        if count == 0 or self._is_waiting:
            action()
            return
        slowness = self.random.choice([1.0, 5.0] if count == 1 else [5.0, 30.0])
        self._is_waiting = is_waiting = True

        def end() -> None:
            nonlocal is_waiting
            if is_waiting and not self._is_over:
                self._is_waiting = is_waiting = False
                for process in processes:
                    process.on_written = lambda: None
                    if process.incarnation is not None:
                        process.incarnation.threads.slowness = 1.0
                action()

        def check() -> None:
            if sum(process.has_unsynced_log for process in processes) >= count:
                self._loop.call_soon_threadsafe(end)

        for process in processes:
            process.on_written = check
            if process.incarnation is not None:
                process.incarnation.threads.slowness = max(slowness, process.incarnation.threads.slowness)
        self._later(WRITING_S, end)

    def _node_ids(self) -> list[NodeId]:
        return [process.peer.node_id for process in self.cluster.processes]

    def _pick_victim(self) -> NodeProcess | None:
        """Pick a running process, preferring those that lead a shard."""
        running = [
            one for one in self.cluster.processes if one.incarnation is not None and one.phase is not Phase.REFUSED
        ]
        leading = [one for one in running if one.is_up and self.cluster.leads_any_shard(one)]
        if not running:
            return None
        return self.random.choice(leading if leading and self.random.random() < 0.5 else running)

    def _draw_duration_s(self) -> float:
        return self.random.choice([0.02, 0.2, 0.7, 1.5])

    def _boot(self, process: NodeProcess) -> None:
        if process.phase is Phase.DOWN:
            process.boot()

    def _later(self, delay_s: float, callback, *values: object) -> None:
        async def wait() -> None:
            await asyncio.sleep(delay_s)
            if not self._is_over:
                callback(*values)

        task = asyncio.get_running_loop().create_task(wait())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
