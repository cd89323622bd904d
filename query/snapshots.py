"""Snapshots of the topics that a SQL statement, a pattern query or a window query reads.

Any node takes a snapshot of any topic. The exception is a cluster that does not use data format 7 yet, where a query
is redirected to a node that has replicas of all its topics.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import TypeVar

from sharding.api.consistency import LINEARIZABLE, Consistency, Finality
from sharding.api.node import NodeApi
from sharding.api.streams import StreamApi, StreamSnapshot
from sharding.errors import NotReplicatedHereError
from sharding.services.stream_access import open_stream
from store.errors import DamagedPackError, DamagedRunError, InvalidQueryError
from store.model.events import TimeRange
from store.model.queries import Filter

T = TypeVar("T")


async def take_snapshots(
    node: NodeApi,
    spans: Mapping[str, TimeRange],
    finality: Finality,
    consistency: Consistency = LINEARIZABLE,
    conditions: Sequence[Filter] = (),
) -> dict[str, StreamSnapshot]:
    """Take a snapshot of each topic for its time range, and return them by topic. The caller releases them.

    Raises: the errors of an event query, and before data format 7 those of `make_redirect_error`.
    """
    streams: dict[str, StreamApi] = {}
    try:
        for topic in spans:
            streams[topic] = await open_stream(node, topic)
    except NotReplicatedHereError as error:
        raise make_redirect_error(error, {name: _find_hosts(node, name) for name in spans}, node.node_id) from error
    found: dict[str, StreamSnapshot] = {}
    try:
        for topic, span in spans.items():
            found[topic] = await streams[topic].take_snapshot(
                span, consistency=consistency, finality=finality, conditions=conditions
            )
    except BaseException:
        release_snapshots(found.values())
        raise
    return found


def release_snapshots(snapshots: Iterable[StreamSnapshot]) -> None:
    for one in snapshots:
        one.release()


async def retry_after_damage(start_query: Callable[[], Awaitable[T]]) -> T:
    """Start a query, and start it once more if it found a damaged file of which other replicas may have a copy.

    The damage has been reported by then, so the new snapshots read those replicas.
    """
    try:
        return await start_query()
    except NotReplicatedHereError as error:
        if not is_repairable_damage(error):
            raise
    return await start_query()


def is_repairable_damage(error: Exception) -> bool:
    return isinstance(error, NotReplicatedHereError) and isinstance(error.__cause__, DamagedRunError | DamagedPackError)


def _find_hosts(node: NodeApi, name: str) -> frozenset[int]:
    """Return the nodes that have replicas of all partitions of a topic."""
    topic = node.topics.get(name)
    replicas = [node.partitions.get_leader(topic, index)[2] for index in range(topic.partition_count)]
    return frozenset(replicas[0]).intersection(*replicas)


def make_redirect_error(error: NotReplicatedHereError, hosts: Mapping[str, AbstractSet[int]], own_id: int) -> Exception:
    """Return the error that names the nodes with all of a query's topics, or that says that there are none.

    `hosts` maps each topic to the nodes that have all of its partitions.
    """
    common = set[int].intersection(*map(set[int], hosts.values()))
    if len(hosts) < 2 or own_id in common:
        return error
    if common:
        return NotReplicatedHereError(f"one of the topics {', '.join(hosts)}", sorted(common))
    return InvalidQueryError(
        f"No node has replicas of all of the topics {', '.join(hosts)}, and a query can read from other nodes only"
        " when the cluster uses data format 7. Finish upgrading all nodes."
    )
