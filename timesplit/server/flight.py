"""Wiring of the Arrow Flight SQL listener."""

from gateway.authentication.errors import SetupError
from gateway.authentication.request_auth import AuthServices
from gateway.authentication.tls import ReloadingTls
from gateway.descriptor_reserve import flight_connections_max
from gateway.flight.authentication import FlightAuthenticator
from gateway.flight.client_profile import ParameterTyping
from gateway.flight.commands import FlightSql
from gateway.flight.metrics import FlightMetrics
from gateway.flight.server import FlightServer
from gateway.flight.service import FlightService
from gateway.flight.settings import FlightSettings
from gateway.throttle import Throttle
from query.sql.service import SqlService

from ..assembly.wiring import NodeAssembly
from ..config.open_listeners import FLIGHT, is_exposed
from ..config.settings import Settings
from ..errors import SettingsError
from ..version import __version__
from ..wall_clock import wall_ms


def wire_flight(
    settings: Settings,
    assembly: NodeAssembly,
    *,
    sql: SqlService,
    logins: AuthServices,
    tls: ReloadingTls | None,
    metrics: FlightMetrics,
) -> FlightServer:
    """Build the Arrow Flight SQL server without starting it. Raises: SettingsError."""
    access = assembly.node.access
    flight_settings = FlightSettings(
        connections_max=flight_connections_max(settings.http_connections_max),
        calls_max=settings.query_threads + settings.query_waiting_max,
        strict=settings.strict_queries,
        parameter_typing=ParameterTyping(settings.flight_parameter_types),
    )
    calls = FlightService(
        FlightSql(assembly.node, sql, __version__),
        FlightAuthenticator(
            access, logins, wall_ms, settings.reauthenticate_ms, is_exposed=is_exposed(FLIGHT, settings)
        ),
        Throttle(access, logins.now_ms),
        flight_settings,
        metrics,
    )
    try:
        return FlightServer(calls, flight_settings, tls if settings.flight_tls else None)
    except SetupError as error:
        raise SettingsError(str(error)) from error
