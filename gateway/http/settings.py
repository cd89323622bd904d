"""Limits of the HTTP listener. `timesplit.config.settings` lists those that an operator can change."""

from dataclasses import dataclass

MIB = 1 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpSettings:
    """Limits and timeouts of the HTTP listener.

    - `body_budget_bytes` limits the total size of the request bodies of all connections.
    - `queries_max` limits concurrent queries, each counted from planning until its last byte is sent.
    - A request is aborted if its body is incomplete after `body_deadline_s`, or if the client reads nothing for
      `stall_deadline_s`.
    - `followers_max` limits `follow=true` streams, which wait for slow clients indefinitely.
    - The InfluxDB API creates no topic while the cluster has `influx_topics_max` topics with line protocol.
    - `proxies` lists the addresses whose X-Forwarded-For header is trusted.
    - `is_local_only` means that the listener is reachable only from this machine, and not through a proxy.
    - `is_exposed` means that clients must log in even while the cluster has no users.
    """

    connections_max: int = 1_024
    body_bytes_max: int = 16 * MIB
    body_budget_bytes: int = 64 * MIB
    decoded_bytes_max: int = 256 * MIB
    queries_max: int = 66
    followers_max: int = 256
    influx_topics_max: int = 100
    query_threads: int = 2
    body_deadline_s: float = 30.0
    stall_deadline_s: float = 60.0
    keep_alive_s: int = 75
    close_deadline_s: int = 3
    proxies: str = ""
    is_local_only: bool = False
    is_exposed: bool = False
    strict: bool | None = None
