"""Behaviour specific to `timesplit.connect`: unreachable nodes, retries and request sizes."""

import json
import threading
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pyarrow as pa
import pytest

import timesplit
from sharding.services.inserts import Stored
from sharding.topics.batch_builder import NewRecord
from tests.support.ports import free_ports
from timesplit.databases.http_records import BODY_BYTES_MAX, encode_bodies
from timesplit.errors import InsertError, NodeRefusedError, NodeUnreachableError, SettingsError, UnknownTopicError

LIVE = (200, {}, b'{"status":"live"}')
CLUSTER = (200, {}, b'{"format":11,"nodes":[]}')
GREETING = LIVE, CLUSTER
NO_WATERMARK = (200, {}, b'{"watermark":null}')
Response = tuple[int, dict[str, str], bytes]


@contextmanager
def scripted_server(*responses: Response) -> Iterator[tuple[str, list[str]]]:
    """Run an HTTP server that returns these responses in order. Yield its URL and the list of its requests."""
    left, requests = deque(responses), []

    class Handler(BaseHTTPRequestHandler):
        def respond(self) -> None:
            requests.append(f"{self.command} {self.path}")
            self.rfile.read(int(self.headers.get("Content-Length", "0")))
            status, headers, body = left.popleft()
            self.send_response(status)
            for name, value in {"Content-Length": str(len(body)), **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_POST = do_DELETE = respond  # noqa: N815 - the names that http.server looks for

        def log_message(self, *arguments: object) -> None:
            """Suppress the request log."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", requests
        finally:
            server.shutdown()
            thread.join()


def problem(status: int, title: str, **more: object) -> Response:
    return status, {"Retry-After": "0"}, json.dumps({"title": title, "detail": "so it is", **more}).encode()


def test_an_unreachable_node_or_invalid_address_gives_a_hint() -> None:
    (port,) = free_ports(1)
    with pytest.raises(
        NodeUnreachableError, match=rf"Cannot connect to a node at 127\.0\.0\.1:{port} .*`timesplit serve`"
    ):
        timesplit.connect(f"127.0.0.1:{port}")
    for url in ("http://", "ftp://127.0.0.1", "127.0.0.1:port", "http://user:word@127.0.0.1", "http://a?b=c"):
        with pytest.raises(SettingsError, match=r"not a valid node address.* HOST:PORT or a URL"):
            timesplit.connect(url)


def test_a_server_that_is_not_a_node_is_reported_with_its_response() -> None:
    with (
        scripted_server((400, {}, b"this is the Kafka port")) as (url, _),
        pytest.raises(NodeUnreachableError) as raised,
    ):
        timesplit.connect(url)
    assert f"{url} is not a Timesplit node: this is the Kafka port" in str(raised.value)


def test_a_throttled_request_is_retried() -> None:
    busy = problem(429, "THROTTLING_QUOTA_EXCEEDED")
    with scripted_server(*GREETING, busy, busy, (200, {}, b'{"topics":[]}')) as (url, requests):
        assert timesplit.connect(url).topics() == []
    assert requests[2:] == ["GET /api/v1/topics"] * 3


def test_a_truncated_response_is_an_error() -> None:
    cut = (200, {"Content-Length": "100"}, b'{"topics":[]}')
    with (
        scripted_server(*GREETING, cut) as (url, _),
        pytest.raises(NodeUnreachableError, match="complete response"),
    ):
        timesplit.connect(url).topics()


def test_errors_without_an_embedded_equivalent_keep_their_code_and_message() -> None:
    with scripted_server(*GREETING, problem(503, "NOT_LEADER_OR_FOLLOWER"), problem(404, "NOT_FOUND")) as (url, _):
        database = timesplit.connect(url)
        with pytest.raises(NodeRefusedError, match="NOT_LEADER_OR_FOLLOWER: so it is"):
            database.topics()
        with pytest.raises(UnknownTopicError):
            database.splits("a/b")


def test_a_partly_failed_insert_reports_which_records_were_stored() -> None:
    positions = [{"partition": 0, "offset": 7}]
    responses = (200, {}, json.dumps({"records": positions}).encode()), problem(507, "KAFKA_STORAGE_ERROR")
    large = {"x": "x" * (BODY_BYTES_MAX // 2 + 1)}
    with (
        scripted_server(*GREETING, NO_WATERMARK, *responses) as (url, requests),
        pytest.raises(InsertError) as raised,
    ):
        timesplit.connect(url).insert("t", [large] * 3)
    assert len(requests) == 5
    stored, *rejected = raised.value.outcomes
    assert stored == Stored(0, 7)
    assert [str(error) for error in rejected] == ["so it is"] * 2


def test_a_large_insert_is_split_into_bodies_within_the_size_limit() -> None:
    records = [NewRecord(b"x" * 1_000_000, b"k", 5, 1, [("h", b"v"), ("h", None)])] * 9
    found = list(encode_bodies(records))
    assert [count for _, count in found] == [4, 4, 1]
    assert all(len(body.content) <= BODY_BYTES_MAX + 10_000 for body, _ in found)
    (row,) = pa.ipc.open_stream(found[-1][0].content).read_all().to_pylist()
    headers = [{"key": "h", "value": b"v"}, {"key": "h", "value": None}]
    assert row == {"_ts": 5, "_partition": 1, "_key": b"k", "_value": records[0].value, "_headers": headers}
