"""The gRPC server for Arrow Flight. It runs in the node's event loop and picks up renewed TLS certificates."""

import asyncio
import os
import socket
from typing import TYPE_CHECKING, Final

from store.extras import describe_extra

from ..authentication.errors import SetupError
from ..authentication.tls import ClientAuth, ReloadingTls, TlsFiles
from .settings import CONNECTION_CALLS_MAX, HANDSHAKE_MS, IDLE_MS, REQUEST_BYTES_MAX, FlightSettings

# gRPC would otherwise log directly to standard error, where the audit log goes.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")

import grpc
import grpc.aio

from raft.tasks import start_service

if TYPE_CHECKING:
    from .service import FlightService

RPCS_PER_CALL: Final = 16
"""gRPC admits this many RPCs per allowed call, to leave capacity for those being authenticated or rejected."""


class FlightServer:
    """Owns the gRPC server. It must be created inside the event loop that it will run in."""

    def __init__(self, service: "FlightService", settings: FlightSettings, tls: ReloadingTls | None) -> None:
        """Create the server. Raises SetupError if the TLS files cannot be used."""
        self._settings = settings
        self._service = service
        self._tls = tls
        self._credentials = None if tls is None else _make_credentials(tls)
        self._watcher: asyncio.Task[None] | None = None
        self._server = grpc.aio.server(
            options=[
                ("grpc.so_reuseport", 1),
                ("grpc.max_receive_message_length", REQUEST_BYTES_MAX),
                ("grpc.max_send_message_length", -1),
                ("grpc.max_concurrent_streams", CONNECTION_CALLS_MAX),
                ("grpc.max_allowed_incoming_connections", settings.connections_max),
                ("grpc.max_connection_idle_ms", IDLE_MS),
                ("grpc.server_handshake_timeout_ms", HANDSHAKE_MS),
            ],
            maximum_concurrent_rpcs=settings.calls_max * RPCS_PER_CALL,
        )
        self._server.add_generic_rpc_handlers((service.make_handler(),))

    async def start(self, reservation: socket.socket) -> None:
        """Start listening on the reserved port. This closes the `reservation` socket."""
        host, port = reservation.getsockname()[:2]
        address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        with reservation:
            if self._credentials is None:
                self._server.add_insecure_port(address)
            else:
                self._server.add_secure_port(address, self._credentials)
            await self._server.start()
        if self._tls is not None:
            self._watcher = start_service("follow the certificate of flight", self._tls.watch)

    async def close(self) -> None:
        """Stop the server. Running calls get `close_s` seconds to finish and are then cancelled."""
        await self._server.stop(self._settings.close_s)
        await self._service.close()
        if self._watcher is not None:
            self._watcher.cancel()
            await asyncio.gather(self._watcher, return_exceptions=True)


def _make_credentials(tls: ReloadingTls) -> grpc.ServerCredentials:
    """Return gRPC server credentials that follow certificate reloads. Raises SetupError."""
    current = tls.context

    def fetch_renewed() -> grpc.ServerCertificateConfiguration | None:
        """Return the new certificate, or None if it is unchanged.

        gRPC calls this in its thread before each handshake.
        """
        nonlocal current
        if tls.context is current:
            return None
        newest = tls.context
        try:
            loaded = _load_configuration(tls.files)
        except SetupError:
            return None  # the files are being replaced again
        current = newest
        return loaded

    is_required = tls.files.client_auth is ClientAuth.REQUIRED
    return grpc.dynamic_ssl_server_credentials(
        _load_configuration(tls.files),
        fetch_renewed,  # pyright: ignore[reportArgumentType] - the stubs do not allow None
        is_required,
    )


def _load_configuration(files: TlsFiles) -> grpc.ServerCertificateConfiguration:
    """Load the TLS files into a gRPC certificate configuration. Raises SetupError."""
    try:
        chain = files.certificate.read_bytes()
        key = chain if files.key is None else files.key.read_bytes()
        authorities = None if files.client_ca is None else files.client_ca.read_bytes()
    except OSError as error:
        raise SetupError(f"Cannot load the TLS certificate: {error}") from error
    return grpc.ssl_server_certificate_configuration([(_decrypt_key(key, files.key_password), chain)], authorities)


def _decrypt_key(key: bytes, password: str) -> bytes:
    """Return the private key without encryption, as gRPC requires. Raises SetupError if `cryptography` is missing."""
    if not password:
        return key
    try:
        from cryptography.hazmat.primitives.serialization import (
            Encoding,
            NoEncryption,
            PrivateFormat,
            load_pem_private_key,
        )
    except ImportError as error:
        raise SetupError(
            f"Using an encrypted TLS key with Arrow Flight needs {describe_extra('certificates')}."
        ) from error
    loaded = load_pem_private_key(key, password.encode())
    return loaded.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
