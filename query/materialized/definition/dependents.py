"""Reports the materialized views that a change of a topic would drop, blocks, or leaves with outdated rows."""

from collections.abc import Iterator, Mapping, Sequence

from sharding.access.interfaces import Operation, Requester, ResourceType
from sharding.api.materialized import ViewDefinition
from sharding.api.node import NodeApi
from sharding.api.topics import Topic
from sharding.streams.deletion_marks import find_affected, format_refresh
from store.inspection.topic_warnings import TopicWarning, make_warning
from store.inspection.warning_codes import WarningCode
from store.model.events import TimeRange

from ...sql.syntax.quoting import quote_name
from ..errors import DependentViewsError
from .pins import are_equivalent, find_source_change, is_only_widened, list_pins, matches_pins, pin_names


def describe_blocked(node: NodeApi, before: Topic, after: Topic, requester: Requester | None) -> Iterator[str]:
    """Yield a message for each view that reads the topic and cannot continue."""
    for name, one in node.materialized.list_definitions().items():
        pins = list_pins(one).get(before.name)
        if pins is None or is_only_widened(node, one):
            continue
        is_changed = not are_equivalent(pin_names(before, pins), pin_names(after, pins))
        if is_changed and not matches_pins(after, pins):
            remedy = "To continue,"
        elif one.source == before.name and find_source_change(one, after) and not find_source_change(one, before):
            remedy = "Undo the change, or choose another source and"
        else:
            continue
        subject = f"The materialized view {name!r}" if _may_describe(node, requester, name) else "A materialized view"
        yield (
            f"{subject} reads {before.name!r}, and is now blocked, as are any that build on it. {remedy} run CREATE OR"
            " REPLACE MATERIALIZED VIEW with its definition from information_schema.materialized_views. Cast any column"
            " that cannot be widened to its former type."
        )


def list_dependents(definitions: Mapping[str, ViewDefinition], name: str) -> list[str]:
    """Return the views that read a topic, also through others. Each precedes the views that it reads."""
    seen = {name}
    ordered: list[str] = []

    def visit(topic: str) -> None:
        for view, definition in definitions.items():
            if topic in definition.topics and view not in seen:
                seen.add(view)
                visit(view)
                ordered.append(view)

    visit(name)
    return ordered


def make_dependents_error(
    node: NodeApi, name: str, dependents: Sequence[str], requester: Requester | None
) -> DependentViewsError:
    """Return the error of a DROP without CASCADE."""
    names = [repr(view) for view in sorted(dependents) if _may_describe(node, requester, view)]
    hidden_count = len(dependents) - len(names)
    if hidden_count:
        names.append(f"{hidden_count:,} that you may not describe")
    return DependentViewsError(
        f"Cannot drop the materialized view {name!r}, because others depend on it: {', '.join(names)}. To drop them"
        f" too, run: DROP MATERIALIZED VIEW {quote_name(name)} CASCADE"
    )


def _may_describe(node: NodeApi, requester: Requester | None, name: str) -> bool:
    return requester is None or node.access.is_allowed(requester, Operation.DESCRIBE, ResourceType.TOPIC, name)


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
            if _may_describe(node, requester, view):
                statement = format_refresh(view, first_ms, end_ms)
                message = f"The materialized view {view!r} builds on the replaced rows. Next, run: {statement}"
            cause = "a materialized view reads the refreshed one"
            notice = make_warning(WarningCode.VIEW_DELETED_EVENTS, topic=name, cause=cause, message=message)
            notices.append(notice.to_advice())
    return notices
