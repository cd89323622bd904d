"""Orders materialized views and their sources in a restore, and restores their definitions and positions.

A position's offsets stay valid only if the restored source has every record below them, because new records reuse the
offsets after the saved ones. A cut therefore reads a position before the ticks and the end offsets of its source.
"""

from collections.abc import Iterable, Mapping
from http import HTTPStatus
from itertools import zip_longest
from uuid import UUID

import msgspec

from sharding.api.backups import SavedView, list_source_chain
from sharding.api.materialized import format_lookup_wait

from ..clients.node_client import ClientError, NodeClient, get_status, make_path
from .errors import is_forbidden
from .layout import SavedTopic
from .topic_loader import TopicLoader


def sort_for_restore(topics: Mapping[str, SavedTopic]) -> list[tuple[str, SavedTopic]]:
    """Put sources first. Dropped materialized views come last, because a cluster may have no room for them."""
    sources = {one.name: one.materialized.source for one in topics.values() if one.materialized}

    def rank(topic: SavedTopic) -> tuple[bool, int]:
        return topic.name in sources and topic.is_deleted, len(list_source_chain(topic.name, sources))

    return sorted(topics.items(), key=lambda item: rank(item[1]))


def restore_view(client: NodeClient, loader: TopicLoader, restored: Iterable[tuple[SavedTopic, str]]) -> list[str]:
    """Make a new topic a materialized view if it was one, and return notes. `restored` has topics and their new ids."""
    if (view := loader.topic.materialized) is None:
        return []
    source_id = next((UUID(new_id).bytes for one, new_id in restored if _is_bound(loader.topic, view, one)), b"")
    body = {"view": msgspec.to_builtins(view.bind(source_id)), "restore_id": loader.restore_id}
    try:
        client.request("POST", make_path("topics", loader.name, "restore", "materialized"), body=body)
    except ClientError as error:
        if get_status(error) not in {HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND} and not is_forbidden(error):
            raise
        return [f"restored as an ordinary topic, which erasures in {view.source} do not reach: {error}"]
    statement = f'CREATE OR REPLACE MATERIALIZED VIEW "{loader.name}"{_format_options(view)} AS ...'
    place = "in information_schema.materialized_views" if view.text else "not in the backup"
    notes = [f"the materialized view is blocked until you run `{statement}` with its query, which is {place}"]
    if view.position.has_started and not source_id:
        notes.append(
            f"it was not saved and restored together with {view.source}, so it will skip any events before"
            " complete_before that it has not read, and set skipped_before"
        )
    return notes


def _format_options(view: SavedView) -> str:
    options: list[str] = []
    if view.delay_ms:
        options.append(f"'delay.ms' = '{view.delay_ms}'")
    lookup_wait = format_lookup_wait(for_mirrors=view.waits_for_mirrors, for_watermarks=view.waits_for_watermarks)
    if lookup_wait != "auto":
        options.append(f"'lookup.wait' = '{lookup_wait}'")
    return f" WITH ({', '.join(options)})" if options else ""


def _is_bound(topic: SavedTopic, view: SavedView, source: SavedTopic) -> bool:
    return (
        UUID(source.topic_id).bytes == view.position.source_id
        and (source.generation, source.saved_ms) == (topic.generation, topic.saved_ms)
        and all(read <= end for read, end in zip_longest(view.position.offsets, source.end_offsets, fillvalue=0))
    )
