"""Metrics of the PostgreSQL listener. `timesplit.observability.metrics` exports them at /metrics."""

from dataclasses import dataclass


@dataclass(slots=True)
class PostgresMetrics:
    """`connections_rejected` ended with a fatal error, and `queries` counts Query and Execute messages."""

    connections: int = 0
    connections_rejected: int = 0
    queries: int = 0
    queries_running: int = 0
