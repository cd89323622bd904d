"""The outbound HTTPS connections of edge sync: credentials, TLS, the proxy, timeouts and the rate limit.

A slow link and a dead one look alike from here, because a write returns as soon as its bytes are in a buffer of the
kernel or of a proxy. The kernel therefore detects a dead link, by the lack of acknowledgements. The deadline in this
module only catches a peer that acknowledges but never responds, and it allows for buffered bytes that are still
crossing a slow link.

A node imports this module, and httpcore with it, at its first delivery.
"""

import logging
import math
import re
import ssl
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import SplitResult, quote, urlsplit
from urllib.request import proxy_bypass_environment  # pyright: ignore[reportAttributeAccessIssue, reportUnknownVariableType] - missing from the stubs

import anyio
import anyio.to_thread
import httpcore

from gateway.http.part_sizes import PART_BYTES_MIN, PART_LIFETIME_S, choose_part_bytes
from oscompat.tls import make_client_context
from sharding.api.sync import Destination, SyncCause, UplinkError
from sharding.sync.messages import CONTENT_TYPE

from ...config.secret_files import warn_if_world_accessible
from ...version import __version__
from .connections import STALL_TIMEOUT_S, DirectBackend, HandshakeGuard, TunnelBackend
from .failures import ProxyLimitError, explain_response, explain_transport_error
from .login import UplinkLogin

CONNECT_TIMEOUT_S: Final = 20.0
LINK_BYTES_PER_S_MIN: Final = 2_000
"""The rate at which buffered bytes are assumed to drain: a quarter of a link of 64 kbit/s."""
BUFFERED_BYTES_MAX: Final = 8 << 20
IDLE_S: Final = 25.0
"""An idle connection is not reused after this time, which is shorter than the listener's own limit."""
METERED_IDLE_S: Final = 65
"""On a metered link, a connection waits for the next heartbeat without probes. A handshake costs several heartbeats."""
RECONNECTS_WARNED: Final = 5
CONNECTIONS_MAX: Final = 64
CHUNK_BYTES_MAX: Final = 64 << 10
RESPONSE_BYTES_MAX: Final = 64 << 10
PASSWORD_BYTES_MAX: Final = 4 << 10
PARTS_DEADLINE_S: Final = PART_LIFETIME_S - CONNECT_TIMEOUT_S
"""The time from the first part of a body to its last, which leaves time for the request that uses them."""
HEARTBEATS_PATH: Final = "heartbeats"
PARTS_PATH: Final = "body-parts"

_TRANSPORT_ERRORS: Final = (
    httpcore.NetworkError,
    httpcore.TimeoutException,
    httpcore.ProtocolError,
    httpcore.ProxyError,
    OSError,
    UnicodeError,  # a host name that IDNA cannot encode
)
_PART_ID: Final = re.compile(rb'\{"part_id":"([0-9a-f-]{1,64})"\}')
_Send = Callable[[str, bytes, str], Awaitable[bytes]]
_logger = logging.getLogger("timesplit.sync")


class NoPartsError(Exception):
    """The cloud, or a proxy before it, has no endpoint for the parts of a body."""


class HttpsClient:
    """Posts deliveries. `proxies` maps `https` and `no` to the values of HTTPS_PROXY and NO_PROXY."""

    def __init__(self, bytes_per_s: int, proxies: Mapping[str, str], *, is_metered: bool = False) -> None:
        self._quiet_s = METERED_IDLE_S if is_metered else 0
        self._reconnect_counts: dict[str, int] = {}
        self._bytes_per_s = bytes_per_s
        self._body_limits: dict[str, int] = {}
        """For each URL whose proxy has rejected a body, the size of the parts in which larger ones are sent."""
        self._chunk_bytes = min(CHUNK_BYTES_MAX, bytes_per_s // 10 or CHUNK_BYTES_MAX)
        self._next_send_s = 0.0
        self._proxies = proxies
        self._passwords: dict[str, str] = {}
        self._has_checked_mode = False
        self._contexts: dict[str, ssl.SSLContext] = {}
        self._outdated_ca_files = set[str]()
        self._pools: dict[tuple[str, bool], httpcore.AsyncConnectionPool] = {}

    async def post(
        self, destination: Destination, login: UplinkLogin, body: bytes, *, is_combined: bool = False
    ) -> bytes:
        """Post a delivery or combined heartbeats, and return the response. Raises: UplinkError."""
        password = await self._get_password(login)
        try:
            send = partial(self._post, destination, login, password)
            path = HEARTBEATS_PATH if is_combined else _make_path(destination)
            receipt = await self._post_within_limit(send, destination.url, path, body)
        except UplinkError as error:
            # An operator may correct these files while the node runs.
            if error.cause is SyncCause.CREDENTIALS:
                self._passwords.pop(login.password_file, None)
            elif error.cause is SyncCause.TLS and login.ca_file:
                self._outdated_ca_files.add(login.ca_file)
            raise
        if login.password_file:
            self._passwords[login.password_file] = password
        return receipt

    async def close(self) -> None:
        while self._pools:
            await self._pools.popitem()[1].aclose()

    async def _post_within_limit(self, send: _Send, url: str, path: str, body: bytes) -> bytes:
        """Post a body, in parts if a proxy rejects it as a whole."""
        while True:
            part_bytes = self._body_limits.get(url, len(body))
            try:
                if len(body) <= part_bytes:
                    return await send(path, body, "")
                # This body is invalid, in case a proxy drops the header.
                return await send(path, b"\xff", await self._send_parts(send, url, body, part_bytes))
            except ProxyLimitError:
                if (sent_bytes := min(len(body), part_bytes)) <= PART_BYTES_MIN:
                    self._body_limits.pop(url, None)
                    raise
                self._body_limits[url] = choose_part_bytes(sent_bytes)
                if len(self._body_limits) > CONNECTIONS_MAX:
                    del self._body_limits[next(iter(self._body_limits))]

    async def _send_parts(self, send: _Send, url: str, body: bytes, part_bytes: int) -> str:
        """Upload a body in parts, and return the header that lists them."""
        rejection = f"The proxy at {url} rejects a request of {len(body)} bytes"
        part_ids: list[str] = []
        deadline_s = math.inf
        for start in range(0, len(body), part_bytes):
            try:
                part_ids.append((await send(PARTS_PATH, body[start : start + part_bytes], "")).decode())
            except NoPartsError as error:
                self._body_limits.pop(url, None)
                raise UplinkError(SyncCause.TOO_LARGE, f"{rejection}, and the cloud accepts no parts.") from error
            deadline_s = min(deadline_s, anyio.current_time() + PARTS_DEADLINE_S)
            if anyio.current_time() > deadline_s:
                self._body_limits.pop(url, None)
                raise UplinkError(SyncCause.TOO_LARGE, f"{rejection}, and its parts expire on a link this slow.")
        return ",".join(part_ids)

    async def _post(
        self, destination: Destination, login: UplinkLogin, password: str, path: str, body: bytes, part_ids: str
    ) -> bytes:
        """Send one request, and return a receipt or the id of a part."""
        is_combined = path == HEARTBEATS_PATH
        url = urlsplit(destination.url)
        # Plain HTTP is for loopback addresses only, and must not take the password to a proxy.
        is_proxied = (
            url.scheme == "https"
            and "https" in self._proxies
            and not proxy_bypass_environment(url.netloc, self._proxies)
        )
        pool = await self._get_pool(login.ca_file, is_proxied=is_proxied)
        headers = {"Content-Length": str(len(body)), "User-Agent": f"timesplit/{__version__}"}
        if not is_combined:
            headers["Content-Type"] = "application/octet-stream" if path == PARTS_PATH else CONTENT_TYPE
        if part_ids:
            headers["X-Body-Parts"] = part_ids
        if login.user:
            credentials = f"{login.user}:{password}".encode(errors="surrogatepass")
            headers["Authorization"] = f"Basic {b64encode(credentials).decode()}"
        await self._pace(len(destination.url) + sum(len(name) + len(value) for name, value in headers.items()))
        route = destination.url + (" through the proxy in HTTPS_PROXY" if is_proxied else "")
        content, guard = bytearray(), HandshakeGuard()
        try:
            with anyio.fail_after(CONNECT_TIMEOUT_S + STALL_TIMEOUT_S) as scope:
                async with pool.stream(
                    "POST",
                    _make_url(url, path),
                    headers=[("Host", url.netloc.encode("idna")), *headers.items()],
                    content=self._send_chunks(body, scope),
                    extensions={"timeout": {"connect": CONNECT_TIMEOUT_S}, "trace": guard},
                ) as response:
                    async for chunk in response.aiter_stream():
                        content += chunk
                        if len(content) > RESPONSE_BYTES_MAX:
                            break
        except _TRANSPORT_ERRORS as error:
            raise explain_transport_error(error, route, login.ca_file) from error
        received = {name.decode("latin-1").lower(): value.decode("latin-1") for name, value in response.headers}
        if path == PARTS_PATH:
            if response.status == 200 and (found := _PART_ID.fullmatch(content)):
                return bytes(found[1])
            if response.status in {404, 405, 501}:
                raise NoPartsError
        elif (
            response.status == 200
            and received.get("content-type") == CONTENT_TYPE
            and len(content) <= RESPONSE_BYTES_MAX
        ):
            if is_combined:
                self._count_reconnect(route, has_connected=guard.has_connected)
            return bytes(content)
        raise explain_response(response.status, received, bytes(content), destination, login)

    def _count_reconnect(self, route: str, *, has_connected: bool) -> None:
        counts = self._reconnect_counts
        count = counts.pop(route, 0) + 1
        if not has_connected:
            return
        counts[route] = count
        if len(counts) > CONNECTIONS_MAX:
            del counts[next(iter(counts))]
        if count == RECONNECTS_WARNED:
            _logger.warning(
                "The last %d heartbeats to %s each needed a new connection, which multiplies the traffic on the"
                " metered link. Let proxies and firewalls keep an idle connection for at least 60 s.",
                *(RECONNECTS_WARNED, route),
            )

    async def _send_chunks(self, body: bytes, scope: anyio.CancelScope) -> AsyncIterator[bytes]:
        """Yield the body at the permitted rate, and extend the request's deadline with each chunk."""
        for start in range(0, len(body), self._chunk_bytes):
            chunk = body[start : start + self._chunk_bytes]
            scope.deadline = float("inf")
            await self._pace(len(chunk))
            drain_s = min(start + len(chunk), BUFFERED_BYTES_MAX) / LINK_BYTES_PER_S_MIN
            scope.deadline = anyio.current_time() + STALL_TIMEOUT_S + drain_s
            yield chunk

    async def _pace(self, size_bytes: int) -> None:
        """Wait for a turn to send, under the rate limit that all requests share."""
        if self._bytes_per_s:
            now_s = anyio.current_time()
            # A little credit makes up for timers that fire late.
            turn_s = max(self._next_send_s, now_s - 0.1)
            self._next_send_s = turn_s + size_bytes / self._bytes_per_s
            await anyio.sleep_until(turn_s)

    async def _get_password(self, login: UplinkLogin) -> str:
        """Return the password. A file is read for each request until the cloud has accepted its content."""
        if not login.password_file:
            return login.password
        if (password := self._passwords.get(login.password_file)) is None:
            path = Path(login.password_file)
            password = await anyio.to_thread.run_sync(_read_password, path)
            if not self._has_checked_mode:
                self._has_checked_mode = True
                with suppress(OSError):
                    warn_if_world_accessible(path, _logger)
        return password

    async def _get_pool(self, ca_file: str, *, is_proxied: bool) -> httpcore.AsyncConnectionPool:
        try:
            if ca_file not in self._contexts:
                context = await anyio.to_thread.run_sync(lambda: make_client_context(ca_file=ca_file))
                self._contexts.setdefault(ca_file, context)
            elif ca_file in self._outdated_ca_files:
                await anyio.to_thread.run_sync(self._contexts[ca_file].load_verify_locations, ca_file)
        except OSError as error:
            raise UplinkError(
                SyncCause.TLS, f"Cannot load CA certificates from {ca_file}: {error.strerror or error}."
            ) from error
        self._outdated_ca_files.discard(ca_file)
        if (ca_file, is_proxied) not in self._pools:
            quiet_s = self._quiet_s
            self._pools[ca_file, is_proxied] = httpcore.AsyncConnectionPool(
                ssl_context=self._contexts[ca_file],
                max_connections=CONNECTIONS_MAX,
                keepalive_expiry=max(IDLE_S, quiet_s),
                network_backend=TunnelBackend(self._proxies["https"], quiet_s)
                if is_proxied
                else DirectBackend(quiet_s),
            )
        return self._pools[ca_file, is_proxied]


def _make_path(destination: Destination) -> str:
    return f"topics/{quote(destination.topic, safe='')}/sources/{quote(destination.source, safe='')}"


def _make_url(base: SplitResult, path: str) -> httpcore.URL:
    prefix = quote(base.path.rstrip("/"), safe="/%")
    target = f"{prefix}/api/v1/{path}"
    return httpcore.URL(scheme=base.scheme, host=(base.hostname or "").encode("idna"), port=base.port, target=target)


def _read_password(path: Path) -> str:
    try:
        with path.open("rb") as file:
            return file.read(PASSWORD_BYTES_MAX).decode().rstrip("\r\n")
    except OSError as error:
        raise UplinkError(SyncCause.CREDENTIALS, f"Cannot read sync_password_file {path}: {error.strerror}.") from error
    except UnicodeDecodeError:
        raise UplinkError(SyncCause.CREDENTIALS, f"sync_password_file {path} is not UTF-8 text.") from None
