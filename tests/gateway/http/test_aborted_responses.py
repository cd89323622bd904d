"""The log of a server whose response fails after its status."""

import logging
import socket

import httpx
import pytest

from gateway.http.server import HttpServer
from gateway.http.streaming_response import ResponseAbortedError
from store.errors import QueryTooLargeError


@pytest.mark.parametrize(
    ("cause", "level"), [(QueryTooLargeError("large"), "INFO"), (TimeoutError(), "INFO"), (KeyError("bug"), "ERROR")]
)
async def test_only_an_unexpected_cause_is_logged_as_an_error(caplog, cause, level):
    async def fail(_scope, _receive, send):
        await send({"type": "http.response.start", "status": 200, "headers": []})
        raise ResponseAbortedError("planted") from cause

    caplog.set_level(logging.INFO, "gateway.http.streaming_response")
    server, listening = HttpServer(fail), socket.create_server(("127.0.0.1", 0))
    await server.start(listening)
    try:
        async with httpx.AsyncClient(trust_env=False) as client:
            with pytest.raises(httpx.TransportError):
                await client.get(f"http://127.0.0.1:{listening.getsockname()[1]}/")
    finally:
        await server.close()
    assert [one.levelname for one in caplog.records if one.exc_info or "planted" in one.getMessage()] == [level]
