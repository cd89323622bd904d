"""`timesplit bench`: measure the throughput and latency of a cluster from this machine, using temporary topics."""

import secrets
import signal
from collections.abc import Callable, Generator, Mapping
from contextlib import closing
from dataclasses import replace

import click

from ..bench.queries import SCHEMA, measure_queries, produce_events
from ..bench.temporary_topic import temporary_topic
from ..bench.workloads import BenchResult, Workload
from ..clients.http_api import HttpClient, ProblemError
from ..clients.listener_selection import Servers, select_servers
from ..clients.node_address import NodeTarget
from ..clients.node_client import ClientError, NodeClient, get_rows
from .connection_options import node_options
from .tables import show_json, show_table

QUERY_TIMEOUT_S = 120.0
ACKS: Mapping[str, int] = {"all": -1, "1": 1}
# Scripts select the rows of --json by these released names.
JSON_NAMES: Mapping[str, str] = {"query": "question"}
COLUMNS: Mapping[str, str] = {
    "what": "workload",
    "records_per_s": "records/s",
    "mb_per_s": "MB/s",
    "median_ms": "median ms",
    "p99_ms": "p99 ms",
    "most_ms": "max ms",
}


@click.command(name="bench")
@click.option(
    "--bootstrap-server",
    help="HOST:PORT of any Kafka broker to benchmark for comparison. The query benchmark is then skipped.",
)
@click.option("--topic", help="Name of the temporary topic. Default: a random name.")
@click.option("--partitions", type=click.IntRange(1, 256), default=1, show_default=True, help="Number of partitions.")
@click.option(
    "--replication-factor", type=click.IntRange(1, 15), help="Replicas per partition. Default: the cluster's setting."
)
@click.option(
    "--connections",
    type=click.IntRange(1, 64),
    help="Number of concurrent producer connections. Default: one per partition.",
)
@click.option("--size", type=click.IntRange(1, 1 << 19), default=100, show_default=True, help="Record size in bytes.")
@click.option(
    "--batch-size", type=click.IntRange(1, 1 << 19), default=1 << 16, show_default=True, help="Batch size in bytes."
)
@click.option(
    "--acks", type=click.Choice(list(ACKS)), default="all", show_default=True, help="The producer's acks setting."
)
@click.option(
    "--seconds", type=click.FloatRange(0.1, 600), default=5.0, show_default=True, help="Duration of each workload."
)
@node_options
def command(  # noqa: PLR0913 - one parameter per option
    *,
    bootstrap_server: str | None,
    topic: str | None,
    partitions: int,
    replication_factor: int | None,
    connections: int | None,
    size: int,
    batch_size: int,
    acks: str,
    seconds: float,
    address: NodeTarget,
    is_json: bool,
) -> None:
    """Benchmark producing, consuming and querying on temporary topics. A workload writes at most 4 GiB."""
    # Treat SIGTERM like Ctrl-C, so that the temporary topic is still deleted.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    name = topic or f"timesplit-bench-{secrets.token_hex(4)}"
    client, servers = _connect(address, bootstrap_server)
    workload = Workload(
        servers=servers,
        topic=name,
        partitions=partitions,
        connections=connections or min(partitions, 64),
        acks=ACKS[acks],
        record_bytes=size,
        batch_bytes=batch_size,
        seconds=seconds,
    )
    found: list[dict[str, object]] = []
    with closing(_iter_workloads(workload, replication_factor or -1, client)) as workloads:
        for what, measure in workloads:
            if not is_json:
                click.echo(f"{what} …", err=True)
            found.append(_make_row(JSON_NAMES.get(what, what) if is_json else what, measure()))
    if is_json:
        show_json({"measured": found})
    else:
        show_table([{heading: row[key] for key, heading in COLUMNS.items()} for row in found])


def _connect(address: NodeTarget, bootstrap_server: str | None) -> tuple[HttpClient | None, Servers]:
    """Return the HTTP client for queries (None with --bootstrap-server) and the Kafka listeners.

    Raises ClientError or SettingsError.
    """
    if bootstrap_server is not None:
        host, _, port = bootstrap_server.rpartition(":")
        if not host or not port.isdecimal():
            raise click.UsageError(f"--bootstrap-server must be HOST:PORT, not {bootstrap_server!r}.")
        return None, select_servers((), replace(address.load_credentials(), servers=bootstrap_server))
    node_client = NodeClient(address)
    nodes = get_rows(node_client.request_object("GET", "/cluster"), "nodes")
    return HttpClient(address.url, QUERY_TIMEOUT_S, node_client.credentials), select_servers(
        nodes, node_client.credentials
    )


def _iter_workloads(
    workload: Workload, replication_factor: int, client: HttpClient | None
) -> Generator[tuple[str, Callable[[], BenchResult]]]:
    """Yield the name and the function of each workload, keeping its temporary topic for as long as it runs."""
    servers, name = workload.servers, workload.topic
    with temporary_topic(servers, name, partitions=workload.partitions, replication_factor=replication_factor):
        yield "write", workload.write
        yield "read", workload.read
        yield "write one by one", workload.write_one_by_one
        yield "from writer to reader", workload.measure_end_to_end
    if client is None:
        return
    query_topic = f"{name}-events"
    with temporary_topic(servers, query_topic, partitions=1, replication_factor=replication_factor, schema=SCHEMA):
        produce_events(servers, query_topic)
        yield "query", lambda: _measure_queries(client, query_topic, workload.seconds)


def _measure_queries(client: HttpClient, topic: str, seconds: float) -> BenchResult:
    try:
        return measure_queries(client, topic, seconds)
    except ProblemError as error:
        raise ClientError(str(error)) from error


def _make_row(what: str, found: BenchResult) -> dict[str, object]:
    has_records = found.records > 0 and found.seconds > 0
    return {
        "what": what,
        "records_per_s": round(found.records / found.seconds) if has_records else None,
        "mb_per_s": float(f"{found.bytes / found.seconds / 1e6:.3g}") if has_records else None,
        "median_ms": found.compute_latency_ms(0.5),
        "p99_ms": found.compute_latency_ms(0.99),
        "most_ms": found.compute_latency_ms(1),
    }
