"""A cluster that takes another's place rewinds its consumers, and lets its producers repeat only their last commit."""

from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import pytest
from aiokafka import AIOKafkaConsumer, TopicPartition
from aiokafka.errors import OffsetOutOfRangeError

from gateway.kafka import stale_positions
from gateway.kafka.apis.list_offsets import LATEST
from gateway.wire.error_codes import ErrorCode
from gateway.wire.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from gateway.wire.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from gateway.wire.messages.metadata import MetadataRequest
from sharding.errors import InvalidTransactionStateError, ProducerFencedError
from sharding.shards import takeover_timers
from sharding.shards.write_split import RECOVERY_EPOCH_STEP
from store.records.batches import split_batches
from tests.support.polling import until_true
from tests.support.raw_kafka import RawClient
from tests.support.standby_pair import standby_pair
from tests.support.transactions import TransactionalProducer
from tests.support.view_node import START_MS
from timesplit.commands import restore

from .test_rounds import STREAM, create, make_rows


@pytest.fixture(autouse=True)
def short_wait(monkeypatch):
    monkeypatch.setattr(takeover_timers, "TAKEOVER_WAIT_S", 0.05)
    monkeypatch.setattr(stale_positions, "METADATA_WAIT_S", 0.1)


def split_address(address):
    host, port = address.split(":")
    return host, int(port)


async def copy(pair, kind):
    await (pair.a.backup() if kind == "restore" else pair.check_equal())


async def take_over(pair, kind):
    if kind == "switch":
        await pair.switch()
    elif kind == "promotion":
        await pair.run_command("promote", "--force")
    else:
        pair.b.backup_storage = pair.a.backup_storage
        assert (await pair.b.run_command(restore.command)).return_value == 0


@asynccontextmanager
async def consume_from(nodes, name, offset, **settings):
    """A consumer with this position cannot be told from one that has read up to it in another cluster."""
    async with AIOKafkaConsumer(bootstrap_servers=nodes.addresses[1][0], fetch_max_wait_ms=50, **settings) as consumer:
        consumer.assign([partition := TopicPartition(name, 0)])
        if offset is not None:
            consumer.seek(partition, offset)
        await consumer.position(partition)
        yield consumer


async def read_first_offset(nodes, name, offset, **settings):
    async with consume_from(nodes, name, offset, **settings) as consumer:
        return (await consumer.getone()).offset


@pytest.mark.parametrize("kind", ["promotion", "restore"])
async def test_a_consumer_without_epochs_is_rewound_to_the_takeover_of_a_topic_or_view(tmp_path, kind):
    names = ["rewound", "strict", "latest", "live", "sealed"]
    async with standby_pair(tmp_path) as pair:
        a, b = pair.a, pair.b
        for name in names:
            await create(a, name, 1, {**STREAM, "lateness.ms": str(1 << 50)})
            await a.produce(name, 0, make_rows(1, 2, 3))
            await a.node(1).streams.get(name).tick(START_MS + 2)
        await copy(pair, kind)
        await take_over(pair, kind)
        for name in names:
            await b.produce(name, 0, make_rows(*range(10, 20)))
            await b.node(1).streams.get(name).tick(START_MS + 20)
        await b.seal(b.node(1).topics.get("sealed"))

        assert await read_first_offset(b, "rewound", 8) == 3
        assert [await read_first_offset(b, f"{name}.__time", 8) for name in ("live", "sealed")] == [2, 2]
        with pytest.raises(OffsetOutOfRangeError):
            await read_first_offset(b, "strict", 8, auto_offset_reset="none")
        # A member of a lost group begins at the latest offset.
        assert await read_first_offset(b, "latest", None) == 3
        # Once the consumers have had their turn, a position may come from this cluster.
        assert await read_first_offset(b, "rewound", 8) == 8


@pytest.fixture
def begun_waits(monkeypatch):
    """Record the waits that consumers begin. Calling an entry ends its wait."""
    waits = []

    def record(shard, chain, *, is_final):
        waits.append(partial(takeover_timers.end_takeover_soon, shard, chain, is_final=is_final))

    monkeypatch.setattr("sharding.shards.partition.end_takeover_soon", record)
    return waits


async def fetch_offsets(client, offset, epoch):
    """Return the error code of a fetch from `t`, and the last offset of each batch."""
    wanted = FetchPartition(0, current_leader_epoch=epoch, fetch_offset=offset, partition_max_bytes=1 << 20)
    response = await client.call(
        "fetch", 11, FetchRequest(max_bytes=1 << 20, topics=[FetchTopic("t", partitions=[wanted])])
    )
    found = response.responses[0].partitions[0]
    return found.error_code, [header.last_offset for _, header in split_batches(found.records or b"")]


async def list_offset(client, timestamp=LATEST):
    request = ListOffsetsRequest(-1, topics=[ListOffsetsTopic("t", [ListOffsetsPartition(0, timestamp=timestamp)])])
    return (await client.call("list_offsets", 4, request)).topics[0].partitions[0].offset


async def test_only_new_records_wait_and_a_member_of_a_lost_group_begins_at_the_first_one(tmp_path, begun_waits):
    async with standby_pair(tmp_path) as pair, AsyncExitStack() as stack:
        await create(pair.a, "t")
        await pair.a.produce("t", 0, make_rows(1, 2, 3))
        await pair.check_equal()
        await take_over(pair, "promotion")
        node = pair.b.node(1)
        partition = node.partitions.get(node.topics.get("t"), 0)
        epoch = partition.leader_epoch

        async def connect():
            client = await RawClient.connect(split_address(pair.b.addresses[1][0]))
            stack.push_async_callback(client.close)
            return client

        # Checking the copy before the clients move must not end their protection.
        checker = await connect()
        assert [await fetch_offsets(checker, offset, epoch) for offset in (0, 3)] == [(0, [2]), (0, [])]
        await pair.b.produce("t", 0, make_rows(4, 5))
        assert await fetch_offsets(checker, 0, epoch) == (0, [2])
        assert not begun_waits
        assert await fetch_offsets(checker, 3, epoch) == (0, [])

        member = await connect()
        assert await list_offset(member) == 5
        codes = [(await fetch_offsets(member, 5, epoch))[0] for _ in range(2)]
        assert codes == [ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.OFFSET_OUT_OF_RANGE]
        assert [await list_offset(member), await list_offset(checker)] == [3, 5]

        begun_waits[0]()
        await until_true(lambda: not partition.takeover.is_unread)
        assert await fetch_offsets(member, 3, epoch) == (0, [4])
        assert await fetch_offsets(checker, 5, epoch) == (0, [])
        # Consumers without epochs still have their turn. An offset that one looks up by time is not doubted.
        await pair.b.produce("t", 0, make_rows(6))
        stale, late_member, seeker = await connect(), await connect(), await connect()
        for client, offset in (stale, 4), (late_member, await list_offset(late_member)):
            assert await fetch_offsets(client, offset, -1) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, [])
        assert await list_offset(seeker, START_MS + 6) == 5
        assert await fetch_offsets(seeker, 5, -1) == (0, [])
        begun_waits[-1]()
        await until_true(lambda: partition.takeover is None)


async def test_no_position_is_doubted_after_a_switch_or_a_day_after_a_promotion(tmp_path, monkeypatch):
    async with standby_pair(tmp_path) as pair:
        await create(pair.a, "t")
        await pair.check_equal()
        await take_over(pair, "switch")
        await pair.b.produce("t", 0, make_rows(1, 2, 3))
        assert await read_first_offset(pair.b, "t", 2) == 2

        await pair.check_equal()
        await take_over(pair, "promotion")
        await pair.a.produce("t", 0, make_rows(4, 5, 6))
        monkeypatch.setattr(stale_positions, "TAKEOVER_MS_MAX", 0)
        assert await read_first_offset(pair.a, "t", 5) == 5


@pytest.mark.parametrize("kind", ["switch", "promotion", "restore"])
async def test_the_epochs_end_at_the_takeover_and_a_producer_can_only_repeat_its_last_commit(tmp_path, kind):
    async with standby_pair(tmp_path) as pair:
        a, b = pair.a, pair.b
        topic = await create(a, "t")
        producers = {name: TransactionalProducer(a.node(1), name) for name in ("flink", "kip-890", "open", "running")}
        for producer in producers.values():
            await producer.init()
        await copy(pair, kind)
        identities = {name: producer.identity for name, producer in producers.items()}
        for name, producer in producers.items():
            await producer.write(topic, 0, make_rows(1), a.now_ms())
            if name != "open":
                await producer.end(is_commit=True, raises_epoch=name == "kip-890")
            else:
                await producer.end(is_commit=False)
                await a.node(1).transactions.add(name, producer.identity, groups=["g"])
        await copy(pair, kind)
        old_epoch = a.node(1).partitions.get(topic, 0).leader_epoch
        await take_over(pair, kind)

        node = b.node(1)
        await b.produce("t", 0, make_rows(2, 3))
        partition = node.partitions.get(node.topics.get("t"), 0)
        assert partition.leader_epoch > old_epoch + RECOVERY_EPOCH_STEP
        assert partition.find_epoch_end(old_epoch) == (old_epoch, partition.high_watermark - 2)

        def commit(name):
            return node.transactions.end(name, identities[name], is_commit=True, bumps_epoch=name == "kip-890")

        await commit("flink")
        await commit("kip-890")
        with pytest.raises((InvalidTransactionStateError, ProducerFencedError)):
            await commit("open")
        # Its transaction may have begun in the other cluster, and aiokafka commits in spite of a failed write.
        with pytest.raises(ProducerFencedError):
            await node.transactions.add("running", identities["running"], groups=["g"])
        with pytest.raises(ProducerFencedError):
            await commit("running")
        restarted = await node.transactions.init("flink", 60_000)
        assert restarted.producer_id != identities["flink"].producer_id
        with pytest.raises(ProducerFencedError):
            await commit("flink")


async def test_every_node_reports_the_raised_epochs(tmp_path):
    async with standby_pair(tmp_path, (1, 3)) as pair:
        await create(pair.a, "t", 3)
        await pair.check_equal()

        async def list_epochs():
            epochs = []
            for kafka_address, _ in pair.b.addresses.values():
                client = await RawClient.connect(split_address(kafka_address))
                response = await client.call("metadata", 12, MetadataRequest(None))
                epochs += [
                    one.leader_epoch for topic in response.topics if topic.name == "t" for one in topic.partitions
                ]
                await client.close()
            return epochs

        assert max(await list_epochs()) < RECOVERY_EPOCH_STEP
        await take_over(pair, "promotion")
        for member in pair.b.running:
            await member.node.shard_access.catalog_barrier()
        assert min(await list_epochs()) > RECOVERY_EPOCH_STEP
