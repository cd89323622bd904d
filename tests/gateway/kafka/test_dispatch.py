"""Request dispatch over a socket: every version of every supported API, and unsupported keys and versions."""

import struct

import pytest

from gateway.kafka.dispatch import API_TABLE, ROUTES, SUPPORTED_VERSIONS
from gateway.wire.apis import SUPPORTED_APIS
from gateway.wire.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from gateway.wire.messages.sasl_handshake import SaslHandshakeRequest
from tests.support.kafka_listener import served
from tests.support.raw_kafka import messages_of

REQUESTS = {
    "describe_topic_partitions": lambda m: m.DescribeTopicPartitionsRequest([m.TopicRequest("t")]),
    "init_producer_id": lambda m: m.InitProducerIdRequest(None),
    "join_group": lambda m: m.JoinGroupRequest("g", 10_000, 10_000, protocols=[m.JoinGroupRequestProtocol("range")]),
}


def make_request(api: str) -> object:
    """Return a request with default values, or a fuller one if the API needs it."""
    messages = messages_of(api)
    name = "".join(part.capitalize() for part in api.split("_")) + "Request"
    return REQUESTS[api](messages) if api in REQUESTS else getattr(messages, name)()


def test_only_versions_that_the_codec_supports_are_advertised() -> None:
    supported = {api.key: api for api in SUPPORTED_APIS}
    for key, first, last in SUPPORTED_VERSIONS:
        assert supported[key].first <= first <= last <= supported[key].last
        assert key == messages_of(API_TABLE[key].messages).API_KEY


@pytest.mark.parametrize("key", sorted(API_TABLE))
async def test_every_version_of_every_api_is_answered(key: int) -> None:
    api = API_TABLE[key]
    async with served() as listener:
        client = await listener.connect()
        for version in range(api.min_version, api.max_version + 1):
            if api.messages == "produce":
                request = messages_of("produce").ProduceRequest(acks=-1)
            else:
                request = make_request(api.messages)
            await client.call(api.messages, version, request)
        assert listener.metrics.requests[key] == api.max_version - api.min_version + 1


async def test_api_versions_lists_the_table_with_produce_from_0() -> None:
    listed = [(key, first if key else 0, last) for key, first, last in SUPPORTED_VERSIONS]
    async with served() as listener:
        client = await listener.connect()
        for version in range(6):
            response = await client.call("api_versions", version, ApiVersionsRequest("raw", "1"))
            assert isinstance(response, ApiVersionsResponse)
            assert response.error_code == 0
            assert [(a.api_key, a.min_version, a.max_version) for a in response.api_keys] == listed
            assert bool(response.supported_features) == (version >= 4), (
                "older clients reject a feature with minimum version 0"
            )
            features = {one.name: one.max_version_level for one in response.finalized_features}
            assert features == ({"group.version": 1, "transaction.version": 2} if version >= 3 else {})


@pytest.mark.parametrize("software", [("", ""), ("raw", ""), ("", "1"), ("r w", "1"), ("-raw", "1"), ("raw", "1.")])
async def test_clients_report_their_software_name_and_version(software: tuple[str, str]) -> None:
    async with served() as listener:
        client = await listener.connect()
        response = await client.call("api_versions", 3, ApiVersionsRequest(*software))
        assert (response.error_code, list(response.api_keys)) == (42, [])
        response = await client.call("api_versions", 3, ApiVersionsRequest("a-client.of-mine", "1.2-rc3"))
        assert response.error_code == 0


@pytest.mark.parametrize(
    ("cluster_id", "node_id", "code"),
    [("fake-cluster", 7, 0), ("fake-cluster", 8, 129), ("other", 7, 129), ("fake-cluster", -1, 42), (None, 7, 42)],
)
async def test_a_client_that_expects_another_node_must_bootstrap_again(
    cluster_id: str | None, node_id: int, code: int
) -> None:
    async with served() as listener:
        client = await listener.connect()
        response = await client.call("api_versions", 5, ApiVersionsRequest("raw", "1", cluster_id, node_id))
        assert (response.error_code, bool(response.api_keys)) == (code, not code)
        assert listener.metrics.errors == ({code: 1} if code else {})


async def test_a_share_consumer_is_rejected_with_a_reason() -> None:
    async with served() as listener:
        client = await listener.connect()
        response = await client.call("share_group_heartbeat", 1, make_request("share_group_heartbeat"))
        assert (response.error_code, listener.metrics.errors) == (35, {35: 1})
        assert "KIP-932" in response.error_message


async def test_a_sasl_client_learns_that_sasl_is_not_enabled() -> None:
    async with served() as listener:
        client = await listener.connect()
        for version in (0, 1):
            response = await client.call("sasl_handshake", version, SaslHandshakeRequest("PLAIN"))
            assert (response.error_code, list(response.mechanisms)) == (34, [])


async def test_an_unknown_api_versions_version_gets_a_v0_response_and_stays_connected() -> None:
    async with served() as listener:
        client = await listener.connect()
        # No known version can decode this body.
        client.send_bytes(struct.pack(">ihhih", 16, 18, 99, 0, 3) + b"abc" + b"\xff\xff\xff")
        client.sent.append(("api_versions", 0))
        _, response = await client.receive()
        assert isinstance(response, ApiVersionsResponse)
        assert response.error_code == 35
        assert len(response.api_keys) == len(SUPPORTED_VERSIONS)
        again = await client.call("api_versions", 3, ApiVersionsRequest("raw", "1"))
        assert isinstance(again, ApiVersionsResponse)
        assert again.error_code == 0


@pytest.mark.parametrize(
    ("key", "version"),
    [(4, 0), (5, 0), (6, 0), (7, 0), (27, 0), (56, 0), (999, 0), (-1, 0), (0, 2), (0, 14), (1, 19), (3, 14), (3, -1)],
)
async def test_an_unknown_key_or_version_closes_the_connection(key: int, version: int) -> None:
    assert (key << 16 | version) not in ROUTES
    async with served() as listener:
        client = await listener.connect()
        client.send_bytes(struct.pack(">ihhih", 10, key, version, 1, -1))
        assert await client.is_closed_by_server()
        assert listener.metrics.closed["unknown api or version"] == 1
