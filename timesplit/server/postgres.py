"""Wiring of the PostgreSQL listener."""

from collections.abc import Callable

from gateway.authentication.request_auth import AuthServices
from gateway.authentication.tls import ReloadingTls
from gateway.postgres.connection import ConnectionServices
from gateway.postgres.listener import PostgresListener
from gateway.postgres.login import PostgresAuthenticator
from gateway.postgres.metrics import PostgresMetrics
from gateway.postgres.settings import PostgresSettings
from gateway.throttle import Throttle
from query.materialized.service import MaterializedViews
from query.sql.service import SqlService
from sharding.access.interfaces import AccessApi

from ..config.open_listeners import POSTGRES, is_exposed
from ..config.settings import Settings


def wire_postgres(  # noqa: PLR0913 - all but two are keyword-only
    settings: Settings,
    access: AccessApi,
    *,
    sql: SqlService,
    views: MaterializedViews,
    logins: AuthServices,
    tls: ReloadingTls | None,
    metrics: PostgresMetrics,
    is_ready: Callable[[], bool],
    is_standby: Callable[[], bool],
) -> PostgresListener:
    """Build the PostgreSQL listener without starting it."""
    limits = PostgresSettings(
        connections_max=settings.http_connections_max,
        queries_max=settings.query_threads + settings.query_waiting_max,
        strict=settings.strict_queries,
        dialect=settings.postgres_dialect,
        idle_s=settings.connection_idle_ms / 1000,
    )
    return PostgresListener(
        ConnectionServices(
            sql=sql,
            views=views,
            access=access,
            audit=logins.audit,
            quotas=Throttle(access, logins.now_ms),
            metrics=metrics,
            settings=limits,
            is_standby=is_standby,
        ),
        PostgresAuthenticator(access, logins, settings.reauthenticate_ms, is_exposed=is_exposed(POSTGRES, settings)),
        tls if settings.postgres_tls else None,
        is_ready,
    )
