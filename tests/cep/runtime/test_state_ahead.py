"""An app stops if its changelog is ahead of its offsets, and only then. The workers run in this process."""

from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import faust
import pytest
from aiokafka import AIOKafkaProducer
from msgspec.structs import replace

import cep
from cep.dsl.streams import Stream
from cep.engine.commit_metadata import decode_metadata, encode_metadata
from cep.kafka.changelog import Changelog, get_changelog_topic
from cep.kafka.clients import Brokers, OffsetCommit, TopicPartition, Topics
from cep.kafka.delivery import ExactlyOnce
from cep.runtime import runner as shell
from tests.manual.repairs.site import run as run_command
from tests.support.polling import until_true
from tests.support.server_process import NodeProcess
from tests.support.tiers import sampled

from .test_app import T0
from .test_resume import create_topic, produce, rows, run_worker

pytestmark = pytest.mark.clients

Commits = Mapping[TopicPartition, OffsetCommit]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    environment = {"TIMESPLIT_GROUP_REBALANCE_DELAY_MS": "0"}
    served = NodeProcess(tmp_path_factory.mktemp("ahead") / "data", environment=environment).start()
    try:
        yield served
    finally:
        served.stop()


@pytest.fixture(autouse=True)
def _intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shell, "RETRY_S", 0.05)
    monkeypatch.setattr(shell, "POLL_MS", 10)
    monkeypatch.setattr(shell, "HANDOVER_S", 60.0)
    monkeypatch.setattr(shell, "CLOSE_S", 60.0)


class CountingApp:
    """An app that numbers the events of its topics. It does not ask for exactly-once delivery."""

    def __init__(self, node: NodeProcess, *topics: str, **options: object) -> None:
        self.node, self.topics, self.options = node, topics, options
        self.brokers = Brokers(node.kafka)
        self.group = f"{topics[0]}-cep-{'+'.join(topics)}"
        self.output = f"{topics[0]}-out"

    def merge(self, version: int = 1, **options: object) -> Stream:
        app = faust.App(self.topics[0], broker=f"kafka://{self.node.kafka}", topic_partitions=1, version=version)
        return cep.merge(app, *self.topics, reports=False, **self.options, **options)

    async def run(self, count: int, version: int = 1, **options: object) -> list[int]:
        """Run a worker until the output has `count` rows, and return their numbers."""
        events = self.merge(version, **options)
        events.running(n=cep.count()).to(self.output)
        async with run_worker(events) as runner:
            return [row["n"] for row in await rows(self.node, runner, self.output, count)]

    async def advance(self, second: int) -> Commits:
        """Process one more event of each topic, and return the commits."""
        for topic in self.topics:
            if second == 0:
                create_topic(self.node, topic)
            await produce(self.node, topic, [second])
        count = (second + 1) * len(self.topics)
        assert await self.run(count) == [*range(1, count + 1)]
        return await self.fetch_commits()

    async def fetch_commits(self) -> Commits:
        await (await self.take_over()).close()  # This waits for the last transaction.
        async with Topics(self.brokers) as topics:
            return await topics.fetch_group_offsets(self.group)

    async def take_over(self) -> ExactlyOnce:
        delivery = ExactlyOnce(self.brokers, self.group, self.group, lambda: None)
        await delivery.take_over()
        return delivery

    async def commit(self, commits: Commits) -> None:
        delivery = await self.take_over()
        await delivery.commit_transaction(commits)
        await delivery.close()
        assert commits.items() <= (await self.fetch_commits()).items()

    async def write_state(self, name: str, *values: bytes | None, is_committed: bool = True) -> None:
        """Write values of one key to the changelog, without any offsets."""
        delivery = await self.take_over()
        for value in values:
            await Changelog(self.brokers, self.group, 0).write(await delivery.producer(), {name: {"[]": value}})
        if is_committed:
            await delivery.commit_transaction({})
        await delivery.close()

    async def start(self, events: Stream) -> None:
        """Run a worker until its task has begun, and let it commit."""
        async with run_worker(events) as runner:
            await until_true(lambda: runner._active_tasks or runner.crash_reason)
            assert runner.crash_reason is None


def without_end(commits: Commits) -> Commits:
    return {
        partition: commit._replace(metadata=encode_metadata(replace(decode_metadata(commit.metadata), states=0)))
        for partition, commit in commits.items()
    }


async def test_an_app_stops_after_a_restore_from_two_generations_until_it_is_restored_from_one(
    node: NodeProcess, tmp_path: Path
) -> None:
    app = CountingApp(node, "mixed")
    changelog = get_changelog_topic(app.group)

    def restore(generations: Mapping[str, int]) -> None:
        for topic, generation in generations.items():
            node.delete(f"/api/v1/topics/{topic}")
            run_command("restore", str(tmp_path), topic, "--generation", str(generation), "--http", node.http)

    for second in range(2):
        await app.advance(second)
        run_command("backup", str(tmp_path), "mixed", app.output, changelog, "--http", node.http)
    restore({"mixed": 1, app.output: 1, changelog: 2})
    await produce(node, "mixed", [1])
    with pytest.raises(cep.SourceError, match=rf"'{changelog}' partition 0 has state .*'{app.group}'.*exact backup"):
        await app.run(2)
    restore({"mixed": 1, app.output: 1, changelog: 1})
    await produce(node, "mixed", [1])
    assert await app.run(2) == [1, 2]


async def test_a_new_version_rebuilds_state_that_is_ahead_and_continues_after_the_commit(node: NodeProcess) -> None:
    app = CountingApp(node, "raised")
    saved = await app.advance(0)
    await app.advance(1)
    await app.commit(saved)
    await produce(node, "raised", [2])
    with pytest.raises(cep.SourceError, match=r'state.*version.*on_change="continue"'):
        await app.run(3)
    assert await app.run(4, version=2, on_change="continue") == [1, 2, 2, 3]


async def test_state_after_a_commit_without_any_stops_an_app_until_its_group_is_deleted(node: NodeProcess) -> None:
    app = CountingApp(node, "early")
    create_topic(node, "early")
    events = app.merge()
    events.running(n=cep.count()).to(app.output)
    await app.start(events)
    saved = await app.fetch_commits()
    assert [decode_metadata(commit.metadata).states for commit in saved.values()] == [0]
    await produce(node, "early", [0, 1])
    await app.run(2)
    await app.commit(saved)
    with pytest.raises(cep.SourceError, match=r"state.*delete the group"):
        await app.run(3)
    run_command("groups", "delete", app.group, "--http", node.http)
    assert await app.run(4) == [1, 2, 1, 2]


@pytest.mark.parametrize("behind", sampled([1, 0], quick_count=1))
async def test_an_app_stops_if_the_state_is_ahead_of_one_of_its_topics(node: NodeProcess, behind: int) -> None:
    app = CountingApp(node, f"left{behind}", f"right{behind}")
    saved = await app.advance(0)
    await app.advance(1)
    await app.commit({one: commit for one, commit in saved.items() if one.topic.startswith(app.topics[behind])})
    with pytest.raises(cep.SourceError, match="has state up to"):
        await app.run(5)


async def test_an_older_commit_in_one_partition_of_a_topic_counts_no_event_twice(node: NodeProcess) -> None:
    app = CountingApp(node, "grown", watermarks="guessed", lateness=0, idle="1h")
    node.post_json("/api/v1/topics", {"name": "grown", "partitions": 2})

    async def advance(second: int) -> list[int]:
        async with AIOKafkaProducer(bootstrap_servers=node.kafka) as producer:
            for partition in range(2):
                await producer.send("grown", b"{}", partition=partition, timestamp_ms=T0 + second * 1_000)
        return await app.run(2 * (second + 1))

    await advance(0)
    saved = await app.fetch_commits()
    await advance(1)
    await app.commit({one: commit for one, commit in saved.items() if one.partition == 0})
    assert await advance(2) == [1, 2, 3, 4, 5, 6]


async def test_a_deletion_after_the_commit_stops_an_app_but_an_aborted_entry_does_not(node: NodeProcess) -> None:
    app = CountingApp(node, "aborted")
    await app.advance(0)
    await app.write_state("running", None, is_committed=False)
    await app.advance(1)
    await app.write_state("running", None)
    with pytest.raises(cep.SourceError, match="has state up to"):
        await app.run(3)


async def test_a_worker_retries_if_another_one_commits_while_it_restores(
    node: NodeProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = CountingApp(node, "zombie")
    oldest, *newer = [await app.advance(second) for second in range(3)]
    await app.commit(oldest)
    read: Callable = Changelog.read

    async def read_after_another_commit(*arguments: object) -> object:
        if newer:
            await app.commit(newer.pop(0))
        return await read(*arguments)

    monkeypatch.setattr(Changelog, "read", read_after_another_commit)
    await app.advance(3)
    assert not newer


async def test_a_commit_of_an_earlier_release_need_not_cover_deleted_state(node: NodeProcess) -> None:
    """Such a release commits no end if it crashes right after it has cleared the changelog."""
    app = CountingApp(node, "cleared")
    create_topic(node, "cleared")
    events = app.merge()
    events.running(n=cep.count()).to(app.output)
    await app.start(events)
    await app.write_state("running", b"old", None)
    await app.commit(without_end(await app.fetch_commits()))
    await produce(node, "cleared", [0])
    assert await app.run(1) == [1]


async def test_an_operator_that_was_removed_and_has_returned_ignores_its_old_state(node: NodeProcess) -> None:
    app = CountingApp(node, "back")
    await app.advance(0)
    stateless = app.merge()
    stateless.select("g").to("back-plain")
    await app.start(stateless)
    assert [decode_metadata(commit.metadata).states for commit in (await app.fetch_commits()).values()] == [0]
    await app.write_state("select", b"of a stateful operator with the same name")
    await produce(node, "back", [1])
    events = app.merge()
    events.select("g").to("back-plain")
    events.running(n=cep.count()).to(app.output)
    async with run_worker(events) as runner:
        assert [row["n"] for row in await rows(node, runner, app.output, 2)] == [1, 2]
