"""One schedule for each component, on three nodes with a topic `t` of one partition."""

import asyncio
from contextlib import suppress

import msgspec

from gateway.registry.commands import NewSchema, Register
from sharding.api.consistency import LINEARIZABLE, Consistency, ConsistencyLevel
from sharding.errors import NotLeaderError, ShardingError
from sharding.maintenance.scrub import ScrubProgress
from store.model.events import Record
from tests.support import partitions
from tests.support.built_in_registry import record_schema
from tests.support.environments import ROOMY_DISK

from ..faults import FULL_DISK
from ..options import draw_options
from ..process import NodeProcess, Phase
from ..run import STREAM_CONFIGS, Outcome, Scenario, run_scenario
from ..streams import COUNT
from ..workloads import create_topic

WAIT_S = 8.0
QUIET = {"nodes": 3, "is_changing": False, "has_upgrades": False, "faults": {}, "log_keep_bytes": 0}
UNCUT_STREAM = STREAM_CONFIGS | {"split_ms": "3600000"}


class Schedule(Scenario):
    """`play` fails with an AssertionError. `acked_count` counts the records that `write` has stored."""

    fixed_options: dict[str, object] = {}  # noqa: RUF012 - never changed
    configs: dict[str, str] = {}  # noqa: RUF012 - never changed
    acked_count = 0

    @classmethod
    def simulate(cls, seed: int, engine: str = "seeded", *, echo=None) -> Outcome:
        return run_scenario(cls, seed, engine, draw_options(seed, **QUIET | cls.fixed_options), echo)

    async def run(self) -> None:
        await self.boot_all()
        client = self._make_client("admin")
        await self._run_in_client(client, lambda: create_topic(client, "t", 1, **self.configs))
        try:
            await self.play()
        except AssertionError as error:
            self.world.report_problem(str(error))

    async def play(self) -> None:
        raise NotImplementedError

    async def expect(self, condition, problem: str) -> None:
        assert await self._until(condition, WAIT_S), problem

    async def boot_all(self) -> None:
        for process in self.cluster.processes:
            if process.phase is Phase.DOWN:
                process.boot()
        await self.expect(lambda: all(one.is_up for one in self.cluster.processes), "the nodes do not start")

    async def call(self, process: NodeProcess, work):
        """Await `work(assembly)` in a node's event loop."""
        task = process.incarnation.loop.start(work(process.incarnation.assembly))
        assert await self._until(task.done, 4 * WAIT_S), f"a call on {process.host_name} does not return"
        return task.result()

    async def find_replicas(self, name: str = "t") -> list[NodeProcess]:
        """Return all nodes, starting with the leader of the topic."""

        def leads(process: NodeProcess) -> bool:
            record = (node := process.live_node) and node.catalog.find_topic(name)
            shard = record and node.shards.get(record.shards[0])
            return shard is not None and shard.is_leader

        await self.expect(lambda: any(map(leads, self.cluster.processes)), f"{name} has no leader")
        return sorted(self.cluster.processes, key=leads, reverse=True)

    async def write(self, count: int = 10, attempts: int = 50) -> bool:
        """Append one batch, and return whether it was accepted."""
        leader, *_ = await self.find_replicas()
        try:
            await self.call(leader, lambda one: _append(one.node, count))
        except ShardingError as error:
            # A leader rejects writes while it hands over to the preferred one.
            is_moving = isinstance(error, NotLeaderError) and error.is_rejected
            return is_moving and attempts > 1 and await self.write(count, attempts - 1)
        self.acked_count += count
        return True

    async def count(self, process: NodeProcess, consistency: Consistency = LINEARIZABLE) -> int | None:
        async def query(assembly):
            return await assembly.node.streams.get("t").aggregate(COUNT, consistency=consistency)

        with suppress(ShardingError):
            return (await self.call(process, query)).table["count"][0].as_py()
        return None

    async def check_counts(self) -> None:
        for process in self.cluster.processes:
            count = await self.count(process)
            assert count == self.acked_count, f"{process.host_name} has {count} of {self.acked_count} records"


class FullFollowers(Schedule):
    """A leader with space rejects records exactly while the disks of both followers are full."""

    async def play(self) -> None:
        _, first, second = await self.find_replicas()
        assert await self._write_after(first, FULL_DISK), "one full disk stopped writes"
        assert not await self._write_after(second, FULL_DISK), "records were written into the reserve of a majority"
        assert await self._write_after(first, ROOMY_DISK), "writes did not resume"
        await self.check_counts()

    async def _write_after(self, process: NodeProcess, space) -> bool:
        process.space = space
        await asyncio.sleep(1.3)  # One check of the free space, and its report.
        return await self.write()


class TightFollower(Schedule):
    """A follower that is short of memory has the leader seal the open split."""

    fixed_options = {"faults": {"low memory": 0.0}}  # noqa: RUF012 - never changed
    configs = UNCUT_STREAM

    async def play(self) -> None:
        _, follower, _ = await self.find_replicas()
        node = follower.live_node
        follower.used_memory_share = 0.7
        # Stop below the size at which a split is sealed even without pressure.
        while not node.maintenance.memory.relief.throttled:
            assert await self.write(), "a write was rejected"
            await self.count(follower)
            await asyncio.sleep(0.1)
            assert self.acked_count < 1_000, "the memory budget does not notice the stream"
        await self.expect(lambda: not node.maintenance.memory.relief.throttled, "memory was never freed")
        assert any(node.catalog.manifests.values()), "throttling ended without a seal"
        await self.check_counts()


class RottenPack(Schedule):
    """A scrub pass repairs a follower's pack that no reader has touched."""

    fixed_options = {"log_keep_bytes": 1 << 10, "segment_bytes": 8 << 10}  # noqa: RUF012 - never changed

    async def play(self) -> None:
        _, follower, _ = await self.find_replicas()
        folder = self.cluster.run_files.folder / follower.host_name
        for _ in range(3):
            assert await self.write(100), "a write was rejected"
        await self.expect(lambda: any(folder.glob("packs/*/*.pack")), "nothing was packed")
        await asyncio.sleep(0.3)
        follower.crash(is_power_cut=False)
        pack = min(folder.glob("packs/*/*.pack"))
        content = bytearray(pack.read_bytes())
        content[len(content) // 3] ^= 1
        pack.write_bytes(content)
        (folder / "scrub.json").write_bytes(msgspec.json.encode(ScrubProgress(begun_ms=0)))
        await self.boot_all()
        await self.expect(lambda: not pack.exists(), "the corrupt pack was not replaced")
        assert len(self.cluster.read_replica(follower, ("t", 0))) == self.acked_count, "the repair lost records"


class RegistryFailover(Schedule):
    """Every node returns all acknowledged schemas, also after the registry's leader has lost power."""

    async def play(self) -> None:
        ids = [await self._register(self.cluster.processes[0], record_schema(n="int"))]
        await self._check_ids(ids)
        leader, follower, _ = await self.find_replicas("_schemas")
        leader.crash(is_power_cut=True)
        ids.append(await self._register(follower, record_schema(n="long")))
        await self.boot_all()
        await self._check_ids(ids)

    async def _register(self, process: NodeProcess, text: str) -> int:
        command = Register("t-value", NewSchema(schema=text))
        return msgspec.json.decode(await self.call(process, lambda one: one.registry.execute(command)))["id"]

    async def _check_ids(self, ids: list[int]) -> None:
        async def list_ids(state):
            return [one.id for one in state.list_versions("t-value")]

        for process in self.cluster.processes:
            found = await self.call(process, lambda one: one.registry.read(list_ids))
            assert found == ids, f"{process.host_name} lacks an acknowledged schema: it has {found} of {ids}"


class LoneFormerLeader(Schedule):
    """A leader restarts alone with an entry that is later discarded. It serves only weak reads, and then rejoins."""

    configs = UNCUT_STREAM

    async def play(self) -> None:
        assert await self.write(), "a write was rejected"
        await self.check_counts()
        leader, *others = await self.find_replicas()
        for other in others:
            self.cluster.network.cut(leader.peer.node_id, other.peer.node_id)
            self.cluster.network.cut(other.peer.node_id, leader.peer.node_id)
        leader.incarnation.loop.start(_append(leader.live_node, 1))
        await asyncio.sleep(0.1)
        leader.crash_and_boot(0)
        await self.expect(lambda: leader.phase is Phase.READ_ONLY, "the node did not become read-only")
        count = await self.count(leader, Consistency(level=ConsistencyLevel.EVENTUAL))
        assert count == self.acked_count + 1, f"the read-only node has {count} records"
        assert await self.count(leader) is None, "an uncommitted record was served as linearizable"
        assert await self.write(), "the majority rejected a write"
        self.cluster.network.heal()
        await self.boot_all()
        await self.check_counts()


async def _append(node, count: int) -> None:
    rows = [Record(at, node.now_ms(), b"k", b'{"w":"w","n":%d}' % at) for at in range(count)]
    await partitions.append(node.partitions.get(node.topics.get("t"), 0), rows, now_ms=node.now_ms())
