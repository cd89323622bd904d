"""`timesplit topics truncate`: empty a topic through Kafka's DeleteRecords, and verify the result."""

import sys
from collections.abc import Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, cast

import click
import orjson

from sharding.api.standby_roles import make_standby_error
from sharding.cluster.view_names import split_view_name
from sharding.topics.configs import get_config, has_events

from ..clients.errors import KafkaError, RetriesExhaustedError, end_sentence
from ..clients.node_address import NodeTarget
from ..clients.node_client import (
    ClientError,
    NodeClient,
    RetriableError,
    RetryingClient,
    Row,
    get_rows,
    get_status,
    make_path,
)
from ..clients.retry import call_with_retry
from .connection_options import node_options, topic_argument
from .tables import show_json

if TYPE_CHECKING:
    from ..clients.kafka import KafkaCluster

CONSEQUENCES: Final = (
    "The topic keeps its settings, schema, ACLs, consumer groups, end offsets and watermark.",
    "Edges and clouds keep their own copies, and existing backup generations keep the records.",
)
VIEW_ADVICE: Final = (
    "Materialized views keep their stored rows, and compute further ones without the deleted records. REFRESH cannot"
    " recompute the truncated time. To start a view anew, run DROP MATERIALIZED VIEW and create it again."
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
        _flush_buffers(client, topic)
        bounds = kafka.fetch_bounds(partitions)
        ends = {index: one.end for (_, index), one in bounds.items()}
        is_stream = _is_stream(description)
        # This precedes the query, so that a transaction that commits in between is not missed by both counts.
        unstable_count = _count_unstable_offsets(kafka, topic, ends) if is_stream else 0
        count = _count_events(client, topic) if is_stream else sum(one.end - one.log_start for one in bounds.values())
        count += unstable_count
        _announce_count(topic, count, unstable_count, is_stream=is_stream)
        _announce_consequences(client, topic)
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
    if description.get("is_standby"):
        raise ClientError(str(make_standby_error(f"truncate {topic}")))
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


def _flush_buffers(client: NodeClient, topic: str) -> None:
    """Commit the inserts that were acknowledged with `ack=buffer`, so that the end offsets include them."""
    try:
        client.request("POST", make_path("topics", topic, "flush"))
    except ClientError as error:
        if get_status(error) != HTTPStatus.FORBIDDEN:
            raise
        click.echo(
            "Warning: Inserts with ack=buffer that are still buffered will be kept, because flushing them needs Read"
            f" or Write on topic {topic}.",
            err=True,
        )


def _count_unstable_offsets(kafka: "KafkaCluster", topic: str, ends: Mapping[int, int]) -> int:
    """Count the offsets from the last stable offset on, which DeleteRecords deletes although no query sees them."""
    stable = kafka.fetch_bounds(((topic, index) for index in ends), is_read_committed=True)
    return sum(max(0, ends[index] - max(one.log_start, one.end)) for (_, index), one in stable.items())


def _count_events(client: NodeClient, topic: str) -> int:
    path = make_path("topics", topic, "aggregate")
    found = client.without_strict_mode().request_object("GET", path, query={"format": "json"})
    return sum(cast("int", row["count"]) for row in get_rows(found, "rows"))


def _announce_count(topic: str, count: int, unstable_count: int, *, is_stream: bool) -> None:
    # Offsets include transaction markers, and aborted or compacted records.
    is_exact = is_stream and not unstable_count
    amount = f"{'' if is_exact else 'up to '}{count:,} {'record' if count == 1 else 'records'}"
    history = ", including its history" if is_stream else ""
    click.echo(f"This deletes {amount} of topic {topic}{history}.", err=True)
    if unstable_count:
        click.echo(
            f"Queries do not show up to {unstable_count:,} of them yet, because they belong to an open transaction or"
            " were written after it began. They are deleted even if it commits.",
            err=True,
        )


def _announce_consequences(client: NodeClient, topic: str) -> None:
    for line in CONSEQUENCES:
        click.echo(line, err=True)
    click.echo(VIEW_ADVICE, err=True)
    try:
        if views := _list_dependent_views(client, topic):
            click.echo(f"These materialized views are computed from {topic}: {', '.join(views)}.", err=True)
    except ClientError as error:
        # Truncating a plain topic needs neither SQL nor the Read permission.
        click.echo(f"The materialized views of {topic} could not be listed: {error}", err=True)
    if _is_synced(client, topic):
        click.echo(SYNC_WARNING, err=True)


def _list_dependent_views(client: NodeClient, topic: str) -> list[str]:
    """Return the readable materialized views that build on a topic, each after its source."""
    statement = "SELECT name, source FROM information_schema.materialized_views ORDER BY name"
    found = client.request_object("GET", "/sql", query={"q": statement, "format": "json"})
    sources = {cast("str", row["name"]): row["source"] for row in get_rows(found, "rows")}
    names = [topic]
    for name in names:
        names.extend(view for view, source in sources.items() if source == name and view not in names)
    return names[1:]


def _is_synced(client: NodeClient, topic: str) -> bool:
    try:
        client.request_object("GET", make_path("topics", topic, "sync"))
    except ClientError as error:
        if get_status(error) == HTTPStatus.NOT_FOUND:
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
    with client.without_strict_mode().stream(make_path("topics", topic, "events"), query) as response:
        unfinished = b""
        for chunk in response.iter_chunks():
            *lines, unfinished = (unfinished + chunk).split(b"\n")
            for line in lines:
                event = cast("Mapping[str, int]", orjson.loads(line))
                if event["_offset"] < ends.get(event["_partition"], 0):
                    raise _make_remainder_error("Queries", topic, event["_partition"], event["_offset"])


def _make_remainder_error(readers: str, topic: str, index: int, offset: int) -> ClientError:
    return ClientError(f"{readers} still see offset {offset} in partition {index} of {topic}. Repeat the command.")
