"""Round trips between real clients preserve the count, order, bytes, headers and timestamps of messages."""

import time
from itertools import zip_longest

import pytest

from tests.support.server_process import NodeProcess
from tests.support.tiers import sampled

from .clients import CLIENTS, Client, Message

pytestmark = [
    pytest.mark.clients,
    # kafka-python leaves its sockets to the garbage collector.
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]

T0 = 1_700_000_000_000
PER_CODEC = 500
EACH_CLIENT = [
    pytest.param(one, id=one.name, marks=pytest.mark.system if one.name == "kcat" else ()) for one in CLIENTS
]


def messages(count: int) -> list[Message]:
    return [
        Message(
            f"key-{i % 97}".encode(),
            f'{{"i": {i}, "text": "{"x" * (i % 50)}"}}'.encode(),
            (("source", b"test"), ("number", b"7")),
            T0 + i * 3 - (i % 7) * 1_000,
        )
        for i in range(count)
    ]


def assert_equal(got: list[Message], wrote: list[Message], *, has_timestamps: bool) -> None:
    assert len(got) == len(wrote)
    for index, (actual, expected) in enumerate(zip_longest(got, wrote)):
        assert actual[:3] == expected[:3], f"message {index}"
        if has_timestamps:
            assert actual.timestamp_ms == expected.timestamp_ms, f"message {index}"


def _round_trip(node: NodeProcess, writer: Client, reader: Client, codec: str, count: int) -> None:
    topic = f"{writer.name}-{reader.name}-{codec}-{count}"
    wrote = messages(count)
    before_ms = int(time.time() * 1000) - 1
    writer.write(node.kafka, topic, wrote, codec)
    got = reader.read(node.kafka, topic, count)
    assert_equal(got, wrote, has_timestamps=writer.name != "kcat")
    if writer.name == "kcat":
        assert all(before_ms <= message.timestamp_ms <= time.time() * 1000 + 1 for message in got)


@pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
@pytest.mark.parametrize("client", EACH_CLIENT)
def test_each_client_reads_back_what_it_wrote(node: NodeProcess, client: Client, codec: str) -> None:
    _round_trip(node, client, client, codec, PER_CODEC)


@pytest.mark.flow
@pytest.mark.parametrize("reader", EACH_CLIENT)
@pytest.mark.parametrize("writer", EACH_CLIENT)
def test_clients_read_each_other(node: NodeProcess, writer: Client, reader: Client) -> None:
    if writer is not reader:
        _round_trip(node, writer, reader, "none", 200)


@pytest.mark.parametrize("count", sampled([20_000, 100_000], quick_count=1))
@pytest.mark.parametrize("client", sampled(CLIENTS, quick_count=1), ids=lambda client: client.name)
def test_each_client_reads_back_many(node: NodeProcess, client: Client, count: int) -> None:
    """Use more messages than any client buffers or fetches at once."""
    _round_trip(node, client, client, "none", count)
