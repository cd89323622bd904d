"""The routing of calls: to this node, to all nodes, to a leader, and for the chunks of a file."""

from contextlib import suppress
from uuid import UUID

import anyio
import pytest

from oscompat.directory_guard import DirectoryReplacedError
from raft.errors import CallRefusedError
from raft.transport.rpc import CALL_HEADER, FAULT, TOO_MANY_CALLS, RpcFrameKind
from sharding.errors import ClosingError, HandingOverError, NotLeaderError, ShardingError, UnknownTopicIdError
from sharding.runtime.download import PeerFile, read_chunk
from sharding.runtime.leader_calls import LeaderCall, call_leader, serve_leader, to_partition
from sharding.runtime.rpc import Call, CallFailedError
from sharding.runtime.rpc_codecs import EMPTY, RAW, Flagged
from tests.support.rpcs import RpcNetwork, make_rpc

ECHO = Call(200, int, int, timeout_ms=100, is_idempotent=True)
WRITE = LeaderCall(201, to_partition(EMPTY), Flagged(int), timeout_ms=100, is_idempotent=False)
READ = LeaderCall(202, to_partition(EMPTY), Flagged(int), timeout_ms=100, is_idempotent=True)
FETCH = Call(203, tuple[int, int], RAW, timeout_ms=60_000, is_idempotent=True)


async def echo(request):
    return request


async def test_a_standalone_node_calls_itself_without_encoding_and_nobody_else():
    rpc, request = make_rpc(), object()
    rpc.serve(ECHO, echo)
    assert await rpc.call_node(1, ECHO, request) is request
    for node_id in (2, None, -1):
        with pytest.raises(CallFailedError) as failure:
            await rpc.call_node(node_id, ECHO, 0)
        assert failure.value.is_rejected


@pytest.mark.virtual_time
async def test_a_node_whose_directory_was_replaced_sends_no_request_and_no_response():
    def fail_check():
        raise DirectoryReplacedError("The directory was replaced.")

    async with RpcNetwork() as nodes:
        healthy, displaced = nodes.make_rpc(1), nodes.make_rpc(2)
        displaced.check_directory = fail_check
        for rpc in (healthy, displaced):
            rpc.serve(ECHO, echo)
        with pytest.raises(CallFailedError, match="replaced") as unsent:
            await displaced.call_node(1, ECHO, 0)
        with pytest.raises(CallFailedError, match="replaced") as unanswered:
            await healthy.call_node(2, ECHO, 0)
    assert (unsent.value.is_rejected, unanswered.value.is_rejected) == (True, False)


@pytest.mark.virtual_time
async def test_a_call_to_all_nodes_leaves_out_those_that_fail():
    async with RpcNetwork() as nodes:
        for node_id in (2, 1):
            (rpc := nodes.make_rpc(node_id)).serve(ECHO, echo)
        assert [*(await rpc.call_all([4, 3, 2, 1], ECHO, 0)).items()] == [(2, 0), (1, 0)]


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("call", "error", "called", "response"),
    [
        (WRITE, NotLeaderError(3, is_rejected=True), [2, 3], "00922103"),
        (WRITE, UnknownTopicIdError(), [2, 2], "009221c0"),
        (WRITE, CallRefusedError(TOO_MANY_CALLS, ""), [2, 2], None),
        (WRITE, NotLeaderError(3), [2], "00922203"),
        (WRITE, ClosingError(), [2], None),
        (WRITE, CallRefusedError(FAULT, ""), [2], None),
        (READ, NotLeaderError(3), [2, 3], "00922203"),
        (READ, UnknownTopicIdError(), [2, 2], "009222c0"),
        (READ, ClosingError(), [2, 2], "009222c0"),
        (READ, HandingOverError(), [2, 2], None),
    ],
)
async def test_a_write_is_repeated_only_after_an_error_that_rules_out_its_effect(call, error, called, response):
    served = []

    async def fail_once(node_id):
        served.append(node_id)
        if len(served) == 1:
            raise error
        return node_id

    async with RpcNetwork() as nodes:
        for node_id in (2, 3):
            serve_leader(nodes.make_rpc(node_id), call, lambda *_, one=node_id: fail_once(one))
        with suppress(ShardingError):
            await call_leader(nodes.make_rpc(1), call, (UUID(int=1), 0, None), lambda: 2)
        assert served == called
        assert response is None or nodes.frames[RpcFrameKind.RESPONSE][0][CALL_HEADER.size :].hex() == response


async def test_a_download_resumes_and_fails_on_a_short_or_missing_file(tmp_path, monkeypatch):
    monkeypatch.setattr("sharding.runtime.download.CHUNK_BYTES_MAX", 4)
    source, part, limiter = tmp_path / "source", tmp_path / "part", anyio.CapacityLimiter(1)
    source.write_bytes(b"0123456789")
    part.write_bytes(b"a longer leftover")
    async with RpcNetwork() as nodes:
        nodes.make_rpc(2).serve(FETCH, lambda request: read_chunk("run", source, *request, limiter))
        file = PeerFile(nodes.make_rpc(1), 2, FETCH, lambda *request: request)
        await file.download(part, 0, 3, limiter)
        await file.download(part, 3, 10, limiter)
        assert part.read_bytes() == await file.read(0, 10) == b"0123456789"
        with pytest.raises(CallFailedError, match="2 bytes instead of 3"):
            await file.download(part, 0, 11, limiter)
        source.unlink()
        with pytest.raises(CallFailedError) as failure:
            await file.read(0, 1)
        assert failure.value.code == "NotReplicatedHereError"
