"""`timesplit produce`: write each line of standard input to a topic as a record, unchanged, over the Kafka API.

Lines are sent as soon as they arrive, and more are read once those are stored. The producer is idempotent, so each
record is stored exactly once and in input order within its partition, even if the leader changes.
"""

import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from io import BufferedReader
from itertools import count
from typing import Final, NamedTuple, cast

import click

from sharding.topics.partitioner import PARTITIONERS, Partitioner, partition_for_key
from store.model.events import Record
from store.records.batches import encode_batch, validate_batch

from ..clients.errors import RetriesExhaustedError
from ..clients.kafka import KafkaCluster
from ..clients.listener_selection import select_servers
from ..clients.node_address import NodeTarget
from ..clients.node_client import NodeClient, get_rows, make_path
from ..clients.producer import PartitionProducer, group_by_size
from ..clients.topic_partitioner import TopicPartitioner
from ..errors import TimesplitError
from .connection_options import node_options, topic_argument
from .tables import show_json
from .time_options import parse_time_ms

READ_BYTES: Final = 1 << 20
LINE_BYTES_MAX: Final = 64 << 20
BATCH_BYTES_MAX: Final = 512 * 1024
RECORD_OVERHEAD_BYTES: Final = 64


class LineError(TimesplitError):
    """A line is too long or its record was rejected. The lines before it are stored."""


class Line(NamedTuple):
    key: bytes | None
    value: bytes | None


@click.command(name="produce")
@topic_argument
@click.option(
    "--key-separator",
    "-K",
    help="Text that separates the key from the value, such as : in KEY:VALUE. A line without it has no key.",
)
@click.option(
    "--header", "-H", "headers", multiple=True, help="Header to add to every record, as NAME=VALUE. Can be repeated."
)
@click.option(
    "--partition",
    "-p",
    type=click.IntRange(0),
    help="Partition to write to. Default: chosen by key, or round-robin without a key.",
)
@click.option(
    "--partitioner",
    "partitioner_name",
    type=click.Choice(list(PARTITIONERS)),
    help="Hash that maps a key to its partition: murmur2 as in Kafka's Java producer, or crc32 as in librdkafka."
    " Default: the topic's setting partitioner, or the hash of its records, or murmur2.",
)
@click.option(
    "--null",
    "-Z",
    "is_null",
    is_flag=True,
    help="Send empty values as null. In a compacted topic, that deletes the key.",
)
@click.option(
    "--timestamp",
    help="Event time of all records: RFC 3339, epoch milliseconds, or a relative time such as now-15m."
    " Default: the time when each line is read.",
)
@node_options
def command(  # noqa: PLR0913 - one parameter per option
    topic: str,
    *,
    key_separator: str | None,
    headers: tuple[str, ...],
    partition: int | None,
    partitioner_name: str | None,
    is_null: bool,
    timestamp: str | None,
    address: NodeTarget,
    is_json: bool,
) -> None:
    """Write each line of standard input to a topic as a record. Empty lines are skipped."""
    if key_separator == "" or any("=" not in one for one in headers):
        raise click.UsageError("--key-separator must not be empty, and --header must have the form NAME=VALUE.")
    pairs = [(name, value.encode()) for name, _, value in (one.partition("=") for one in headers)]
    timestamp_ms = None if timestamp is None else parse_time_ms(timestamp, "--timestamp")
    client = NodeClient(address)
    description = client.request_object("GET", make_path("topics", topic))
    partition_count = cast("int", description["partitions"])
    if partition is not None and partition >= partition_count:
        raise click.UsageError(f"Topic {topic} has partitions 0 to {partition_count - 1}, not {partition}.")
    configs = cast("Mapping[str, str]", description["configs"] or {})
    bytes_max = int(configs["max.message.bytes"]) if "max.message.bytes" in configs else BATCH_BYTES_MAX
    nodes = get_rows(client.request_object("GET", "/cluster"), "nodes")
    if sys.stdin.isatty():
        click.echo("Enter one record per line. Press Ctrl-D to finish.", err=True)
    with KafkaCluster(select_servers(nodes, client.credentials), "timesplit-produce") as kafka:
        partitioner = TopicPartitioner(client, topic, partitioner_name)
        sender = LineProducer(kafka, topic, partition_count, min(bytes_max, BATCH_BYTES_MAX), partitioner)
        for lines in read_lines(None if key_separator is None else key_separator.encode(), is_null=is_null):
            now_ms = int(time.time() * 1000) if timestamp_ms is None else timestamp_ms
            sender.send([Record(0, now_ms, line.key, line.value, pairs) for line in lines], partition)
    if is_json:
        show_json({"records": sender.stored_count})
    elif int(configs.get("deduplicate.ms", 0)):
        click.echo(f"Sent {sender.stored_count:,} records to {topic}, which drops duplicates (deduplicate.ms).")
    else:
        click.echo(f"Stored {sender.stored_count:,} records in {topic}.")


def read_lines(separator: bytes | None, *, is_null: bool) -> Iterator[list[Line]]:
    """Yield the lines of standard input in groups, as soon as they arrive. Raises LineError if one is too long."""
    pending: list[bytes] = []  # chunks of a line that has not ended yet
    lines = cast("BufferedReader", sys.stdin.buffer)
    while chunk := lines.read1(READ_BYTES):
        head, newline, rest = chunk.partition(b"\n")
        pending.append(head)
        if newline:
            *complete, rest = (b"".join(pending) + newline + rest).split(b"\n")
            pending = [rest]
            yield [_parse_line(one, separator, is_null=is_null) for one in complete if one]
        elif sum(map(len, pending)) > LINE_BYTES_MAX:
            raise LineError(f"A line is longer than {LINE_BYTES_MAX:,} bytes. The lines before it are stored.")
    if last := b"".join(pending):
        yield [_parse_line(last, separator, is_null=is_null)]


def _parse_line(text: bytes, separator: bytes | None, *, is_null: bool) -> Line:
    key, found, value = text.partition(separator) if separator is not None else (b"", b"", text)
    if not found:
        key, value = b"", text
    return Line(key if found else None, None if is_null and not value else value)


class LineProducer:
    """An idempotent producer for a topic, which waits for each partition's acknowledgement in turn."""

    def __init__(
        self,
        kafka: KafkaCluster,
        topic: str,
        partition_count: int,
        batch_bytes_max: int,
        partitioner: Partitioner = partition_for_key,
    ) -> None:
        """Request a producer id. Raises RetriesExhaustedError if that fails."""
        producer = kafka.init_producer()
        self._producers = [PartitionProducer(kafka, (topic, index), producer) for index in range(partition_count)]
        self._batch_bytes_max = batch_bytes_max
        self._partitioner = partitioner
        self._round_robin = count()

    @property
    def stored_count(self) -> int:
        return sum(one.stored_count for one in self._producers)

    def send(self, records: Sequence[Record], partition: int | None = None) -> None:
        """Send records and wait until they are stored. Raises LineError if one is rejected.

        The records without a key all go to one partition, which changes with each call.
        """
        keyless_partition = next(self._round_robin) % len(self._producers)
        by_partition: dict[int, list[Record]] = {}
        for one in records:
            if partition is not None:
                index = partition
            elif one.key is None:
                index = keyless_partition
            else:
                index = self._partitioner(one.key, len(self._producers))
            by_partition.setdefault(index, []).append(one)
        for index, partition_records in by_partition.items():
            try:
                for part in group_by_size([_estimate_size(one) for one in partition_records], self._batch_bytes_max):
                    rows = [
                        one._replace(offset=number)
                        for number, one in enumerate(partition_records[part.start : part.stop])
                    ]
                    content = bytearray(encode_batch(rows, base_offset=0))
                    self._producers[index].send(content, validate_batch(content))
                self._producers[index].finish()
            except RetriesExhaustedError as error:
                stored = f"{self.stored_count:,} records were stored, but the next one failed"
                raise LineError(f"{stored}: {error}") from error


def _estimate_size(record: Record) -> int:
    headers = sum(len(name.encode()) + len(value or b"") for name, value in record.headers)
    return RECORD_OVERHEAD_BYTES + len(record.key or b"") + len(record.value or b"") + headers
