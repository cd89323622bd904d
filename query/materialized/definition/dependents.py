"""Reports the materialized views that a change of a topic blocks."""

from collections.abc import Iterator

from sharding.access.interfaces import Operation, Requester, ResourceType
from sharding.api.node import NodeApi
from sharding.api.topics import Topic

from .pins import find_source_change, list_pins, pin_names


def describe_blocked(node: NodeApi, before: Topic, after: Topic | None, requester: Requester | None) -> Iterator[str]:
    """Yield a message for each view that reads the topic and cannot continue. `after` is None if it was deleted."""
    for name, one in node.materialized.list_definitions().items():
        if (pins := list_pins(one).get(before.name)) is None:
            continue
        if after is None:
            remedy = f"Drop it too, or create {before.name!r} again and then"
        elif pin_names(after, pins) not in (pins, pin_names(before, pins)):
            remedy = "To continue,"
        elif one.source == before.name and find_source_change(one, after) and not find_source_change(one, before):
            remedy = "Undo the change, or choose another source and"
        else:
            continue
        is_shown = requester is None or node.access.is_allowed(requester, Operation.DESCRIBE, ResourceType.TOPIC, name)
        yield (
            f"{f'The materialized view {name!r}' if is_shown else 'A materialized view'} reads {before.name!r}, and is"
            f" now blocked, as are any that build on it. {remedy} run CREATE OR REPLACE MATERIALIZED VIEW with its"
            " definition from information_schema.materialized_views."
            + ("" if after is None else " Cast any column that cannot be widened to its former type.")
        )
