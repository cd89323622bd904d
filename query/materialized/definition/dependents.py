"""Reports the materialized views that a change of a topic blocks, or leaves with outdated rows."""

from collections.abc import Iterator

from sharding.access.interfaces import Operation, Requester, ResourceType
from sharding.api.node import NodeApi
from sharding.api.topics import Topic
from sharding.streams.deletion_marks import find_affected, format_refresh
from store.inspection.topic_warnings import TopicWarning, make_warning
from store.inspection.warning_codes import WarningCode
from store.model.events import TimeRange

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


def list_outdated_dependents(
    node: NodeApi, name: str, span: TimeRange, requester: Requester | None
) -> list[TopicWarning]:
    """Return a notice for each view above a refreshed one, in the order in which they must be refreshed."""
    definitions = node.materialized.list_definitions()
    changed = {name: ((span.first_ms, span.end_ms),)}
    names = [name]
    notices: list[TopicWarning] = []
    for source in names:
        for view, definition in definitions.items():
            if definition.source != source or view in changed:
                continue
            [(first_ms, end_ms)] = find_affected(definition.query, changed[source])
            changed[view] = ((first_ms, end_ms),)
            names.append(view)
            message = "Another materialized view builds on the replaced rows, and must be refreshed too."
            if requester is None or node.access.is_allowed(requester, Operation.DESCRIBE, ResourceType.TOPIC, view):
                statement = format_refresh(view, first_ms, end_ms)
                message = f"The materialized view {view!r} builds on the replaced rows. Next, run: {statement}"
            cause = "a materialized view reads the refreshed one"
            notice = make_warning(WarningCode.VIEW_DELETED_EVENTS, topic=name, cause=cause, message=message)
            notices.append(notice.to_advice())
    return notices
