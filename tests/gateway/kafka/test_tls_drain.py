"""Requests with acks=0 are appended even if their TLS client closes the connection right after them."""

import asyncio
import io
import random
import socket
import ssl
from contextlib import asynccontextmanager, suppress
from unittest.mock import Mock

import pytest
import uvloop

from gateway.authentication.tls import ReloadingTls, TlsFiles
from gateway.kafka.connection import KafkaConnection
from gateway.kafka.listener import PLAIN_LISTENER, Listener
from gateway.kafka.security_protocols import SecurityProtocol
from gateway.kafka.settings import KafkaSettings
from gateway.wire.messages.metadata import MetadataRequest
from store.encoding.compression import Compression
from store.model.events import Record
from store.records.batches import encode_batch, read_header
from tests.support.certificates import Authority
from tests.support.kafka_listener import served
from tests.support.produce import produce_request
from tests.support.raw_kafka import request_frame

FIRST_MS = 1_700_000_000_000


def make_frames(count, value_bytes, codec=Compression.NONE, acks=0):
    value = random.Random(1).randbytes(value_bytes)
    batches = (
        encode_batch([Record(0, FIRST_MS + one, None, value)], base_offset=0, compression=codec) for one in range(count)
    )
    return b"".join(request_frame("produce", 9, 0, produce_request(batch, acks=acks)) for batch in batches)


@asynccontextmanager
async def send_and_close(port, context, data, *, has_close_notify):
    loop, incoming, outgoing = asyncio.get_running_loop(), ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = context.wrap_bio(incoming, outgoing, server_hostname="localhost")
    with socket.socket() as sock:
        sock.setblocking(False)
        await loop.sock_connect(sock, ("127.0.0.1", port))
        while tls.version() is None:
            try:
                tls.do_handshake()
            except ssl.SSLWantReadError:
                await loop.sock_sendall(sock, outgoing.read())
                incoming.write(await loop.sock_recv(sock, 65_536))
        tls.write(data)
        if has_close_notify:
            with suppress(ssl.SSLWantReadError):
                tls.unwrap()
        await loop.sock_sendall(sock, outgoing.read())
        sock.shutdown(socket.SHUT_WR)
        yield


def list_appended(folder, data, *, has_close_notify):
    """Return the numbers of the appended batches. This runs on uvloop, as a node does, for its TLS transport."""
    authority = Authority(folder)
    tls = ReloadingTls(TlsFiles(certificate=authority.issue("server")))
    secured = Listener(name="SSL", protocol=SecurityProtocol.SSL, tls=tls)

    async def run():
        async with (
            served(KafkaSettings(turn_us=0), listeners=[secured]) as listener,
            send_and_close(listener.address[1], authority.client_context(), data, has_close_notify=has_close_notify),
        ):
            metrics = listener.metrics
            await listener.until(lambda: metrics.connections_opened and not metrics.connections_open)
            await listener.until(lambda: not metrics.frame_bytes_held)
            return [read_header(one).max_timestamp_ms - FIRST_MS for _, one in listener.node.logs["t", 0].batches]

    return uvloop.run(run())


@pytest.mark.parametrize("has_close_notify", [True, False])
@pytest.mark.parametrize(
    ("count", "value_bytes", "codec"),
    [
        pytest.param(100, 10, Compression.NONE, id="in the frame reader"),
        pytest.param(600, 1_000, Compression.NONE, id="in the TLS buffer"),
        pytest.param(5, 40_000, Compression.GZIP, id="behind a large compressed batch"),
    ],
)
def test_waiting_requests_are_appended_once_and_in_order(tmp_path, count, value_bytes, codec, has_close_notify):
    data = make_frames(count, value_bytes, codec)
    assert list_appended(tmp_path, data, has_close_notify=has_close_notify) == list(range(count))


@pytest.mark.parametrize("tail", [make_frames(1, 40_000)[:-1], b"\xff" * 8], ids=["incomplete", "malformed"])
def test_a_bad_last_frame_is_dropped_and_its_memory_is_released(tmp_path, tail):
    assert list_appended(tmp_path, make_frames(100, 10) + tail, has_close_notify=False) == list(range(100))


def test_a_request_with_a_response_does_not_drop_the_requests_behind_it(tmp_path):
    data = make_frames(50, 10) + request_frame("metadata", 9, 0, MetadataRequest([])) + make_frames(50, 10)
    assert list_appended(tmp_path, data, has_close_notify=True) == [*range(50)] * 2


async def test_an_https_request_that_is_read_after_its_connection_was_lost_closes_the_connection():
    def read(_, buffer):
        buffer[:8] = b"POST /a "
        return 8

    async with served() as listener:
        extra = {"ssl_object": Mock(read=read)}
        connection = KafkaConnection(listener.server, PLAIN_LISTENER)
        with socket.socket() as extra["socket"]:
            connection.connection_made(Mock(get_extra_info=extra.get))
        connection.connection_lost(ConnectionResetError())
        await listener.until(lambda: not listener.metrics.connections_open)
        assert listener.metrics.malformed_frames == 1


@pytest.mark.parametrize("is_write_blocked", [False, True])
async def test_unread_responses_drop_no_produce_request_and_limit_the_others(monkeypatch, caplog, is_write_blocked):
    monkeypatch.setattr("gateway.kafka.tls_drain.DISCARDED_BYTES_MAX", 1_000)
    unread = io.BytesIO(request_frame("metadata", 9, 0, MetadataRequest([])) * 300 + make_frames(50, 10))
    async with served() as listener:
        extra = {"ssl_object": Mock(read=lambda _, buffer: unread.readinto(buffer))}
        connection = KafkaConnection(listener.server, PLAIN_LISTENER)
        with socket.socket() as extra["socket"]:
            connection.connection_made(Mock(get_extra_info=extra.get, get_write_buffer_size=lambda: 1 << 20))
        connection.buffer_updated(io.BytesIO(make_frames(1, 10)).readinto(connection.get_buffer(-1)))
        if is_write_blocked:
            connection.pause_writing()
        connection.connection_lost(ConnectionResetError())
        await listener.until(lambda: not listener.metrics.connections_open)
        assert len(listener.node.logs["t", 0].batches) == 51
        assert 1_000 < listener.metrics.bytes_out < 6_000
        assert caplog.text.count("its last records may be lost") == 1
