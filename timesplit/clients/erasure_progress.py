"""Waits until erasures or deletions are over, by polling a topic's list of erasures."""

import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final, cast

POLL_INTERVAL_S: Final = 1.0
FIRST_POLL_INTERVAL_S: Final = 0.05
TIMEOUT_S: Final = 3_600.0

Report = Mapping[str, object]
"""The progress of an erasure or of one of its nodes, as the HTTP API has it."""
ListErasures = Callable[[], Sequence[Report]]


def wait_for_erasures(
    list_erasures: ListErasures,
    known: Mapping[object, Report],
    listed: Sequence[Report],
    *,
    timeout_s: float,
    on_wait: Callable[[Sequence[Report]], None] = lambda _: None,
) -> dict[object, Report]:
    """Return the latest reports of the `known` erasures, by id, once all are over or the time has run out.

    `listed` is the first result of `list_erasures`.
    """
    latest, deadline_s, pause_s = dict(known), time.monotonic() + timeout_s, FIRST_POLL_INTERVAL_S
    while True:
        if not list_unreachable(*(one for one in listed if not one["is_over"])):
            latest = {erasure_id: _mark_complete(one) for erasure_id, one in latest.items()}
        latest |= {one["id"]: one for one in listed if one["id"] in latest}
        unfinished = [one for one in latest.values() if not one["is_over"]]
        if not unfinished or time.monotonic() >= deadline_s:
            return latest
        on_wait(unfinished)
        time.sleep(min(pause_s, POLL_INTERVAL_S))
        pause_s = min(2 * pause_s, POLL_INTERVAL_S)
        listed = list_erasures()


def get_nodes(erasure: Report) -> Sequence[Report]:
    return cast("Sequence[Report]", erasure["nodes"])


def list_unreachable(*erasures: Report) -> list[int]:
    nodes = [node for erasure in erasures for node in get_nodes(erasure)]
    return sorted({cast("int", node["node_id"]) for node in nodes if not node["is_live"]})


def is_deletion(erasure: Report) -> bool:
    return "from_ms" in erasure


def _mark_complete(erasure: Report) -> Report:
    """Mark an erasure as complete. This is for erasures that no node lists any more."""
    nodes: list[Report] = [{**one, "left": ()} for one in get_nodes(erasure)]
    return {**erasure, "is_over": True, "nodes": nodes}
