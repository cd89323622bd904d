"""`timesplit topics truncate`: empty a topic through Kafka's DeleteRecords, and verify the result."""

import sys
from collections.abc import Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, cast

import click
import orjson

from sharding.cluster.view_names import split_view_name
from sharding.topics.configs import get_config, has_events

from ..clients.errors import KafkaError, RetriesExhaustedError, end_sentence
from ..clients.http_api import ProblemError
from ..clients.node_address import NodeTarget
from ..clients.node_client import ClientError, NodeClient, RetriableError, RetryingClient, Row, get_rows, make_path
from ..clients.retry import call_with_retry
from .connection_options import node_options, topic_argument
from .tables import show_json

if TYPE_CHECKING:
    from ..clients.kafka import KafkaCluster

CONSEQUENCES: Final = (
    "The topic keeps its settings, schema, ACLs, consumer groups, end offsets and watermark.",
    "Materialized views keep their stored rows, and compute further ones without the deleted records.",
    "Edges and clouds keep their own copies, and existing backup generations keep the records.",
)
SYNC_WARNING: Final = (
    "Warning: This topic is synced. Records that it has not sent yet never reach the cloud. Check"
    " `timesplit sync status` first."
)


@click.command(name="truncate")
@topic_argument
@click.option("--yes", "is_confirmed", is_flag=True, help="Do not ask for confirmation.")
@node_options
def command(topic: str, address: NodeTarget, *, is_confirmed: bool, is_json: bool) -> None:
    """Delete all records of a topic, including its history. Its settings, schema, ACLs and groups stay."""
    from ..clients.kafka_tunnel import open_kafka

    client = RetryingClient(address)
    description = client.request_object("GET", make_path("topics", topic))
    _check_can_truncate(client, topic, description)
    partitions = [(topic, index) for index in range(cast("int", description["partitions"]))]
    with open_kafka(client, client.request_object("GET", "/cluster")) as kafka:
        bounds = kafka.fetch_bounds(partitions)
        ends = {index: one.end for (_, index), one in bounds.items()}
        is_stream = _is_stream(description)
        count = _count_events(client, topic) if is_stream else sum(one.end - one.log_start for one in bounds.values())
        # The offsets of a plain topic include transaction markers, and aborted or compacted records.
        amount = f"{'' if is_stream else 'up to '}{count:,} {'record' if count == 1 else 'records'}"
        _announce(client, topic, amount, is_stream=is_stream)
        if not is_confirmed:
            _confirm(topic)
        if client.request_object("GET", make_path("topics", topic))["topic_id"] != description["topic_id"]:
            raise ClientError(f"Nothing was deleted, because topic {topic} was created anew. Repeat the command.")
        _delete(kafka, topic, ends)
        later_count = _verify_consumers(kafka, topic, ends)
    if is_stream:
        call_with_retry(f"querying {topic}", lambda: _verify_queries(client, topic, ends), (RetriableError,))

    if is_json:
        show_json({"truncated": topic, "count": count, "end_offsets": [*ends.values()], "later_count": later_count})
        return
    click.echo(f"Truncated topic {topic}. Consumers and queries no longer see those records.")
    if later_count:
        click.echo(f"The records that have arrived since the count ({later_count:,}) were kept.")


def _check_can_truncate(client: NodeClient, topic: str, description: Row) -> None:
    if (view := split_view_name(topic)) is not None:
        names = [one["name"] for one in get_rows(client.request_object("GET", "/topics"), "topics")]
        if topic not in names:
            raise ClientError(f"Cannot truncate {topic}, because it is a view. Truncate its topic {view[0]} instead.")
    if description.get("is_mirror"):
        raise ClientError(
            f"Cannot truncate {topic}, because it is a mirror. Delete the records in Kafka, or promote the mirror."
        )
    configs = cast("Mapping[str, str] | None", description["configs"])
    if configs is not None and "delete" not in get_config(configs, "cleanup.policy"):
        raise _make_compacted_error(topic)


def _make_compacted_error(topic: str) -> ClientError:
    return ClientError(
        f"Cannot truncate {topic}, because it is compacted. Set cleanup.policy=compact,delete first, together with"
        " retention.ms=-1 so that no record expires."
    )


def _is_stream(description: Row) -> bool:
    configs = cast("Mapping[str, str] | None", description["configs"])
    return description["schema"] is not None or has_events(configs or {})


def _count_events(client: NodeClient, topic: str) -> int:
    found = client.request_object("GET", make_path("topics", topic, "aggregate"), query={"format": "json"})
    return sum(cast("int", row["count"]) for row in get_rows(found, "rows"))


def _announce(client: NodeClient, topic: str, amount: str, *, is_stream: bool) -> None:
    history = ", including its history" if is_stream else ""
    click.echo(f"This deletes {amount} of topic {topic}{history}.", err=True)
    for line in CONSEQUENCES:
        click.echo(line, err=True)
    if _is_synced(client, topic):
        click.echo(SYNC_WARNING, err=True)


def _is_synced(client: NodeClient, topic: str) -> bool:
    try:
        client.request_object("GET", make_path("topics", topic, "sync"))
    except ClientError as error:
        if isinstance(cause := error.__cause__, ProblemError) and cause.status == HTTPStatus.NOT_FOUND:
            return False
        raise
    return True


def _confirm(topic: str) -> None:
    if not (sys.stdin.isatty() and sys.stderr.isatty()):
        raise ClientError("Nothing was deleted. To truncate the topic without a terminal, repeat this with --yes.")
    click.confirm(f"Truncate topic {topic}?", abort=True, err=True)


def _delete(kafka: "KafkaCluster", topic: str, ends: Mapping[int, int]) -> None:
    from gateway.wire.error_codes import ErrorCode

    from ..clients.kafka import CodedKafkaError

    try:
        # A partition with an empty log is included, because its history can be older than its log start.
        kafka.delete_records(topic, ends)
    except CodedKafkaError as error:
        if error.code is ErrorCode.POLICY_VIOLATION:
            raise _make_compacted_error(topic) from error
        raise
    except RetriesExhaustedError as error:
        raise KafkaError(f"{end_sentence(error)} Some partitions may be empty already. Repeat the command.") from error


def _verify_consumers(kafka: "KafkaCluster", topic: str, ends: Mapping[int, int]) -> int:
    """Check that each log starts at its former end, and return the number of offsets that were written since."""
    bounds = kafka.fetch_bounds((topic, index) for index in ends)
    for (_, index), one in bounds.items():
        if one.log_start < ends[index]:
            raise _make_remainder_error("Consumers", topic, index, one.log_start)
    return sum(one.end - one.log_start for one in bounds.values())


def _verify_queries(client: NodeClient, topic: str, ends: Mapping[int, int]) -> None:
    """Check that a query of the whole stream finds only records that were written after the count."""
    query = {"format": "jsonl", "columns": "_partition,_offset"}
    with client.stream(make_path("topics", topic, "events"), query) as response:
        unfinished = b""
        for chunk in response.iter_chunks():
            *lines, unfinished = (unfinished + chunk).split(b"\n")
            for line in lines:
                event = cast("Mapping[str, int]", orjson.loads(line))
                if event["_offset"] < ends.get(event["_partition"], 0):
                    raise _make_remainder_error("Queries", topic, event["_partition"], event["_offset"])


def _make_remainder_error(readers: str, topic: str, index: int, offset: int) -> ClientError:
    return ClientError(f"{readers} still see offset {offset} in partition {index} of {topic}. Repeat the command.")
