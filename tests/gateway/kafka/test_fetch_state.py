"""What a connection remembers between fetches: its cost, its bounds, and fetch sessions."""

from random import Random

import pytest

from gateway.kafka.connection import KafkaConnection
from gateway.kafka.fetch.state import IDLE_MS_MAX, PARTITION_BYTES, next_session_number
from gateway.kafka.settings import KafkaSettings
from gateway.wire.error_codes import ErrorCode
from gateway.wire.messages.fetch import ForgottenTopic
from sharding.access.interfaces import Acl, Operation, PatternType, Permission, QuotaEntity, QuotaKey, ResourceType
from sharding.errors import NotLeaderError
from tests.gateway.kafka.test_fetch import SIZE, count_batches, fill
from tests.support.fake_node import FakePartition
from tests.support.kafka_listener import served
from tests.support.produce import fetch_request, fetched, produce_request, topic_id_of
from tests.support.tiers import sampled

BOTH = ("t", 0, 0), ("t", 1, 0)


class Session:
    """The client side of a fetch session."""

    def __init__(self, client, version=12):
        self.client, self.version, self.id, self.epoch = client, version, 0, 0

    def send(self, *positions, forget=(), **options):
        request = fetch_request(*positions, **options)
        request.topics = request.topics if positions else []
        request.session_id, request.session_epoch = self.id, self.epoch
        request.forgotten_topics_data = [ForgottenTopic(name, topic_id_of(name), [index]) for name, index in forget]
        self.client.send("fetch", self.version, request)

    async def fetch(self, *positions, **options):
        self.send(*positions, **options)
        _, response = await self.client.receive()
        if not response.error_code:
            self.id, self.epoch = response.session_id, self.epoch + 1 if response.session_id else 0
        return response


def list_counts(response):
    return [(one.partition_index, count_batches(one)) for one in fetched(response)]


def by_partition(response):
    names = {topic_id_of(name): name for name in ("t", "u", "never")}
    return {
        (topic.topic or names[topic.topic_id], one.partition_index): one
        for topic in response.responses
        for one in topic.partitions
    }


async def change_a_partition(random, listener, producer):
    (name, index), log = random.choice([*listener.node.logs.items()])
    if (kind := random.random()) < 0.7:
        await producer.call("produce", 9, produce_request(topic=name, partition=index))
    elif kind < 0.8:
        log.log_start = log.high_watermark
    else:
        log.rejection, log.is_slow = random.choice([None, None, NotLeaderError()]), random.random() < 0.2
    log.advance(log.high_watermark)


@pytest.mark.parametrize("version", sampled([16, 7, 11, 12], quick_count=2))
async def test_remembered_state_and_sessions_give_the_results_of_a_new_connection(version):
    random = Random(version)
    async with served() as listener:
        listener.node.add_topic("u", 3)
        producer, plain = await listener.connect(), await listener.connect()
        session, offsets, sent, known, isolation = Session(await listener.connect(), version), {}, {}, {}, 0
        for _ in range(150):
            await change_a_partition(random, listener, producer)
            key = random.choice([*listener.node.logs, ("t", 9), ("never", 0)])
            if len(offsets) < 2 or offsets.pop(key, None) is None or random.random() < 0.7:
                offsets[key] = random.randrange(3)
            isolation ^= random.random() < 0.05
            positions = random.sample([(*key, offset) for key, offset in offsets.items()], len(offsets))
            request = fetch_request(*positions, isolation_level=isolation)
            fresh = await listener.connect()
            expected = await fresh.call("fetch", version, request)
            await fresh.close()
            assert await plain.call("fetch", version, request) == expected

            changed = [one for one in positions if sent.get(one[:2]) != one[2]]
            response = await session.fetch(*changed, forget=sorted(sent.keys() - offsets), isolation_level=isolation)
            known = {key: one for key, one in known.items() if key in offsets and not one.error_code}
            known, sent = known | by_partition(response), dict(offsets)
            assert known == by_partition(expected)
            for key, one in known.items():
                one.records = b""
                if key in listener.node.logs and random.random() < 0.8:
                    offsets[key] = listener.node.logs[key].high_watermark
    assert not any(one.watchers for one in listener.node.logs.values())
    assert listener.server.context.fetch_cache.used_bytes == 0


async def test_only_changed_partitions_are_read(monkeypatch):
    async with served() as listener:
        listener.node.add_topic("u", 50)
        client, reads, read = await listener.connect(), [], FakePartition._read
        positions = [("u", index, 0) for index in range(50)]
        await client.call("fetch", 11, fetch_request(*positions))
        monkeypatch.setattr(FakePartition, "_read", lambda one, *rest: reads.append(one.index) or read(one, *rest))
        await fill(listener, 1, topic="u", partition=7)
        await client.call("fetch", 11, fetch_request(*positions))
        positions[7] = "u", 7, 1
        assert len(fetched(await client.call("fetch", 11, fetch_request(*reversed(positions))))) == 50
        assert reads == [7]


async def test_a_quiet_partition_still_checks_a_new_leader_epoch():
    async with served() as listener:
        client = await listener.connect()
        codes = [fetched(await client.call("fetch", 11, fetch_request(epoch=one)))[0].error_code for one in (5, 4, 5)]
        assert codes == [0, ErrorCode.FENCED_LEADER_EPOCH, 0]


async def test_a_session_lists_only_news_and_ends_with_its_last_partition():
    async with served() as listener:
        session = Session(await listener.connect())
        assert list_counts(await session.fetch(*BOTH)) == [(0, 0), (1, 0)]
        assert list_counts(await session.fetch()) == []
        await fill(listener, 1, partition=1)
        assert list_counts(await session.fetch(wait_ms=30_000)) == [(1, 1)]
        assert list_counts(await session.fetch(("t", 1, 1))) == []
        assert (await session.fetch(forget=[("t", 0), ("t", 1)], wait_ms=30_000)).session_id == 0


async def test_a_session_serves_its_partitions_in_turn_even_if_responses_are_throttled(monkeypatch):
    monkeypatch.setattr(KafkaConnection, "mute", lambda *_: None)
    async with served() as listener:
        await fill(listener, 1)
        session = Session(await fill(listener, 1, partition=1))
        await listener.node.access.change_quotas(QuotaEntity(client_id="raw"), {QuotaKey.CONSUMER_BYTE_RATE: 150})
        for turn in range(4):
            response = await session.fetch(*() if turn else BOTH, bytes_max=SIZE)
            assert [index for index, count in list_counts(response) if count] == [turn % 2]
            throttled = await session.fetch(bytes_max=SIZE)
            assert throttled.throttle_time_ms > 0
            assert (fetched(throttled), throttled.session_id) == ([], response.session_id)
            assert (await Session(await listener.connect()).fetch(*BOTH)).session_id == 0
            listener.clock.advance(12_000)


async def test_a_wrong_session_gets_the_error_codes_of_kafka():
    async with served() as listener:
        session, other = Session(await listener.connect()), Session(await listener.connect())
        await session.fetch(*BOTH)
        other.id, other.epoch = session.id, session.epoch
        assert (await other.fetch()).error_code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
        other.client, other.epoch = session.client, 2
        assert (await other.fetch()).error_code == ErrorCode.INVALID_FETCH_SESSION_EPOCH
        other.version, other.epoch = 13, 1
        assert (await other.fetch()).error_code == ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR
        assert (await session.client.call("fetch", 4, fetch_request())).responses
        assert (await session.fetch()).session_id == other.id
        other.epoch = -1
        assert (await other.fetch(*BOTH)).session_id == 0
        assert (await session.fetch()).error_code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    assert next_session_number(2**31 - 1) == 1


async def test_pipelined_fetches_of_one_connection_do_not_disturb_each_other():
    async with served() as listener:
        session = Session(client := await listener.connect())
        await session.fetch(BOTH[0])
        for session.epoch in (1, 2):
            session.send(wait_ms=30_000)
        client.send("fetch", 12, fetch_request(BOTH[1], wait_ms=30_000))
        await listener.until(lambda: listener.node.logs["t", 1].watchers)
        await fill(listener, 1, partition=1)
        await fill(listener, 1)
        assert [list_counts((await client.receive())[1]) for _ in range(3)] == [[], [(0, 1)], [(1, 1)]]
        assert not listener.node.logs["t", 1].watchers


@pytest.mark.parametrize("is_waiting", [False, True])
async def test_a_revoked_acl_reaches_the_quiet_partitions_of_a_session(is_waiting):
    async with served() as listener:
        session = Session(await listener.connect())
        await session.fetch(*BOTH)
        if is_waiting:
            session.send(wait_ms=30_000)
            await listener.until(lambda: listener.metrics.requests[1] == 2)
        rule = Acl(ResourceType.TOPIC, "t", PatternType.LITERAL, "User:*", "*", Operation.WRITE, Permission.ALLOW)
        await listener.node.access.add_acls([rule])
        await fill(listener, 1)
        response = (await session.client.receive())[1] if is_waiting else await session.fetch()
        found = [(one.error_code, count_batches(one)) for one in fetched(response)]
        assert found == [(ErrorCode.TOPIC_AUTHORIZATION_FAILED, 0)] * 2


async def test_state_beyond_the_budget_or_unused_for_long_is_dropped():
    async with served(KafkaSettings(fetch_state_bytes=20 * PARTITION_BYTES)) as listener:
        listener.node.add_topic("u", 20)
        small, large = Session(await listener.connect()), Session(await listener.connect())
        assert (await small.fetch(*BOTH)).session_id
        assert (await large.fetch(("u", 0, 0))).session_id
        response = await large.fetch(*[("u", index, 0) for index in range(1, 20)])
        assert (response.session_id, len(fetched(response))) == (0, 19)
        assert not listener.node.logs["u", 0].watchers
        assert (await small.fetch()).session_id
        listener.pass_time(IDLE_MS_MAX)
        assert listener.server.context.fetch_cache.used_bytes == 0
        assert (await small.fetch()).error_code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
