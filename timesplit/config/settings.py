"""The settings of a node, each with its unit, default, bounds and description, and parsers for their values.

A setting such as `buffer_bytes` is the TOML key `buffer_bytes` and the environment variable `TIMESPLIT_BUFFER_BYTES`.
`timesplit.config.loader` reads and validates them. Topic settings are in `sharding.topics.configs`.
"""

import ipaddress
import platform
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, fields
from difflib import get_close_matches
from typing import cast

from ..errors import SettingsError

KIB = 1024
MIB = 1024 * KIB

SQL_BYTES_MIN = 64 * MIB
WORKERS_MAX = 64
SYNC_BYTES_PER_S_MIN = 1_000

Value = str | int | float | bool
# With the shared prefix TIMESPLIT_, this difflib ratio allows one or two wrong letters.
TYPO_SIMILARITY_MIN = 0.93
RACK_LENGTH_MAX = 255
ADDRESSES = ("kafka", "http", "peer")
PEER_TLS_MODES = ("required", "allowed")
LOG_LEVELS = ("FATAL", "ERROR", "WARN", "INFO", "DEBUG", "TRACE")
LOG_FORMATS = ("text", "json")
SECRETS = ("tls_key_password",)
_HOST_NAME = re.compile(r"[^\W-][\w.-]*")


@dataclass(frozen=True, slots=True)
class SettingSpec:
    """The description of a setting, its unit, and its inclusive bounds (None means unbounded)."""

    description: str
    unit: str = ""
    minimum: int | None = None
    maximum: int | None = None


class DefaultCount(int):
    """A default that is distinguishable from the same number given explicitly, even in `Settings(query_threads=2)`."""

    __slots__ = ()


def _text(default: str, description: str, *, is_secret: bool = False) -> str:
    return field(default=default, repr=not is_secret, metadata={"meaning": SettingSpec(description)})


def _count(default: int, unit: str, minimum: int, maximum: int, description: str) -> int:
    return field(default=default, metadata={"meaning": SettingSpec(description, unit, minimum, maximum)})


def _flag(default: bool, description: str) -> bool:
    return field(default=default, metadata={"meaning": SettingSpec(description)})


def _optional_flag(description: str) -> bool | None:
    return field(default=None, metadata={"meaning": SettingSpec(description)})


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The settings of a node, including every limit on a queue, loop, frame or wait that an operator can change."""

    data: str = _text("./timesplit-data", "Path of the data directory.")
    node_id: int = _count(1, "", 1, 2**31 - 1, "Kafka broker id and Raft node id.")
    host: str = _text(
        "", "Label of this machine. Replicas of a shard avoid sharing a machine. Empty means the host name."
    )
    rack: str = _text(
        "", "Rack or availability zone (broker.rack). Replicas avoid sharing one, and consumers in it read from them."
    )
    workers: int = _count(
        1, "nodes", 1, WORKERS_MAX, "Number of nodes to start on this machine. The value auto starts one per core."
    )
    kafka: str = _text("127.0.0.1:9092", "Address of the Kafka listener.")
    http: str = _text("127.0.0.1:8080", "Address of the HTTP listener.")
    peer: str = _text(
        "127.0.0.1:9192", "Address of the listener for other nodes. A standalone node opens it only if this is set."
    )
    flight: str = _text("", "Address of the Arrow Flight SQL listener, such as 127.0.0.1:8815. Empty disables it.")
    flight_parameter_types: str = _text(
        "inferred", "How Flight SQL declares parameters unless a client chooses: inferred, typed or text."
    )
    postgres: str = _text("", "Address of the PostgreSQL listener, such as 127.0.0.1:5432. Empty disables it.")
    postgres_dialect: str = _text(
        "postgresql",
        "SQL dialect of PostgreSQL sessions: postgresql, or duckdb for the meaning that statements have over HTTP.",
    )
    advertise: str = _text(
        "", "HOST or HOST:PORT advertised to clients. Empty means the listener's address or the host name."
    )
    listeners: str = _text(
        "", "Kafka listeners, used instead of kafka: SASL_SSL://0.0.0.0:9093,PLAINTEXT://127.0.0.1:9092"
    )
    advertised_listeners: str = _text(
        "", "Address advertised to the clients of each listener, as in Kafka: SASL_SSL://broker1:9093,…"
    )
    listener_security_protocol_map: str = _text(
        "", "Security protocols of listeners with custom names, as in Kafka: INTERNAL:PLAINTEXT,OUTSIDE:SASL_SSL"
    )
    insecure: str = _text(
        "false", "With true, other machines may use all listeners without a login. With peer, only the peer port."
    )
    members: str = _text("", "Nodes that bootstrap the cluster, the same list on each: 1@HOST:PEERPORT,2@…")
    join: str = _text("", "Peer addresses of an existing cluster to join: HOST:PEERPORT,…")
    peer_tls: str = _text(
        "", "Folder with tls.crt, tls.key and ca.crt for mutual TLS between nodes. Empty disables it."
    )
    peer_tls_mode: str = _text(
        "", "Either required (also when empty), or allowed, which still accepts nodes without certificates."
    )
    meta_engine: str = _text("pysyncobj", "Raft implementation of the catalog: native or pysyncobj.")

    auto_create_topics: bool = _flag(
        default=True, description="Create an unknown topic on a produce or metadata request, as Kafka does."
    )
    partitions: int = _count(
        1, "partitions", 1, 10_000, "Default number of partitions of a new topic (num.partitions)."
    )
    retention_ms: int = _count(
        604_800_000,
        "ms",
        -1,
        2**62,
        "Default retention of new topics of Kafka clients (log.retention.ms). -1 means forever.",
    )
    history_retention_ms: int = _count(
        -2,
        "ms",
        -2,
        2**62,
        "Default retention of the Parquet files of new streams. -1 means forever; -2 follows the topic's own"
        " retention.*.",
    )
    deduplicate_ms: int = _count(
        0, "ms", 0, 2**62, "The deduplicate.ms of topics that Kafka and InfluxDB clients create automatically."
    )
    recovery_ms: int = _count(
        30_000,
        "ms",
        0,
        2**31 - 1,
        "Default for how long a new topic's watermark may be held back after an outage (recovery.ms).",
    )
    request_bytes_max: int = _count(
        100 * MIB, "bytes", 64 * KIB, 1024 * MIB, "Maximum size of a Kafka request (socket.request.max.bytes)."
    )
    request_budget_bytes: int = _count(
        256 * MIB, "bytes", 4 * MIB, 16 * 1024 * MIB, "Total memory for unfinished Kafka requests of all connections."
    )
    connections_max: int = _count(4_096, "connections", 1, 1_000_000, "Maximum number of open Kafka connections.")
    connections_per_ip_max: int = _count(
        2_048, "connections", 1, 1_000_000, "Maximum number of open Kafka connections from one IP address."
    )
    connection_idle_ms: int = _count(
        600_000, "ms", 1_000, 86_400_000, "Idle time after which a Kafka or PostgreSQL connection is closed."
    )
    frame_deadline_ms: int = _count(
        30_000,
        "ms",
        100,
        3_600_000,
        "Time within which a client must finish sending a Kafka request that it has begun.",
    )
    schema_registry_url: str = _text(
        "",
        "Schema registry for Avro and Protobuf values (schema.registry.url): http://USER:PASSWORD@HOST:8081",
        is_secret=True,
    )

    http_tls: bool = _flag(default=False, description="Serve HTTPS on the HTTP listener, using tls_certificate.")
    flight_tls: bool = _flag(
        default=False, description="Use TLS on the Arrow Flight SQL listener, with tls_certificate."
    )
    postgres_tls: bool = _flag(
        default=False, description="Require TLS on the PostgreSQL listener, with tls_certificate."
    )
    http_proxies: str = _text("", "Addresses of the HTTP proxies whose X-Forwarded-For header is trusted.")
    tls_certificate: str = _text(
        "", "PEM file with the certificate of the TLS listeners and its intermediate certificates."
    )
    tls_key: str = _text("", "PEM file with the private key. Empty means that the key is in tls_certificate.")
    tls_key_password: str = _text(
        "", "Password of an encrypted private key. Never pass it on the command line.", is_secret=True
    )
    tls_client_ca: str = _text("", "PEM file with the CA certificates that sign client certificates.")
    tls_client_auth: str = _text(
        "none", "Client certificate authentication: none, requested or required (ssl.client.auth)."
    )
    tls_principal_mapping_rules: str = _text(
        "", "Rules that map a client certificate to a user name (ssl.principal.mapping.rules)."
    )
    sasl_enabled_mechanisms: str = _text(
        "SCRAM-SHA-256,SCRAM-SHA-512",
        "Enabled SASL mechanisms. PLAIN and OAUTHBEARER are also supported (sasl.enabled.mechanisms).",
    )
    oauth_jwks: str = _text("", "HTTPS URL or file of the JWKS with the public keys that verify OAuth tokens.")
    oauth_audience: str = _text("", "Audience that OAuth tokens must have.")
    oauth_issuer: str = _text("", "Issuer that OAuth tokens must have.")
    oauth_principal_claim: str = _text("sub", "Claim of an OAuth token that holds the user name.")
    oauth_algorithms: str = _text("RS256,ES256", "Accepted signature algorithms of OAuth tokens.")
    reauthenticate_ms: int = _count(
        0,
        "ms",
        0,
        2**31 - 1,
        "Time after which clients must reauthenticate (connections.max.reauth.ms). 0 means when their token expires.",
    )
    super_users: str = _text(
        "", "Principals that bypass ACLs (super.users), the same on every node: User:admin;User:ops"
    )
    admin_user: str = _text("", "Administrator to create before the listeners open, if the cluster has no ACLs.")
    admin_password_file: str = _text("", "File with the first password of admin_user, on one line.")

    memory_bytes_max: int = _count(
        0, "bytes", 0, 2**62, "Memory limit of the node. 0 means half of the memory of its machine or container."
    )
    segment_bytes: int = _count(
        64 * MIB, "bytes", 1 * MIB, 2048 * MIB, "Size of a preallocated log segment. The first segments are smaller."
    )
    log_keep_bytes: int = _count(
        256 * MIB,
        "bytes",
        4 * MIB,
        1024 * 1024 * MIB,
        "Amount of recent data kept in a shard's log. Older data is moved into packs, by topic.",
    )
    disk_bytes_max: int = _count(
        0, "bytes", 0, 2**62, "Size limit of the data directory. 0 means the size of its file system."
    )
    disk_reserve_bytes: int = _count(
        -1,
        "bytes",
        -1,
        2**62,
        "Free space below which records are rejected. -1 means 5% of the disk, from 256 MiB to 20 GiB, at most 12.5%.",
    )
    scrub_days: int = _count(
        7,
        "days",
        0,
        3_650,
        "Period in which every closed file is reread to detect and repair corruption. 0 disables it.",
    )
    buffer_bytes: int = _count(
        1 * MIB,
        "bytes",
        4 * KIB,
        64 * MIB,
        "Maximum size of the appends that are batched into one log entry while the disk is busy.",
    )
    inflight_bytes: int = _count(
        64 * MIB,
        "bytes",
        1 * MIB,
        4096 * MIB,
        "Maximum size of uncommitted appends per shard. Further appends are rejected.",
    )
    checkpoint_bytes: int = _count(
        64 * MIB,
        "bytes",
        1 * MIB,
        16 * 1024 * MIB,
        "Log size between checkpoints, counting 2 KiB extra per command. A restart replays at most this much.",
    )
    shards_per_node: int = _count(2, "shards", 1, 256, "Number of shards per node for each replication factor in use.")
    replace_after_ms: int = _count(
        300_000,
        "ms",
        1_000,
        2**31,
        "Time for which a node must be unreachable before its replicas move to other nodes.",
    )
    balance_ms: int = _count(
        10_000,
        "ms",
        0,
        2**31,
        "Interval between leadership transfers to preferred nodes. 0 disables them, and automatic balancing.",
    )
    leader_return_ms: int = _count(
        0,
        "ms",
        0,
        2**31,
        "Time for which a restarted node must be live before it gets its leaderships back, if that is longer than"
        " balance_ms. It does not delay a failover.",
    )
    balance_delay_ms: int = _count(
        30_000,
        "ms",
        500,
        2**31,
        "Time for which a node must be live before healthy replicas move to it. Load is averaged over 10 times as long,"
        " and a moved replica rests for 20 times as long.",
    )
    move_bytes_per_s: int = _count(
        50_000_000,
        "bytes/s",
        1,
        2**40,
        "Average rate at which a node gets replicas from draining and balancing. It delays the start of the next move.",
    )

    http_connections_max: int = _count(
        1_024,
        "connections",
        2,
        1_000_000,
        "Maximum number of open HTTP connections, and separately of PostgreSQL ones. Further ones are rejected.",
    )
    http_keep_alive_ms: int = _count(
        75_000,
        "ms",
        1_000,
        86_400_000,
        "Time for which an idle HTTP connection stays open. It must exceed that of a load balancer.",
    )
    http_body_bytes_max: int = _count(16 * MIB, "bytes", 1 * KIB, 1024 * MIB, "Maximum size of an HTTP request body.")
    http_body_budget_bytes: int = _count(
        64 * MIB,
        "bytes",
        1 * KIB,
        16 * 1024 * MIB,
        "Total memory for the bodies of all HTTP requests. Further requests get status 429.",
    )
    http_decoded_bytes_max: int = _count(
        256 * MIB, "bytes", 1 * MIB, 2**40, "Maximum decoded size of an uploaded file. A larger one gets status 413."
    )
    http_followers_max: int = _count(
        256,
        "responses",
        0,
        100_000,
        "Maximum number of open streaming responses (follow=true). Further ones get status 429.",
    )
    influx_topics_max: int = _count(
        100,
        "topics",
        0,
        100_000,
        "The InfluxDB API creates no further topics once this many topics have value.format=line.",
    )
    query_threads: int = _count(
        DefaultCount(2),
        "threads",
        1,
        64,
        "Number of queries of each kind that run concurrently. If you set it, it is also the number of DuckDB's"
        " threads, which otherwise follows the cores and sql_memory_bytes.",
    )
    query_waiting_max: int = _count(
        64, "queries", 0, 10_000, "Number of HTTP queries admitted beyond query_threads. Further ones get status 429."
    )
    strict_queries: bool | None = _optional_flag(
        "With false, queries return doubtful results with warnings instead of errors. With true, they fail even for"
        " stray values. A client can choose otherwise."
    )
    query_memory_bytes: int = _count(
        256 * MIB,
        "bytes",
        SQL_BYTES_MIN,
        2**50,
        "Memory limit of one pattern or window query, at most a quarter of the node's memory limit.",
    )
    query_deadline_ms: int = _count(
        600_000, "ms", 100, 86_400_000, "Time for which a pattern or window query may compute before it returns a row."
    )
    sql_memory_bytes: int = _count(
        512 * MIB,
        "bytes",
        SQL_BYTES_MIN,
        2**50,
        "Total memory limit of all SQL statements, at most a quarter of the node's memory limit.",
    )
    sql_deadline_ms: int = _count(
        60_000, "ms", 100, 86_400_000, "Time for which a SQL statement may compute before it returns a row."
    )

    sync_user: str = _text("", "User with which this node delivers its synced topics. Empty means no login.")
    sync_password_file: str = _text("", "File with the password of sync_user. It is read again after a failed login.")
    sync_ca_file: str = _text(
        "", "PEM file with the CA certificates that sync trusts. Empty means those of the operating system."
    )
    sync_bytes_per_s: int = _count(
        0, "bytes/s", 0, 2**40, "Rate limit of this node's deliveries after compression, at least 1000. 0 means none."
    )
    sync_metered: bool = _flag(
        default=False, description="Send one heartbeat a minute for all idle partitions, which delays final results."
    )

    remote_url: str = _text("", "Object store for the history of topics: s3://BUCKET/PREFIX. Empty disables it.")
    remote_endpoint: str = _text(
        "", "URL of the S3 server, such as https://HOST:9000. Empty means AWS_ENDPOINT_URL, or else Amazon S3."
    )
    remote_region: str = _text("", "Region of the bucket. Empty means AWS_REGION, or else us-east-1.")
    remote_cache_bytes: int = _count(
        -1, "bytes", -1, 2**62, "Size of the disk cache for remote reads. -1 means 1/16 of the disk, at most 1 GiB."
    )
    remote_marker_ms: int = _count(
        60_000,
        "ms",
        100,
        3_600_000,
        "Interval of the checks for bucket access and for a copy of the cluster. A new catalog leader waits twice as"
        " long before it deletes objects.",
    )
    remote_reread_days: int = _count(
        0, "days", 0, 3_650, "Period in which every object is downloaded to compare its SHA-256. 0 disables it."
    )
    iceberg_update_ms: int = _count(
        60_000, "ms", 100, 3_600_000, "Minimum interval between updates of a topic's Iceberg table."
    )

    group_session_min_ms: int = _count(
        6_000, "ms", 1, 3_600_000, "Minimum session timeout of a consumer (group.min.session.timeout.ms)."
    )
    group_session_max_ms: int = _count(
        1_800_000, "ms", 1, 86_400_000, "Maximum session timeout of a consumer (group.max.session.timeout.ms)."
    )
    group_rebalance_delay_ms: int = _count(
        0, "ms", 0, 60_000, "Time to wait for more members before the first rebalance of a new group."
    )
    group_members_max: int = _count(1_000, "members", 1, 100_000, "Maximum number of members of a consumer group.")
    offsets_retention_ms: int = _count(
        0,
        "ms",
        0,
        2**53,
        "Time without members and commits after which a consumer group and its offsets are deleted. 0 means never.",
    )
    producer_id_expiration_ms: int = _count(
        604_800_000,
        "ms",
        1_000,
        2**53,
        "Idle time after which a partition forgets an idempotent producer. Keep it above the producers'"
        " delivery.timeout.ms.",
    )
    stop_deadline_ms: int = _count(10_000, "ms", 100, 600_000, "Time allowed for a graceful shutdown after SIGTERM.")

    log_level: str = _text(
        "INFO", "Lowest level that is logged: FATAL, ERROR, WARN, INFO or DEBUG. Kafka's tools can change it."
    )
    log_format: str = _text("text", "Log format: text, or json for one object per line.")
    traces: bool = _flag(
        default=False, description="Trace requests with OpenTelemetry, configured by the OTEL_* variables."
    )


def format_setting(name: str, value: Value) -> str:
    """Format a setting's value as TOML, masking secrets and the credentials in `schema_registry_url`."""
    if not isinstance(value, str):
        return str(value).lower()
    if name in SECRETS and value:
        return '"***"'
    if name == "schema_registry_url" and "@" in value:
        value = f"{value.partition('//')[0]}//***@{value.rpartition('@')[2]}"
    return f'"{value}"'


def find_misspelled_variables(environment: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield each unknown `TIMESPLIT_` variable that resembles a setting's variable, paired with that variable.

    Other unknown variables are ignored, because Kubernetes defines some with this prefix for a service named timesplit.
    """
    known = {f"TIMESPLIT_{f.name.upper()}" for f in fields(Settings)}
    for name in sorted(environment.keys() - known):
        if name.startswith("TIMESPLIT_") and (matches := get_close_matches(name, known, 1, TYPO_SIMILARITY_MIN)):
            yield name, matches[0]


def get_setting_spec(name: str) -> SettingSpec:
    found = next(f for f in fields(Settings) if f.name == name)
    return cast("SettingSpec", found.metadata["meaning"])


def parse_address(text: str, name: str) -> tuple[str, int]:
    """Parse the HOST:PORT value of the setting `name`. Port 0 means any free port. Raises: SettingsError."""
    host, colon, port = text.rpartition(":")
    if not colon or not host or not port.isdecimal() or int(port) > 65_535:
        raise SettingsError(f"{name} must be HOST:PORT, not {text!r}.")
    return host.strip("[]"), int(port)


def parse_advertise(settings: Settings) -> tuple[str, int | None] | None:
    """Parse `advertise` into a host and an optional port, or return None if it is empty. Raises: SettingsError."""
    text = settings.advertise.strip()
    if not text:
        return None
    host, port = text, None
    if not _is_ip(text) and (":" in text or text.startswith("[")):
        if text.endswith("]"):
            host = text.strip("[]")
        else:
            host, port = parse_address(text, "advertise")
            if not port:
                raise SettingsError(f"advertise needs the port that clients connect to, not port 0: {text!r}")
    if _is_ip(host) and ipaddress.ip_address(host).is_unspecified:
        raise SettingsError(f"advertise must be an address that clients can connect to, not the wildcard {host}.")
    if not _is_ip(host) and not _HOST_NAME.fullmatch(host):
        raise SettingsError(f"advertise must be HOST or HOST:PORT, not {text!r}.")
    return host, port


def _is_ip(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def parse_members(settings: Settings) -> dict[int, tuple[str, int]]:
    """Parse `members` into the peer address of each bootstrap member, by node id. Raises: SettingsError."""
    members: dict[int, tuple[str, int]] = {}
    for entry in _split_entries(settings.members):
        number, at, host_port = entry.partition("@")
        if not at or not number.isdecimal() or not 0 < int(number) < 2**31:
            raise SettingsError(f"members must be a comma-separated list of ID@HOST:PEERPORT, not {entry!r}.")
        found = _parse_peer_address(host_port, "members")
        if int(number) in members or found in members.values():
            raise SettingsError(f"members contains the node id or the address of {entry!r} twice.")
        members[int(number)] = found
    return members


def parse_join_addresses(settings: Settings) -> list[tuple[str, int]]:
    """Parse `join` into a list of peer addresses. Raises: SettingsError."""
    return [_parse_peer_address(entry, "join") for entry in _split_entries(settings.join)]


def host_label(settings: Settings) -> str:
    return settings.host or platform.node()


def _split_entries(text: str) -> list[str]:
    return [entry.strip() for entry in text.split(",")] if text.strip() else []


def _parse_peer_address(text: str, name: str) -> tuple[str, int]:
    host, port = parse_address(text, name)
    if not port:
        raise SettingsError(f"{name} needs a port other than 0: {text!r}")
    return host, port
