"""Opens connections to Kafka listeners, with TLS and SASL authentication if the listener's protocol has them."""

import secrets
import ssl
from collections.abc import Callable, Sequence
from typing import Final

from gateway.wire.error_codes import ErrorCode
from gateway.wire.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from gateway.wire.messages.sasl_handshake import SaslHandshakeRequest
from sharding.access.interfaces import Mechanism

from ..errors import LoginError
from .connection import RESPONSE_TIMEOUT_S, SASL_AUTHENTICATE, SASL_HANDSHAKE, ClientConnection
from .listener_selection import Servers
from .scram import MECHANISMS, PLAIN, ScramLogin
from .tls_diagnostics import CA_OPTION, make_certificate_error

NONCE_BYTES: Final = 24


class Connector:
    """Opens all Kafka connections of one job.

    If a node rejects the default SASL mechanism, the connector chooses one that the node offers and uses it from then
    on.
    """

    def __init__(self, servers: Servers, client_id: str, ca_option: str = CA_OPTION) -> None:
        """Raises SettingsError if the TLS files cannot be loaded."""
        self._credentials = servers.credentials
        self._protocol = servers.protocol
        self._client_id = client_id
        self._ca_option = ca_option
        self._tls = servers.credentials.make_tls_context() if servers.protocol.has_tls else None
        self._mechanism = servers.credentials.mechanism or MECHANISMS[0]

    def open(
        self,
        address: tuple[str, int],
        timeout_s: float = RESPONSE_TIMEOUT_S,
        before_login: Callable[[ClientConnection], None] | None = None,
    ) -> ClientConnection:
        """Connect to a listener and authenticate if it requires SASL. Raises LoginError, OSError or WireError.

        `before_login` may send ApiVersions, the only request that a broker serves without a login.
        """
        connection = self._connect(address)
        connection.set_timeout(timeout_s)
        try:
            if before_login is not None:
                before_login(connection)
            if not self._protocol.has_sasl:
                return connection
            offered = connection.call(SASL_HANDSHAKE, SaslHandshakeRequest(self._mechanism))
            if ErrorCode(offered.error_code) is ErrorCode.ILLEGAL_SASL_STATE:
                raise LoginError(f"{address[0]}:{address[1]} does not use SASL. Check the port and security.protocol.")  # noqa: TRY301 - the handler only closes
            if ErrorCode(offered.error_code) is ErrorCode.UNSUPPORTED_SASL_MECHANISM:
                # The node closes the connection after it rejects the mechanism.
                connection.close()
                self._mechanism = self._choose_mechanism(offered.mechanisms)
                connection = self._connect(address)
                connection.set_timeout(timeout_s)
                connection.call(SASL_HANDSHAKE, SaslHandshakeRequest(self._mechanism))
            self._log_in(connection)
        except BaseException:
            connection.close()
            raise
        return connection

    def _connect(self, address: tuple[str, int]) -> ClientConnection:
        try:
            return ClientConnection(address, self._client_id, self._tls)
        except ssl.SSLCertVerificationError as error:
            raise make_certificate_error(f"{address[0]}:{address[1]}", error, self._ca_option) from error

    def _choose_mechanism(self, offered: Sequence[str]) -> str:
        """Choose one of the SASL mechanisms that a node offers. PLAIN is chosen only over TLS.

        Raises LoginError if none is usable, or if the user configured a mechanism explicitly.
        """
        usable = [one for one in MECHANISMS if one in offered and (one != PLAIN or self._protocol.has_tls)]
        if self._credentials.mechanism or not usable:
            raise LoginError(
                f"The nodes do not accept the SASL mechanism {self._mechanism}. They offer {', '.join(offered)}."
            )
        return usable[0]

    def _log_in(self, connection: ClientConnection) -> None:
        user, password = self._credentials.user, self._credentials.password
        if self._mechanism == PLAIN:
            outcome = self._exchange(connection, f"\0{user}\0{password}".encode())
        else:
            mechanism = next(one for one in Mechanism if one.sasl_name == self._mechanism)
            login = ScramLogin(user, password, mechanism, secrets.token_urlsafe(NONCE_BYTES))
            challenge = self._exchange(connection, login.make_first_message())
            outcome = self._exchange(connection, login.make_final_message(challenge.auth_bytes))
            login.verify_server(outcome.auth_bytes)
        if outcome.session_lifetime_ms > 0:
            connection.schedule_login(outcome.session_lifetime_ms, self._log_in_again)

    def _log_in_again(self, connection: ClientConnection) -> None:
        """Reauthenticate. A failure is an OSError, so that the caller tries a new connection, which reports why."""
        code = connection.call(SASL_HANDSHAKE, SaslHandshakeRequest(self._mechanism)).error_code
        if code:
            raise ConnectionError(f"The broker rejects a new login on this connection: {ErrorCode(code).name}.")
        try:
            self._log_in(connection)
        except LoginError as error:
            raise ConnectionError(str(error)) from error

    def _exchange(self, connection: ClientConnection, message: bytes) -> SaslAuthenticateResponse:
        response = connection.call(SASL_AUTHENTICATE, SaslAuthenticateRequest(message))
        if response.error_code:
            raise LoginError(f"Authentication failed for user {self._credentials.user!r}: {response.error_message}")
        return response
