"""The HTTP client of the commands: redirects, truncated responses, TLS errors and node addresses."""

import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.support.certificates import Authority
from timesplit.clients.credentials import Credentials
from timesplit.clients.http_api import HttpClient
from timesplit.clients.node_address import NodeTarget
from timesplit.clients.node_client import ClientError, NodeClient, RetriableError
from timesplit.errors import SettingsError, TimesplitError


class FakeNodeHandler(BaseHTTPRequestHandler):
    """A fake node whose response depends on the last path segment."""

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        name = self.path.removeprefix("/api/v1/").partition("?")[0]
        if name == "cluster":
            self.respond(200, b'{"format":11,"nodes":[]}', {})
        elif name == "whole":
            self.respond(200, body + self.path.encode(), {})
        elif name == "cut":
            self.respond(200, b"[1", {"Content-Length": "9"})
        elif name == "cut-in-pieces":
            self.respond(200, b"9\r\n[1", {"Transfer-Encoding": "chunked"})
        elif name == "moved":
            self.respond(307, b"", {"Location": f"http://{self.headers['Host']}/api/v1/whole?asked=twice"})

    do_GET = do_POST  # noqa: N815 - the base class requires this name

    def respond(self, status: int, body: bytes, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None: ...


@pytest.fixture
def client() -> Iterator[NodeClient]:
    with ThreadingHTTPServer(("127.0.0.1", 0), FakeNodeHandler) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        yield NodeClient(NodeTarget(f"127.0.0.1:{server.server_port}"))
        server.shutdown()
        thread.join()


def send_request(client: NodeClient, path: str, body: object = None) -> bytes:
    with client._open_response("GET" if body is None else "POST", path, {"a": "b c"}, body) as response:
        return response.read()


def test_a_redirect_is_reported_and_not_followed(client: NodeClient) -> None:
    assert send_request(client, "/whole", {"x": 1}) == b'{"x":1}/api/v1/whole?a=b+c'
    with pytest.raises(ClientError, match=r"redirects the request to http://.*/api/v1/whole,") as raised:
        send_request(client, "/moved", {"x": 1})
    assert not isinstance(raised.value, RetriableError)


@pytest.mark.parametrize("path", ["/cut", "/cut-in-pieces", "/nothing"])
def test_a_truncated_response_is_an_error(client: NodeClient, path: str) -> None:
    with pytest.raises(ClientError, match="complete response"):
        send_request(client, path)


def test_https_is_not_suggested_for_a_node_that_has_responded_over_http(client: NodeClient) -> None:
    send_request(client, "/whole")
    with pytest.raises(ClientError, match="complete response") as raised:
        send_request(client, "/nothing")
    assert "https" not in str(raised.value)


def test_https_to_a_plain_http_node_suggests_the_http_url(client: NodeClient) -> None:
    address = client._client.url.removeprefix("http://")
    with pytest.raises(ClientError, match=f"http_tls.* http://{address}"):
        NodeClient(NodeTarget(f"https://{address}")).request("GET", "/topics")


@pytest.mark.parametrize(
    ("scheme", "trusted", "name", "message"),
    [
        ("http", "ca", "localhost", "connect to https://localhost"),
        ("http", "ca", "0.0.0.0", "connect to https://NAME"),
        ("https", "other", "localhost", "--ca-file"),
        ("https", "ca", "127.0.0.1", "name that is in its certificate"),
    ],
)
def test_a_tls_failure_names_the_remedy(scheme: str, trusted: str, name: str, message: str, tmp_path: Path) -> None:
    authorities = {one: Authority(tmp_path, one) for one in ("ca", "other")}
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(authorities["ca"].issue("server", "localhost"))
    with socket.create_server(("127.0.0.1", 0)) as listening:

        def accept() -> None:
            connection, _ = listening.accept()
            with connection, suppress(OSError):
                context.wrap_socket(connection, server_side=True)

        thread = threading.Thread(target=accept)
        thread.start()
        url = f"{scheme}://{name}:{listening.getsockname()[1]}"
        with pytest.raises(TimesplitError, match=message):
            HttpClient(url, 5, Credentials(ca_file=str(authorities[trusted].ca))).request("GET", "/topics")
        thread.join()


@pytest.mark.parametrize("address", ["no name at all:80", "a..b:80"])
def test_an_unresolvable_host_raises_a_client_error(address: str) -> None:
    with pytest.raises(ClientError, match=f"Cannot connect to a node at {address}"):
        NodeClient(NodeTarget(address)).request("GET", "/topics")


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("[::1]:8080", "http://[::1]:8080"),
        ("http://Node", "http://Node"),
        ("https://data.example.org/timesplit/", "https://data.example.org/timesplit"),
        ("http://[::1]:8080/api/v1", "http://[::1]:8080"),
    ],
)
def test_a_node_is_named_by_address_or_url(text: str, url: str) -> None:
    assert HttpClient(text, 1).url == url


@pytest.mark.parametrize(
    "text",
    [
        "here",
        "ftp://here:1",
        "http://",
        "http://here:x",
        "here:0",
        "http://[::1",
        "http://me:secret@here",
        "http://a?b",
    ],
)
def test_an_invalid_node_address_is_rejected(text: str) -> None:
    with pytest.raises(SettingsError, match="HOST:PORT or a URL") as rejected:
        HttpClient(text, 1)
    assert "secret" not in str(rejected.value)
