"""The limits and timeouts of the Kafka listener."""

from dataclasses import dataclass

KIB = 1024
MIB = 1024 * KIB

READ_BUFFER_BYTES = 128 * KIB
LARGE_FRAME_BYTES = 16 * KIB


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaSettings:
    """Limits and timeouts for the listener, its connections and its requests."""

    frame_bytes_max: int = 100 * MIB
    """The largest frame that a client may send (Kafka's socket.request.max.bytes). More closes the connection."""
    frame_budget_bytes: int = 256 * MIB
    """The memory for all large frames that are incomplete or in flight. Further frames wait until some is released."""
    frame_deadline_ms: int = 30_000
    """The time in which a started frame must arrive completely. It limits how long a slow sender ties up memory."""
    frame_progress_bytes: int = 64 * KIB
    """While others wait for memory, a connection is closed if its large frame grows by less than this per sweep."""
    idle_deadline_ms: int = 600_000
    """A connection that sends or reads nothing for this long is closed (Kafka's connections.max.idle.ms)."""
    unread_budget_bytes: int = 256 * MIB
    """The memory for responses that clients have not read yet. Fetch responses shrink as it fills up."""
    slow_reader_deadline_ms: int = 30_000
    """While half of `unread_budget_bytes` is in use, a client that reads nothing for this long is disconnected."""
    sweep_ms: int = 1_000
    """The interval at which timeouts are checked, and so their granularity. Requests need no timers for them."""

    connections_max: int = 4_096
    """The limit on open connections. Each uses a file descriptor and about 4 KiB, or about 50 KiB with TLS."""
    connections_per_ip_max: int = 2_048
    """The limit on open connections from one IP address."""
    accept_backlog: int = 1_024
    """The number of connections that the kernel may queue before they are accepted."""
    inflight_requests_max: int = 64
    """The in-flight requests per connection at which reading stops. It exceeds all client defaults (5 to 10)."""
    turn_us: int = 2_000
    """The least time after which a long request, or the pipelined requests of all connections, yield to other work."""
    slow_requests_max: int = 8_192
    """The limit on concurrent handler coroutines: one per connection, most of them waiting for a rebalance."""
    large_requests_max: int = 8
    """The limit on concurrent requests above 16 KiB, each of which may use 30 MiB when decoded.

    Produce, Fetch, JoinGroup and SyncGroup are exempt.
    """
    write_buffer_bytes_max: int = 64 * KIB
    """The unsent response bytes above which a connection starts no new request."""

    fetch_bytes_max: int = 55 * MIB
    """The size limit of a Fetch response (Kafka's fetch.max.bytes). A single batch may exceed it."""
    fetch_state_bytes: int = 64 * MIB
    """The memory for what connections remember between fetches, including fetch sessions."""
    fetch_wait_ms_max: int = 30_000
    """The longest time that a Fetch waits for data, which bounds how long its state is kept."""
    produce_wait_ms_max: int = 60_000
    """The longest time that a Produce waits for its commit before REQUEST_TIMED_OUT, whatever its own timeout is."""
    batch_checkers: int = 2
    """The number of large batches validated concurrently, each in a thread and decompressed to at most 128 MiB."""
    admin_topics_max: int = 10_000
    """The limit on topics per CreateTopics, CreatePartitions or DeleteTopics request. Each is a replicated command."""
    listed_partitions_max: int = 2_000
    """The limit on partitions per DescribeTopicPartitions response (Kafka's max.request.partition.size.limit)."""

    def __post_init__(self) -> None:
        assert self.frame_bytes_max <= self.frame_budget_bytes, "frame_bytes_max exceeds frame_budget_bytes."
        assert self.frame_bytes_max > LARGE_FRAME_BYTES, (
            "frame_bytes_max must be above 16 KiB, or ordinary requests are rejected."
        )
        assert self.sweep_ms <= self.frame_deadline_ms, "frame_deadline_ms is shorter than sweep_ms."
        assert self.inflight_requests_max >= 1, "inflight_requests_max must be at least 1."


# A small frame and its length prefix must always fit into the shared read buffer.
assert LARGE_FRAME_BYTES + 4 < READ_BUFFER_BYTES
