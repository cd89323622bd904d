"""Opens the TCP connections of the uplink, directly or through the proxy in HTTPS_PROXY (RFC 9110, section 9.3.6).

httpcore's own proxy support is not used. It keeps a tunnel whose TLS handshake has failed in its pool for ever, so that
the pool fills up on a bad link. It also omits socket options, and the brackets of an IPv6 address.
"""

from base64 import b64encode
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final, cast
from urllib.parse import unquote, urlsplit

import anyio
import httpcore

from oscompat.resolver import RESOLVER
from oscompat.sockets import list_dead_link_options
from oscompat.tls import make_client_context
from sharding.api.sync import SyncCause, UplinkError

from .failures import explain_transport_error

STALL_TIMEOUT_S: Final = 60
NEXT_ADDRESS_S: Final = 0.25


class DirectBackend(httpcore.AsyncNetworkBackend):
    """Opens connections that fail after `STALL_TIMEOUT_S` without acknowledgements.

    They send no keepalive probe until they have been idle for `quiet_s`.
    """

    def __init__(self, quiet_s: int = 0) -> None:
        self._quiet_s = quiet_s

    async def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,  # noqa: ASYNC109 - httpcore's signature
        local_address: str | None = None,
        socket_options: Iterable[httpcore.SOCKET_OPTION] | None = None,
    ) -> httpcore.AsyncNetworkStream:
        options = [*(socket_options or ()), *list_dead_link_options(STALL_TIMEOUT_S, self._quiet_s)]
        backend = cast("httpcore.AsyncNetworkBackend", httpcore.AnyIOBackend())
        addresses = await RESOLVER.resolve(host)
        return await _connect_first(
            addresses, lambda at: backend.connect_tcp(at, port, timeout, local_address, options)
        )


async def _connect_first(
    addresses: Sequence[str], connect: Callable[[str], Awaitable[httpcore.AsyncNetworkStream]]
) -> httpcore.AsyncNetworkStream:
    """Return the first connection of staggered attempts, so that a dead route, as for IPv6, costs no timeout."""
    streams: list[httpcore.AsyncNetworkStream] = []
    errors: list[Exception] = []

    async def attempt(address: str, has_failed: anyio.Event) -> None:
        try:
            streams.append(await connect(address))
        except (httpcore.ConnectError, httpcore.ConnectTimeout) as error:
            errors.append(error)
            has_failed.set()
        else:
            attempts.cancel_scope.cancel()

    try:
        async with anyio.create_task_group() as attempts:
            for address in addresses:
                has_failed = anyio.Event()
                attempts.start_soon(attempt, address, has_failed)
                with anyio.move_on_after(NEXT_ADDRESS_S):
                    await has_failed.wait()
        if not streams:
            raise errors[-1]
        return streams.pop(0)
    finally:
        with anyio.CancelScope(shield=True):
            for stream in streams:
                await stream.aclose()


class TunnelBackend(DirectBackend):
    """Opens tunnels. A proxy with an https:// URL is checked against the CA certificates of the operating system."""

    def __init__(self, proxy_url: str, quiet_s: int = 0) -> None:
        """Raises: UplinkError, which does not quote the URL, because that may contain a password."""
        super().__init__(quiet_s)
        invalid = UplinkError(SyncCause.UNREACHABLE, "HTTPS_PROXY must have the form http://[USER:PASSWORD@]HOST:PORT.")
        try:
            url = urlsplit(proxy_url if "://" in proxy_url else f"http://{proxy_url}")
            host, port = (url.hostname or "").encode("idna"), url.port
            credentials = f"{unquote(url.username or '')}:{unquote(url.password or '')}".encode()
        except ValueError:
            raise invalid from None
        if url.scheme not in {"http", "https"} or not host:
            raise invalid
        self._origin = httpcore.URL(scheme=url.scheme, host=host, port=port, target="/").origin
        self._headers = [] if url.username is None else [(b"Proxy-Authorization", b"Basic " + b64encode(credentials))]
        self._context = make_client_context() if url.scheme == "https" else None

    async def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,  # noqa: ASYNC109 - httpcore's signature
        local_address: str | None = None,
        socket_options: Iterable[httpcore.SOCKET_OPTION] | None = None,
    ) -> httpcore.AsyncNetworkStream:
        proxy_host = self._origin.host.decode()
        stream = await super().connect_tcp(proxy_host, self._origin.port, timeout, local_address, socket_options)
        try:
            if self._context is not None:
                try:
                    stream = await stream.start_tls(self._context, proxy_host, timeout)
                except httpcore.ConnectError as error:
                    raise explain_transport_error(error, "the proxy in HTTPS_PROXY", ca_file="") from error
            return await self._open_tunnel(stream, f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
        except BaseException:
            with anyio.CancelScope(shield=True):
                await stream.aclose()
            raise

    async def _open_tunnel(self, stream: httpcore.AsyncNetworkStream, target: str) -> httpcore.AsyncNetworkStream:
        origin = self._origin
        url = httpcore.URL(scheme=origin.scheme, host=origin.host, port=origin.port, target=target)
        request = httpcore.Request("CONNECT", url, headers=[(b"Host", url.target), *self._headers])
        response = await httpcore.AsyncHTTP11Connection(origin, stream).handle_async_request(request)
        if not 200 <= response.status < 300:
            raise httpcore.ProxyError(f"HTTP status {response.status}")
        return cast("httpcore.AsyncNetworkStream", response.extensions["network_stream"])


class HandshakeGuard:
    """A `trace` callback for one request. It closes a socket whose TLS handshake is cancelled, as httpcore does not."""

    def __init__(self) -> None:
        self._stream: httpcore.AsyncNetworkStream | None = None

    @property
    def has_connected(self) -> bool:
        return self._stream is not None

    async def __call__(self, event: str, info: Mapping[str, object]) -> None:
        if event == "connection.connect_tcp.complete":
            self._stream = cast("httpcore.AsyncNetworkStream", info["return_value"])
        elif event == "connection.start_tls.failed" and self._stream is not None:
            with anyio.CancelScope(shield=True):
                await self._stream.aclose()
