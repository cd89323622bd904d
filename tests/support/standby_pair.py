"""Two in-process clusters with listeners, of which `b` can become a standby of `a`. Rounds run only on request."""

import asyncio
import re
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

from click.testing import CliRunner, Result

from sharding.api.standbys import FollowMode, RoundReport, StandbyStatus
from sharding.cluster.view_names import view_name
from sharding.topics.configs import is_view_enabled
from store.index.tick_emission import ViewKind
from tests.support.backup_nodes import BackupNodes, backup_nodes
from timesplit.clients.node_address import NodeTarget
from timesplit.clients.node_client import NodeClient
from timesplit.commands import standby
from timesplit.standbys.following import Follower
from timesplit.standbys.rounds import Choices, RoundCarrier
from timesplit.standbys.sites import Site
from timesplit.standbys.switching import Switch


@dataclass
class Messages:
    """Collects what the commands would print."""

    lines: list[str] = field(default_factory=list)

    def tell(self, message: str) -> None:
        self.lines.append(message)

    def warn(self, message: str) -> None:
        self.lines.append(message)

    def show_round(self, report: RoundReport, _unresolved: list[str]) -> None:
        self.lines += report.notices


def get_url(nodes: BackupNodes) -> str:
    return nodes.addresses[min(nodes.addresses)][1]


def connect(nodes: BackupNodes) -> Site:
    return Site(NodeClient(NodeTarget(get_url(nodes))), get_url(nodes))


class StandbyPair:
    """`primary` and `standby` change with a switch or a rejoin, and `a` and `b` do not."""

    def __init__(self, a: BackupNodes, b: BackupNodes) -> None:
        self.a = self.primary = a
        self.b = self.standby = b
        self.messages = Messages()
        self.carrier: RoundCarrier | None = None
        self._follower: Follower | None = None

    async def start(self, mode=FollowMode.RUN, *, discard: Sequence[str] = (), accept: Sequence[str] = ()) -> None:
        """Start a new `run`, which remembers nothing of an earlier one."""
        choices = Choices([*map(re.compile, discard)], [*map(re.compile, accept)])
        self._follower = Follower(connect(self.primary), connect(self.standby), choices, self.messages)
        self.carrier = await asyncio.to_thread(self._follower.start, mode)

    async def carry(self) -> RoundReport:
        if self.carrier is None:
            await self.start()
        return await asyncio.to_thread(self.carrier.carry)

    async def catch_up(self) -> RoundReport:
        if self.carrier is None:
            await self.start()
        return await asyncio.to_thread(self._follower.catch_up, self.carrier)

    async def switch(self) -> None:
        await asyncio.to_thread(Switch(connect(self.primary), connect(self.standby), self.messages).run)
        self.swap()

    def swap(self) -> None:
        self.primary, self.standby, self.carrier = self.standby, self.primary, None

    async def describe(self) -> StandbyStatus:
        return await self.standby.running[0].node.standbys.describe()

    async def run_command(self, *words: str, http: BackupNodes | None = None) -> Result:
        """Run `timesplit standby` against the standby. The exit code is the result's `return_value`."""
        arguments = [*words, "--http", get_url(http or self.standby)]
        return await asyncio.to_thread(
            CliRunner().invoke, standby.command, arguments, standalone_mode=False, catch_exceptions=False
        )

    async def check_equal(self, *names: str) -> None:
        """Catch up, and compare the topics and their views. The primary may tick meanwhile, so this repeats."""
        for attempts_left in reversed(range(20)):
            report = await self.catch_up()
            assert report.is_complete, report
            found, expected = await read_all(self.standby, names), await read_all(self.primary, names)
            if found == expected or not attempts_left:
                assert found == expected
                return
            await asyncio.sleep(0.05)


async def read_all(nodes: BackupNodes, names: Sequence[str]) -> dict[str, object]:
    """Return the logs of these topics, by default of all, and of their views."""
    node, logs = nodes.node(1), {}
    await node.shard_access.catalog_barrier()
    for topic in [node.topics.get(name) for name in names] or node.topics.all():
        logs[topic.name] = await nodes.read_log(topic.name, topic.partition_count)
        for kind in ViewKind if is_view_enabled(topic.configs) else ():
            view = node.topics.get(view_name(topic.name, kind))
            logs[view.name] = await nodes.read_log(view.name, view.partition_count)
    return logs


@asynccontextmanager
async def standby_pair(folder: Path, sizes: tuple[int, int] = (1, 1), **settings: object) -> AsyncIterator[StandbyPair]:
    async with (
        backup_nodes(folder / "a", sizes[0], seed=1, components={"cluster_id": "a"}, **settings) as a,
        backup_nodes(folder / "b", sizes[1], seed=2, components={"cluster_id": "b"}, **settings) as b,
    ):
        yield StandbyPair(a, b)
