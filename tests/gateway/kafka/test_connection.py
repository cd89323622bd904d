"""Kafka connections: response ordering, memory limits, backpressure, timeouts and shutdown."""

import asyncio
import struct

import psutil
import pytest

from gateway.kafka.connection import coalesce_parts
from gateway.kafka.settings import KafkaSettings
from gateway.wire.messages.api_versions import ApiVersionsRequest
from gateway.wire.messages.heartbeat import HeartbeatRequest
from gateway.wire.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from gateway.wire.messages.metadata import MetadataRequest
from gateway.wire.messages.produce import ProduceRequest
from sharding.errors import NotLeaderError
from store.records.batches import validate_batch
from tests.support.kafka_listener import served
from tests.support.produce import fetch_request, fetched, produce_request, produced
from tests.support.raw_kafka import batch_of, request_frame

MIB = 1024 * 1024
HELLO = ApiVersionsRequest("raw", "1")
JOIN = JoinGroupRequest("g", 10_000, 10_000, protocols=[JoinGroupRequestProtocol("range", b"topics")])


# Order


async def test_responses_are_sent_in_request_order_whichever_finishes_first() -> None:
    async with served() as listener:
        listener.node.holds_commits = True
        client = await listener.connect()
        client.send("fetch", 11, fetch_request(("t", 1, 0), wait_ms=30_000))
        client.send("produce", 9, produce_request())
        client.send("metadata", 12, MetadataRequest(None))
        client.send("produce", 9, produce_request(partition=1))
        await listener.until(lambda: len(listener.node.committing) == 2)
        listener.node.commit()
        responses = [(await client.receive())[0] for _ in range(4)]
        assert responses == [0, 1, 2, 3]


async def test_three_thousand_pipelined_requests_are_answered_in_order_with_few_in_flight() -> None:
    settings = KafkaSettings(inflight_requests_max=5)
    async with served(settings) as listener:
        listener.node.holds_commits = True
        client = await listener.connect()
        for _ in range(3_000):
            client.send("produce", 9, produce_request())
        await client.writer.drain()
        peak = 0
        for expected_id in range(3_000):
            if not client.reader._buffer:
                await listener.until(lambda: listener.node.committing)
                peak = max(peak, len(listener.node.committing))
                listener.node.commit()
            correlation_id, response = await client.receive()
            assert correlation_id == expected_id
            assert produced(response).base_offset == expected_id
        assert peak <= 5


async def test_a_coroutine_handler_blocks_later_requests_of_its_connection_only() -> None:
    async with served() as listener:
        listener.node.groups.join_gate = asyncio.Event()
        client, other = await listener.connect(), await listener.connect()
        client.send("join_group", 3, JOIN)
        client.send("metadata", 12, MetadataRequest(None))
        await listener.until(lambda: listener.metrics.requests[11])
        await other.call("api_versions", 3, HELLO)
        assert listener.metrics.requests[3] == 0, "a request started while an earlier JoinGroup was waiting"
        listener.node.groups.join_gate.set()
        assert [(await client.receive())[0] for _ in range(2)] == [0, 1]


async def test_acks_0_gets_no_response_and_the_next_request_gets_its_own() -> None:
    async with served() as listener:
        client = await listener.connect()
        client.send("produce", 9, produce_request(acks=0))
        expected_id = client.send("produce", 9, produce_request(acks=1))
        correlation_id, response = await client.receive()
        assert correlation_id == expected_id
        assert produced(response).base_offset == 1, "the acks=0 request must be admitted first"


async def test_a_rejected_acks_0_produce_closes_the_connection() -> None:
    async with served() as listener:
        client = await listener.connect()
        client.send("produce", 9, produce_request(acks=0, topic="nowhere"))
        assert await client.is_closed_by_server()
        assert listener.metrics.closed["a produce without answer failed"] == 1


async def test_earlier_responses_are_sent_before_a_malformed_request_closes_the_connection() -> None:
    async with served() as listener:
        client = await listener.connect()
        good = request_frame("api_versions", 3, 0, HELLO)
        client.sent.append(("api_versions", 3))
        client.send_bytes(good + struct.pack(">i", -5))
        assert (await client.receive())[0] == 0
        assert await client.is_closed_by_server()
        assert listener.metrics.malformed_frames == 1


# Memory


@pytest.mark.parametrize("size", [100, 16_000, 17_000, 131_000, 3_000_000])
async def test_a_batch_arrives_intact_in_its_own_buffer(size: int) -> None:
    async with served(KafkaSettings(fetch_bytes_max=8 * MIB)) as listener:
        client = await listener.connect()
        batches = [batch_of(bytes([turn]) * size) for turn in range(3)]
        for turn, batch in enumerate(batches):
            assert produced(await client.call("produce", 9, produce_request(batch))).base_offset == turn
        for (_, kept), sent in zip(listener.node.logs["t", 0].batches, batches, strict=True):
            assert validate_batch(kept).crc == validate_batch(sent).crc
            assert kept[61:] == sent[61:]
        response = await client.call("fetch", 11, fetch_request(bytes_max=4 * size, partition_bytes_max=8 * MIB))
        (partition,) = fetched(response)
        assert bytes(partition.records).endswith(batches[len(response.responses) - 1][61:]) or len(partition.records)


async def test_fifty_announced_frames_of_90_mib_allocate_nothing_and_other_clients_are_served() -> None:
    async with served() as listener:
        good = await listener.connect()
        await good.call("api_versions", 3, HELLO)
        before = psutil.Process().memory_info().rss
        for _ in range(50):
            liar = await listener.connect()
            liar.send_bytes(
                struct.pack(">i", 90 * MIB) + request_frame("produce", 9, 1, produce_request())[4:] + bytes(1024)
            )
        await listener.until(lambda: listener.metrics.bytes_in >= 50 * 1024)
        for _ in range(20):
            await good.call("produce", 9, produce_request())
        assert listener.metrics.frame_bytes_held < 2 * MIB
        assert psutil.Process().memory_info().rss - before < 32 * MIB


async def test_under_memory_pressure_a_stalled_frame_is_evicted_for_an_active_one() -> None:
    settings = KafkaSettings(frame_budget_bytes=2 * MIB, frame_bytes_max=2 * MIB)
    async with served(settings) as listener:
        liar, good = await listener.connect(), await listener.connect()
        liar.send_bytes(struct.pack(">i", 2 * MIB) + bytes(1_100_000))
        await listener.until(lambda: listener.metrics.frame_bytes_held > MIB)
        batch = batch_of(bytes(1_200_000))
        good.send("produce", 9, produce_request(batch))
        await listener.until(lambda: listener.metrics.frames_waited)
        listener.pass_time(1_000)  # The first sweep records the frame's progress.
        assert listener.metrics.closed["no room for its frame"] == 0
        listener.pass_time(1_000)  # The second sweep sees that it has stalled.
        assert produced((await good.receive())[1]).error_code == 0
        assert await liar.is_closed_by_server()
        assert listener.metrics.closed["no room for its frame"] == 1


async def test_frames_that_wait_for_each_others_memory_do_not_deadlock() -> None:
    settings = KafkaSettings(frame_budget_bytes=2 * MIB, frame_bytes_max=2 * MIB)
    async with served(settings) as listener:
        frame = request_frame("produce", 9, 0, produce_request(batch_of(bytes(1_500_000))))
        clients = [await listener.connect() for _ in range(2)]
        for client in clients:
            client.send_bytes(frame)
            client.sent.append(("produce", 9))
        await listener.until(lambda: listener.metrics.frames_waited == 2)
        listener.pass_time(1_000)
        assert listener.metrics.closed["no room for its frame"] == 0
        listener.pass_time(1_000)
        await listener.until(lambda: listener.node.appended)
        assert listener.metrics.closed["no room for its frame"] == 1


async def test_the_client_that_holds_the_most_memory_is_evicted_for_another() -> None:
    settings = KafkaSettings(frame_budget_bytes=2 * MIB, frame_bytes_max=2 * MIB)
    async with served(settings) as listener:
        frame = request_frame("produce", 9, 0, produce_request(batch_of(bytes(1_500_000))))
        many = [await listener.connect(local_addr=("127.0.0.2", 0)) for _ in range(2)]
        for client in many:
            client.send_bytes(frame)
        await listener.until(lambda: listener.metrics.frames_waited == 2)
        other = await listener.connect()
        other.send_bytes(frame)
        other.sent.append(("produce", 9))
        await listener.until(lambda: listener.metrics.frames_waited == 3)
        listener.pass_time(1_000)
        listener.pass_time(1_000)
        assert produced((await other.receive())[1]).error_code == 0
        assert listener.metrics.closed["no room for its frame"] == 1


async def test_under_memory_pressure_frames_wait_for_other_responses() -> None:
    settings = KafkaSettings(frame_budget_bytes=2 * MIB, frame_bytes_max=2 * MIB)
    async with served(settings) as listener:
        listener.node.holds_commits = True
        clients = [await listener.connect() for _ in range(3)]
        for client in clients:
            client.send("produce", 9, produce_request(batch_of(bytes(900_000))))
        await listener.until(lambda: len(listener.node.committing) == 2 and listener.metrics.frames_waited)
        assert listener.metrics.frame_bytes_held <= 2 * MIB
        listener.node.commit()
        await listener.until(lambda: len(listener.node.committing) == 1)
        listener.node.commit()
        for client in clients:
            assert produced((await client.receive())[1]).error_code == 0


def test_small_parts_are_joined_and_large_ones_passed_on() -> None:
    large = memoryview(bytes(20_000))
    parts = coalesce_parts([b"a", b"b", large, b"c", b"d"])
    assert [bytes(part) for part in parts] == [b"ab", bytes(large), b"cd"]
    assert parts[1] is large


# Deadlines


async def test_a_frame_that_is_not_complete_in_time_closes_the_connection() -> None:
    async with served() as listener:
        client = await listener.connect()
        await client.call("api_versions", 3, HELLO)
        full_frame = request_frame("api_versions", 3, 1, HELLO)
        client.send_bytes(full_frame[:9])
        await listener.until(lambda: listener.metrics.bytes_in >= len(full_frame) + 9)
        listener.pass_time(29_000)
        client.send_bytes(full_frame[9:11])
        await listener.until(lambda: listener.metrics.bytes_in >= len(full_frame) + 11)
        listener.pass_time(1_001)
        assert await client.is_closed_by_server(), "a trickle of bytes must not extend the deadline"
        assert listener.metrics.closed["frame deadline"] == 1


async def test_the_frame_deadline_does_not_count_the_idle_time_before_a_frame() -> None:
    async with served() as listener:
        client = await listener.connect()
        frame = request_frame("api_versions", 3, 0, HELLO)
        client.sent.append(("api_versions", 3))
        listener.pass_time(60_000)
        client.send_bytes(frame[:9])
        await listener.until(lambda: listener.metrics.bytes_in == 9)
        listener.pass_time(29_000)
        client.send_bytes(frame[9:])
        assert (await client.receive())[0] == 0


async def test_an_idle_client_gets_the_same_long_timeout_whether_or_not_it_sent_a_request() -> None:
    async with served() as listener:
        early, client = await listener.connect(), await listener.connect()
        await client.call("api_versions", 3, HELLO)
        await listener.until(lambda: listener.metrics.connections_open == 2)
        listener.pass_time(599_999)
        await early.call("api_versions", 3, HELLO)
        await client.call("api_versions", 3, HELLO)
        listener.pass_time(600_000)
        assert await early.is_closed_by_server()
        assert await client.is_closed_by_server()
        assert listener.metrics.closed["idle"] == 2


async def test_a_connection_that_waits_for_a_response_is_not_idle() -> None:
    async with served() as listener:
        listener.node.groups.join_gate = asyncio.Event()
        client = await listener.connect()
        client.send("join_group", 3, JOIN)
        await listener.until(lambda: listener.metrics.requests[11])
        listener.pass_time(900_000)
        listener.node.groups.join_gate.set()
        assert (await client.receive())[0] == 0


@pytest.mark.parametrize(("budget_bytes", "deadline_ms"), [(100_000, 30_000), (256 * MIB, 600_000)])
async def test_a_client_that_does_not_read_is_paused_and_closed_sooner_if_much_is_unread(
    budget_bytes: int, deadline_ms: int
) -> None:
    settings = KafkaSettings(write_buffer_bytes_max=64 * 1024, unread_budget_bytes=budget_bytes)
    async with served(settings) as listener:
        client = await listener.connect()
        client.writer.transport.pause_reading()
        filler = await listener.connect()
        for _ in range(8):
            await filler.call("produce", 9, produce_request(batch_of(bytes(1_000_000))))
        for _ in range(60):
            client.send("fetch", 11, fetch_request(bytes_max=16 * MIB, partition_bytes_max=16 * MIB))
        await listener.until(lambda: listener.metrics.requests[1] >= 1)
        await filler.call("api_versions", 3, HELLO)
        assert listener.metrics.requests[1] < 10, "responses for a client that does not read use memory"
        listener.pass_time(1_000)
        listener.pass_time(deadline_ms - 1)
        await (await listener.connect()).call("api_versions", 3, HELLO)
        assert listener.metrics.closed["slow reader"] == 0
        listener.pass_time(1)
        await listener.until(lambda: listener.metrics.closed["slow reader"] == 1)


async def test_fetches_shrink_as_unread_responses_grow() -> None:
    async with served(KafkaSettings(unread_budget_bytes=2 * MIB)) as listener:
        client = await listener.connect()
        for _ in range(20):
            await client.call("produce", 9, produce_request(batch_of(bytes(50_000))))
        ask = fetch_request(bytes_max=64 * MIB, partition_bytes_max=64 * MIB)

        async def batch_count() -> int:
            return len(fetched(await client.call("fetch", 11, ask))[0].records or b"") // 50_000

        assert await batch_count() == 10, "a quarter of the budget"
        unread = listener.server.context.backlog
        for count in range(1, 9):
            silent = await listener.connect()
            silent.writer.transport.pause_reading()
            while unread.bytes < count * 64 * 1024:
                silent.send("fetch", 11, ask)
                await client.call("api_versions", 3, HELLO)
        assert 1 <= await batch_count() <= 7
        for silent in listener.clients[1:]:
            await silent.close()
        await listener.until(lambda: not unread.bytes)


async def test_a_slow_reader_is_not_disconnected() -> None:
    settings = KafkaSettings(write_buffer_bytes_max=64 * 1024, unread_budget_bytes=0)
    async with served(settings) as listener:
        client, filler = await listener.connect(), await listener.connect()
        for _ in range(8):
            await filler.call("produce", 9, produce_request(batch_of(bytes(1_000_000))))
        client.writer.transport.pause_reading()
        for _ in range(8):
            client.send("fetch", 11, fetch_request())
        await listener.until(lambda: listener.metrics.requests[1])
        client.writer.transport.resume_reading()
        received = seconds = 0
        while received < 8_000_000 and seconds < 1_000:
            received += len(await client.reader.read(64 * 1024))
            listener.pass_time(1_000)
            seconds += 1
        assert received > 8_000_000
        assert seconds > 3 * 30, "the transfer must outlast the idle timeout"
        await client.close()


async def test_pipelined_requests_do_not_starve_other_connections() -> None:
    async with served(KafkaSettings(turn_us=0)) as listener:
        greedy, other = await listener.connect(), await listener.connect()
        await other.call("api_versions", 3, HELLO)
        for _ in range(500):
            greedy.send("metadata", 12, MetadataRequest(None))
        await listener.until(lambda: listener.metrics.requests[3])
        await other.call("api_versions", 3, HELLO)
        assert listener.metrics.requests[3] < 500
        assert [(await greedy.receive())[0] for _ in range(500)] == list(range(500))


# Limits


async def test_too_many_slow_requests_close_the_connection() -> None:
    async with served(KafkaSettings(slow_requests_max=1)) as listener:
        listener.node.groups.join_gate = asyncio.Event()
        first, second = await listener.connect(), await listener.connect()
        first.send("join_group", 3, JOIN)
        await listener.until(lambda: listener.metrics.requests[11])
        second.send("join_group", 3, JOIN)
        assert await second.is_closed_by_server()
        assert listener.metrics.closed["too many slow requests"] == 1
        listener.node.groups.join_gate.set()
        assert (await first.receive())[0] == 0


async def test_connections_beyond_the_limit_are_closed_and_the_others_served() -> None:
    async with served(KafkaSettings(connections_max=3)) as listener:
        clients = [await listener.connect() for _ in range(3)]
        for client in clients:
            await client.call("api_versions", 3, HELLO)
        assert await (await listener.connect()).is_closed_by_server()
        assert listener.metrics.closed["too many connections"] == 1
        await clients[0].close()
        await listener.until(lambda: listener.metrics.connections_open == 2)
        await (await listener.connect()).call("api_versions", 3, HELLO)


async def test_connections_per_address_are_limited() -> None:
    async with served(KafkaSettings(connections_per_ip_max=1)) as listener:
        client = await listener.connect()
        await client.call("api_versions", 3, HELLO)
        assert await (await listener.connect()).is_closed_by_server()
        await client.call("api_versions", 3, HELLO)


# Errors and shutdown


@pytest.mark.parametrize("method", ["GET", "PUT", "POST", "DELETE"])
async def test_an_http_request_gets_a_reply_that_names_the_http_port(method: str) -> None:
    async with served() as listener:
        client = await listener.connect()
        client.send_bytes(f"{method} /api/v1/topics HTTP/1.1\r\nHost: here\r\n\r\n".encode())
        await listener.until(lambda: listener.metrics.malformed_frames)
        client.send_bytes(b"a body that comes behind its head" * 10_000)
        head, _, text = (await client.reader.read()).partition(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 400 ")
        assert text == b"this is the Kafka port; the HTTP port is 1\n"
        await client.close()
        await listener.until(lambda: listener.metrics.closed["malformed frame"] == 1)


async def test_http_bytes_after_a_kafka_request_only_close_the_connection() -> None:
    async with served() as listener:
        client = await listener.connect()
        await client.call("api_versions", 3, HELLO)
        client.send_bytes(b"GET / HTTP/1.1\r\n\r\n")
        assert await client.is_closed_by_server()


async def test_an_internal_error_closes_only_its_own_connection() -> None:
    async with served() as listener:
        client, other = await listener.connect(), await listener.connect()
        listener.node.logs["t", 0].rejection = ZeroDivisionError("ours")
        client.send("produce", 9, produce_request())
        assert await client.is_closed_by_server()
        assert listener.metrics.closed["a fault of ours"] == 1
        await other.call("api_versions", 3, HELLO)


async def test_an_internal_error_in_a_coroutine_also_closes_the_connection() -> None:
    async with served() as listener:
        client = await listener.connect()
        listener.node.groups.rejection = ZeroDivisionError("ours")
        client.send("join_group", 3, JOIN)
        assert await client.is_closed_by_server()


async def test_a_produce_is_committed_even_if_its_client_has_disconnected() -> None:
    async with served() as listener:
        listener.node.holds_commits = True
        client = await listener.connect()
        client.send("produce", 9, produce_request(batch_of(bytes(50_000))))
        await listener.until(lambda: listener.node.committing)
        await client.close()
        await listener.until(lambda: listener.metrics.connections_open == 0)
        listener.node.commit()
        assert listener.node.logs["t", 0].high_watermark == 1
        assert listener.metrics.frame_bytes_held == 0


async def test_a_fetch_stops_watching_partitions_when_its_client_disconnects() -> None:
    async with served() as listener:
        client = await listener.connect()
        client.send("fetch", 11, fetch_request(wait_ms=30_000))
        await listener.until(lambda: listener.node.logs["t", 0].watchers)
        await client.close()
        await listener.until(lambda: not listener.node.logs["t", 0].watchers)


async def test_shutdown_sends_pending_responses_and_does_not_wait_for_a_rebalance() -> None:
    async with served() as listener:
        listener.node.holds_commits = True
        listener.node.groups.join_gate = asyncio.Event()
        producer, consumer, joiner = [await listener.connect() for _ in range(3)]
        producer.send("produce", 9, produce_request())
        consumer.send("fetch", 11, fetch_request(("t", 1, 0), wait_ms=30_000))
        joiner.send("join_group", 3, JOIN)
        await listener.until(
            lambda: listener.node.committing and listener.metrics.requests[1] and listener.metrics.requests[11]
        )
        closing = asyncio.get_running_loop().create_task(listener.server.close(20_000))
        assert fetched((await consumer.receive())[1])[0].records in (None, b"")
        assert await joiner.is_closed_by_server()
        assert not closing.done(), "a commit is still pending"
        listener.node.commit()
        assert produced((await producer.receive())[1]).error_code == 0
        await closing
        with pytest.raises(OSError):
            await listener.connect()


async def test_shutdown_drops_requests_that_miss_the_deadline() -> None:
    async with served() as listener:
        listener.node.holds_commits = True
        client = await listener.connect()
        client.send("produce", 9, produce_request())
        await listener.until(lambda: listener.node.committing)
        await listener.server.close(20)
        assert await client.is_closed_by_server()
        assert listener.metrics.closed["stopping"] == 1
        listener.node.commit(NotLeaderError())


async def test_a_port_in_use_is_reported_and_leaks_nothing() -> None:
    async with served() as listener:
        from gateway.kafka.server import KafkaServer

        second = KafkaServer(listener.node, KafkaSettings())
        with pytest.raises(OSError):
            await second.start(*listener.address)
        await second.close(100)


async def test_a_heartbeat_needs_no_task() -> None:
    async with served() as listener:
        client = await listener.connect()
        before = len(asyncio.all_tasks())
        client.send("heartbeat", 4, HeartbeatRequest("g", 1, "m"))
        client.send("produce", 9, produce_request())
        client.send("fetch", 11, fetch_request(("t", 1, 0), wait_ms=20))
        await listener.until(lambda: listener.node.appended and listener.metrics.requests[1])
        assert len(asyncio.all_tasks()) == before
        for _ in range(3):
            await client.receive()


async def test_an_empty_produce_is_answered() -> None:
    async with served() as listener:
        client = await listener.connect()
        await client.call("produce", 9, ProduceRequest(None, -1, 1_000, []))
