"""The Kafka, HTTP, Arrow Flight and PostgreSQL listeners of a server, and the order in which they open.

Startup time is mostly spent on imports. So the Kafka modules are imported in a thread while the logs open and the
catalog elects its leader. The HTTP modules are imported once Kafka serves, and the query modules after that. All ports
are bound together so that their addresses can be advertised, and an early HTTP request waits for its response. Arrow
Flight and PostgreSQL, if enabled, start last.
"""

import asyncio
import logging
import socket
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING

import anyio.to_thread

from gateway.http.listen_socket import get_socket_address, listen, resolve_listen_host
from oscompat.futures import wait_shielded
from raft.tasks import start_awaited, start_task
from store.extras import describe_extra

from ..assembly import struct_types
from ..assembly.wiring import NodeAssembly
from ..config.advertised_addresses import format_address, is_wildcard
from ..config.bind_errors import translate_bind_errors
from ..config.settings import Settings, parse_address
from ..errors import SettingsError, TimesplitError
from ..observability.telemetry import LoopProbe
from .early_health import EarlyHealth
from .worker_handoff import NOTHING_SHARED, SharedSockets

if TYPE_CHECKING:
    from gateway.flight.server import FlightServer
    from gateway.http.health_reason import Reason
    from gateway.http.server import HttpServer
    from gateway.kafka.offsets_topic import OffsetsTopic
    from gateway.kafka.server import KafkaServer
    from gateway.postgres.listener import PostgresListener
    from sharding.services.cluster_info import ClusterService
    from sharding.services.consumer_lag import ConsumerLagTracker

    from ..config.kafka_listeners import ListenerConfig
    from .security import ListenerSecurity
    from .tracing.tracing import Tracing

KAFKA_DRAIN_MS = 3_000
REDIRECT_MS = 1_000
"""How long Kafka clients get to find the new leaders. That is two of librdkafka's fetch waits or error backoffs."""
REDIRECT_DEADLINE_SHARE = 0.25
"""The largest part of `stop_deadline_ms` that is spent on that."""

log = logging.getLogger("timesplit")

Start = Callable[[str, int], Awaitable[tuple[str, int]]]


@dataclass(frozen=True, slots=True)
class ListenerAddresses:
    """The bound addresses of the listeners. The primary Kafka listener is first, and a disabled one is None."""

    kafka: "Sequence[tuple[ListenerConfig, tuple[str, int]]]"
    http: tuple[str, int]
    flight: tuple[str, int] | None = None
    postgres: tuple[str, int] | None = None


class Listeners:
    """Owner of a server's listeners. Create it inside the event loop, because it starts background imports.

    `is_ready` is the state that /health/ready reports. Once the listeners are open, `console_url` is the console's URL
    for a browser on this machine; for a worker it uses the shared address.
    """

    def __init__(self, settings: Settings, shared: SharedSockets = NOTHING_SHARED) -> None:
        self.probe = LoopProbe()
        self.is_ready = False
        self.is_stopping = False
        self.console_url = ""
        self._settings = settings
        self._shared = shared
        self._kafka_loaded = _import_in_thread("kafka")
        self._kafka: KafkaServer | None = None
        self._cluster: ClusterService | None = None
        self._offsets: OffsetsTopic | None = None
        self._lag_tracker: ConsumerLagTracker | None = None
        self._socket: socket.socket | None = None
        self._http: HttpServer | None = None
        self._reservation: socket.socket | None = None
        self._flight: FlightServer | None = None
        self._postgres_socket: socket.socket | None = None
        self._postgres: PostgresListener | None = None
        self._startup_task: asyncio.Task[None] | None = None
        self._security: ListenerSecurity | None = None
        self._tracing: Tracing | None = None
        self._preloaded: asyncio.Future[object] | None = None
        self._early: EarlyHealth | None = None
        self._early_task: asyncio.Task[None] | None = None

    @property
    def are_open(self) -> bool:
        return self._startup_task is not None

    async def check(self) -> None:
        """Load the TLS, OAuth and tracing configuration, so that a mistake stops startup before data is opened.

        Raises SettingsError, also if an optional dependency of a listener is not installed.
        """
        if self._settings.flight:
            try:
                await _import_in_thread("flight")
            except ImportError as error:
                raise SettingsError(f"The flight setting needs {describe_extra('flight')}.") from error
        if self._settings.postgres and not all(map(find_spec, ("duckdb", "pyarrow"))):
            raise SettingsError(f"The postgres setting needs {describe_extra('sql')}.")
        if self._settings.traces:
            try:
                await _import_in_thread("tracing.tracing")
            except ImportError as error:
                raise SettingsError(f"The traces setting needs {describe_extra('telemetry')}.") from error
            from .tracing.tracing import Tracing

            self._tracing = Tracing(self._settings.node_id)
        if self._settings.tls_certificate or self._settings.oauth_jwks:
            await _import_in_thread("security")
            from .security import load_listener_security

            self._security = load_listener_security(self._settings)

    def start_early_health(self, reasons: "Callable[[], Sequence[Reason]]") -> None:
        """Serve /health with the given startup reasons until the listeners open. See `EarlyHealth`."""
        security = self._security
        tls = security.tls if self._settings.http_tls and security is not None else None
        shared = None if self._shared.do_others_serve else self._shared.http
        self._early = EarlyHealth(self._settings, reasons, shared)
        self._early_task = start_task("early health", self._early.serve(tls))

    async def stop_early_health(self) -> socket.socket | None:
        """Stop the early health server, and return its listening socket, if any, which the caller then owns."""
        if self._early is None or self._early_task is None:
            return None
        self._early_task.cancel()
        await asyncio.gather(self._early_task, return_exceptions=True)
        left, self._early.socket = self._early.socket, None
        return left

    async def monitor_certificate(self) -> None:
        """Monitor the expiry of the listeners' certificate, if there is one, until cancelled."""
        if self._security is not None and self._security.certificate is not None:
            await self._security.certificate.run()

    async def open(self, assembly: NodeAssembly) -> ListenerAddresses:
        """Bind all listeners and start serving Kafka. The others start in the background.

        Raises: PortInUseError, SettingsError.
        """
        self._socket = await self.stop_early_health()
        await self._kafka_loaded
        from .kafka import open_listeners, wire_kafka, wire_offsets_topic
        from .security import load_listener_security

        security = self._security = self._security or load_listener_security(self._settings)
        if self._tracing is not None:
            self._tracing.trace_kafka()
        self._kafka = wire_kafka(self._settings, assembly, security)
        try:
            kafka = await open_listeners(self._settings, self._kafka, security, self._shared.kafka)
            http = await _bind(self._listen, self._settings.http, "http")
            flight = postgres = None
            if self._settings.flight:
                flight = await _bind(self._reserve, self._settings.flight, "flight")
            if self._settings.postgres:
                postgres = await _bind(self._listen_postgres, self._settings.postgres, "postgres")
        except TimesplitError:
            await self._kafka.close(0)
            raise
        self._cluster = assembly.node.cluster
        self._offsets = wire_offsets_topic(assembly)
        self._offsets.start()
        scheme = "https" if self._settings.http_tls else "http"
        host, port = http if self._shared.http is None else get_socket_address(self._shared.http)
        self.console_url = f"{scheme}://{format_address('127.0.0.1' if is_wildcard(host) else host, port)}/"
        self._startup_task = start_awaited(
            "start the http listener", self._start_query_listeners(assembly, self._kafka, security)
        )
        return ListenerAddresses(kafka, http, flight, postgres)

    async def wait_until_serving(self) -> None:
        assert self._startup_task is not None, "the listeners are not open"
        await wait_shielded(self._startup_task)

    async def redirect_clients(self) -> None:
        """After a handover, keep serving until the connected Kafka clients have had time to find the new leaders.

        A client that loses its connection while it still has partitions here would redial this node instead.
        """
        if self._kafka is not None and self._kafka.metrics.connections_open:
            wait_ms = min(REDIRECT_MS, self._settings.stop_deadline_ms * REDIRECT_DEADLINE_SHARE)
            log.info("Waiting up to %d ms for Kafka clients to move to the new leaders.", wait_ms)
            with anyio.move_on_after(wait_ms / 1000):
                await self._kafka.wait_until_unused()

    async def close(self) -> None:
        """Close all listeners, letting requests in progress finish within their deadlines."""
        if self._cluster is not None:
            # A client requests metadata once, as soon as it loses its connection. The response must omit this node.
            await self._cluster.announce_stop()
        if self._kafka is not None:
            await self._kafka.close(KAFKA_DRAIN_MS)
        if self._offsets is not None:
            await self._offsets.close()
        if self._startup_task is not None:
            await self._startup_task
        servers = (self._postgres, self._flight, self._http)
        await asyncio.gather(*(server.close() for server in servers if server is not None))
        if self._lag_tracker is not None:
            await self._lag_tracker.close()
        for one in (self._postgres_socket, self._reservation, self._socket):
            if one is not None:
                one.close()
        if self._tracing is not None:
            await anyio.to_thread.run_sync(self._tracing.close)

    async def _listen(self, host: str, port: int) -> tuple[str, int]:
        self._socket = self._socket or listen(await resolve_listen_host(host), port)
        return get_socket_address(self._socket)

    async def _listen_postgres(self, host: str, port: int) -> tuple[str, int]:
        self._postgres_socket = listen(await resolve_listen_host(host), port)
        return get_socket_address(self._postgres_socket)

    async def _reserve(self, host: str, port: int) -> tuple[str, int]:
        from gateway.flight.port import reserve_port

        self._reservation = reserve_port(await resolve_listen_host(host), port)
        return get_socket_address(self._reservation)

    async def _start_query_listeners(
        self, assembly: NodeAssembly, kafka: "KafkaServer", security: "ListenerSecurity"
    ) -> None:
        await _import_in_thread("http")
        from gateway.flight.metrics import FlightMetrics
        from gateway.postgres.metrics import PostgresMetrics
        from query.patterns.service import CepQueryService

        from .http import get_login_parts, wire_http, wire_lag_tracker

        struct_types.prepare_decoders()
        assert self._socket is not None, "the HTTP socket must already be bound"
        node = assembly.node if self._tracing is None else self._tracing.wrap_node(assembly.node)
        processes, sql, views = assembly.start_queries(node)
        assembly, logins = replace(assembly, node=node), get_login_parts(kafka, security)
        flight_metrics, postgres_metrics = FlightMetrics(), PostgresMetrics()
        self._lag_tracker = wire_lag_tracker(assembly)
        await self._lag_tracker.start()
        http = wire_http(
            self._settings,
            assembly,
            kafka=kafka,
            security=security,
            logins=logins,
            sql=sql,
            views=views,
            history=CepQueryService(assembly.node, processes),
            lag_tracker=self._lag_tracker,
            flight=flight_metrics,
            postgres=postgres_metrics,
            probe=self.probe,
            is_ready=lambda: self.is_ready,
            middleware=None if self._tracing is None else self._tracing.wrap_http,
            is_stopping=lambda: self.is_stopping,
            siblings=self._shared.siblings,
        )
        shared = () if self._shared.http is None else (self._shared.http.dup(),)
        await http.start(self._socket, *shared)
        self._http = http
        if self._reservation is not None:
            from .flight import wire_flight

            flight = wire_flight(
                self._settings, assembly, sql=sql, logins=logins, tls=security.tls, metrics=flight_metrics
            )
            await flight.start(self._reservation)
            self._flight = flight
        if self._postgres_socket is not None:
            await _import_in_thread("postgres")
            from .postgres import wire_postgres

            self._postgres = wire_postgres(
                self._settings,
                assembly.node.access,
                sql=sql,
                views=views,
                logins=logins,
                tls=security.tls,
                is_standby=lambda: assembly.node.standbys.role.is_standby,
                metrics=postgres_metrics,
                is_ready=lambda: self.is_ready,
            )
            self._postgres.start(self._postgres_socket)
        assembly.early_sql.start()
        if assembly.early_sql.is_started or any(topic.schema is not None for topic in assembly.node.topics.all()):
            # Preloading spares the first query the imports. It costs memory, so it is skipped if queries are unlikely.
            self._preloaded = _import_in_thread("preload")
        if not assembly.node.is_read_only:
            assembly.cache_reload.start(self._preloaded)


def _import_in_thread(module: str) -> "asyncio.Future[object]":
    """Import a module of this package in a thread, so that a later import does not block the event loop."""
    return asyncio.get_running_loop().run_in_executor(None, import_module, f"{__package__}.{module}")


async def _bind(start: Start, setting: str, name: str) -> tuple[str, int]:
    with translate_bind_errors(name, setting):
        return await start(*parse_address(setting, name))
