"""Every declared call, over the real transport: its bytes, lost messages, a read-only peer and its data format.

`recorded_calls.json` is the register of call numbers. It has the bytes that nodes of the last release expect, so its
entries change only by gaining trailing fields. `tests/support/traced_node.py` records the exchanges of a new call.
"""

import json
import re
from dataclasses import replace
from pathlib import Path

import pytest

from raft.formats import CURRENT_RELEASE
from raft.transport.rpc import CALL_HEADER, REQUEST_HEADER, RpcFrameKind
from sharding.errors import InvalidRequestError, ShardingError
from sharding.runtime.leader_calls import LeaderCall, call_leader
from sharding.runtime.replica_calls import REQUEST_NUMBER, Cause, NodeFailedError, ReplicaCall, ReplicaCalls, Target
from sharding.runtime.rpc import CallFailedError
from tests.support.rpcs import RpcNetwork, list_declarations, read_sources

RECORDED = json.loads(Path(__file__).with_name("recorded_calls.json").read_text())
REQUEST, RESPONSE, REJECTION = RpcFrameKind
WRITES = {"PROPOSE", "APPEND_BATCH", "BUFFER_BATCH", "RESEND_FLUSH", "FLUSH_BUFFERS", "CHANGE_SCHEMAS"}
NOT_IDEMPOTENT = {*WRITES, "RESET_GROUP_OFFSETS", "SEAL_SPLIT", "READ_CHUNK", "FORWARD_HTTP", "TAKE_BODY_PART"}
# The handlers of writes reject them in a way that allows a retry. The other calls do not depend on what is committed.
READ_ONLY = {
    *WRITES,
    "ANNOUNCE_LEADERS",
    "ANNOUNCE_STOP",
    "DESCRIBE_SHARDS",
    "DESCRIBE_DISK",
    "FETCH_LOAD",
    "FETCH_METRICS",
    "FETCH_RESTRICTIONS",
    "FETCH_RUN",
    "FIND_OLDEST_SQL",
    "FORWARD_HTTP",
}
# The calls that the last release lacks, each with its data format.
MIN_FORMATS = {"HOLD_TOPICS": 12}


@pytest.fixture(scope="module")
def calls():
    return dict(list_declarations())


class Exchange(RpcNetwork):
    """Node 1 sends a recorded request by the call's own routing. Nodes 2 and 3 serve it with the recorded response."""

    def __init__(self, call, sample, *, error=None, **options):
        super().__init__()
        self.call, self.error, self.served = call, error, []
        request, response = (memoryview(bytes.fromhex(one)) for one in sample)
        if isinstance(call, ReplicaCall):
            request, response = request[REQUEST_NUMBER.size :], response[1:]
        self.request, self.response = call.request_codec.decode(request), call.response_codec.decode(response)
        self.rpc, *servers = (self.make_rpc(one, **options) for one in self.peers)
        for rpc in servers:
            if isinstance(call, ReplicaCall):
                (replica := ReplicaCalls(rpc, now_ms=0)).serve(call, self._serve)
                replica.serve_peers()
            else:
                rpc.serve(call, self._serve)

    async def _serve(self, request):
        self.served.append(request)
        if self.error is not None:
            raise self.error
        return self.response

    async def send(self):
        if isinstance(self.call, LeaderCall):
            # The time for retries outlasts the timeout, so that only the declaration can prevent one.
            retry_s = 1 + self.call.timeout_ms / 1000 if self._loss else 0.1
            return await call_leader(self.rpc, self.call, self.request, lambda: 2, retry_s=retry_s)
        if not isinstance(self.call, ReplicaCall):
            return await self.rpc.call_node(2, self.call, self.request)
        replicas = ReplicaCalls(self.rpc, now_ms=0)
        try:
            return (await replicas.call_any(Target(b"t", "t", lambda: [2, 3]), self.call, self.request))[1]
        finally:
            await replicas.close()

    def list_requests(self):
        return [one for one in self.frames[REQUEST] if CALL_HEADER.unpack_from(one)[2] == self.call.kind]


def for_every_call(test):
    return pytest.mark.virtual_time(pytest.mark.parametrize("name", RECORDED)(test))


def test_every_call_is_declared_once_under_its_registered_number():
    declared = sorted((name, one.kind) for name, one in list_declarations())
    assert declared == sorted((name, one["kind"]) for name, one in RECORDED.items())
    assert len({kind for _, kind in declared}) == len(declared)


@pytest.mark.parametrize(
    ("pattern", "modules"),
    [(r"peers\.(call|serve)\b|PeerUnreachableError", {"rpc"}), (r"\.se(nd|rve)_encoded\b", {"rpc", "replica_calls"})],
)
def test_only_the_rpc_layer_uses_the_transport(pattern, modules):
    users = {module for module, source in read_sources().items() if re.search(pattern, source)}
    assert users == {f"sharding.runtime.{one}" for one in modules}


@for_every_call
async def test_requests_responses_and_errors_have_the_recorded_bytes(calls, name):
    recorded = RECORDED[name]
    for sample in recorded["exchanges"]:
        async with Exchange(calls[name], sample) as nodes:
            assert await nodes.send() == nodes.response
            assert nodes.served == [nodes.request]
            (request,), (response,) = nodes.list_requests(), nodes.frames[RESPONSE]
            assert [request[REQUEST_HEADER.size :].hex(), response[CALL_HEADER.size :].hex()] == sample
            assert REQUEST_HEADER.unpack_from(request)[-1] == recorded["timeout_ms"]
    is_replica_call = isinstance(calls[name], ReplicaCall)
    error = NodeFailedError(Cause.UNAVAILABLE, "why") if is_replica_call else InvalidRequestError("why")
    async with Exchange(calls[name], sample, error=error) as nodes:
        with pytest.raises(ShardingError, match="why"):
            await nodes.send()
        assert (nodes.frames[RESPONSE] or nodes.frames[REJECTION])[0][CALL_HEADER.size :].hex() == recorded["error"]


@for_every_call
async def test_only_an_idempotent_call_is_repeated_after_a_lost_request_or_response(calls, name):
    call = calls[name]
    assert call.is_idempotent == (name not in NOT_IDEMPOTENT)
    is_repeated = name not in NOT_IDEMPOTENT and isinstance(call, LeaderCall | ReplicaCall)
    for lost, breaks_link in ((REQUEST, False), (REQUEST, True), (RESPONSE, False), (RESPONSE, True)):
        async with Exchange(call, RECORDED[name]["exchanges"][0]) as nodes:
            nodes.lose_next(lost, breaks_link=breaks_link)
            if is_repeated:
                assert await nodes.send() == nodes.response
            else:
                with pytest.raises(ShardingError) as failure:
                    await nodes.send()
                assert not getattr(failure.value, "is_rejected", False), "the outcome is unknown"
            assert len(nodes.list_requests()) == 1 + is_repeated
            assert len(nodes.served) == (lost is RESPONSE) + is_repeated


@for_every_call
async def test_a_read_only_peer_serves_only_the_listed_calls(calls, name):
    async with Exchange(calls[name], RECORDED[name]["exchanges"][0], is_read_only=True) as nodes:
        if name in READ_ONLY:
            assert await nodes.send() == nodes.response
        else:
            with pytest.raises(ShardingError, match="read-only"):
                await nodes.send()
            assert not nodes.served


def test_only_the_listed_calls_need_a_newer_format_than_the_lowest(calls):
    formats = {name: call.min_format for name, call in calls.items() if call.min_format != CURRENT_RELEASE.lowest}
    assert formats == MIN_FORMATS


@pytest.mark.virtual_time
async def test_a_call_is_sent_only_once_the_cluster_has_its_format(calls):
    new_format = CURRENT_RELEASE.lowest + 1
    call, sample = replace(calls["FETCH_LOAD"], min_format=new_format), RECORDED["FETCH_LOAD"]["exchanges"][0]
    async with Exchange(call, sample, data_format=new_format - 1) as nodes:
        with pytest.raises(CallFailedError, match=f"format {new_format}") as failure:
            await nodes.send()
        assert failure.value.is_rejected
        assert not nodes.list_requests()
    async with Exchange(call, sample, data_format=new_format) as nodes:
        assert await nodes.send() == nodes.response
