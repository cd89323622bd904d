"""Sends the requests of a counted deletion in order, for `timesplit delete` and `Database.delete`.

All parts and all retries have the end offsets of the one count, so records that arrive meanwhile are never deleted.
"""

from base64 import b64encode
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import cast
from urllib.parse import urlencode

from query.deletions.messages import DeletionPreview, DeletionRequest, StartedDeletion
from store.model.timestamps import format_timestamp_ms

from .erasure_progress import ListErasures, Report, get_nodes, list_unreachable, wait_for_erasures


def encode_count_query(bounds: Mapping[str, str], keys: Sequence[str | bytes] | None) -> str:
    named = [("key", key) if isinstance(key, str) else ("key_base64", b64encode(key).decode()) for key in keys or ()]
    return urlencode([*bounds.items(), *named])


@dataclass(slots=True)
class DeletionRun:
    """One deletion's progress, which stays valid after an error. `send` must retry, or fail for good."""

    preview: DeletionPreview
    send: Callable[[DeletionRequest], StartedDeletion]
    list_erasures: ListErasures
    hidden_count: int = 0
    sent_part_count: int = 0
    reports: dict[object, Report] = field(default_factory=dict[object, Report])

    def run(
        self, *, should_wait: bool, timeout_s: float, on_wait: Callable[[Sequence[Report]], None] = lambda _: None
    ) -> None:
        """Send each part once the previous one is over. Stop if one is not over after `timeout_s`."""
        for request in self.preview.requests:
            if not self._are_sent_parts_over:
                return
            started = self.send(request)
            self.sent_part_count += 1
            # The response to a retry has a count of 0, although the first attempt has hidden the records.
            self.hidden_count += request.count if started.ids else 0
            known: dict[object, Report] = {
                erasure_id: {"id": erasure_id, "is_over": False, "nodes": ()} for erasure_id in started.ids
            }
            self.reports |= known
            if should_wait or not self.is_hidden:
                self.reports |= wait_for_erasures(
                    self.list_erasures, known, self.list_erasures(), timeout_s=timeout_s, on_wait=on_wait
                )

    @property
    def is_hidden(self) -> bool:
        return self.sent_part_count == len(self.preview.requests)

    @property
    def is_over(self) -> bool:
        """Whether no reachable node has any of the records in a file that it can search."""
        return self.is_hidden and self._are_sent_parts_over

    @property
    def unreachable_nodes(self) -> list[int]:
        return list_unreachable(*self.reports.values())

    @property
    def _are_sent_parts_over(self) -> bool:
        return all(report["is_over"] for report in self.reports.values())

    def describe_rest(self) -> str:
        """Say how far an unfinished deletion has come."""
        first = format_timestamp_ms(self.preview.requests[self.sent_part_count].from_ms)
        return (
            f"{self.hidden_count:,} of the {self.preview.count:,} records are known to be deleted. To delete the rest,"
            f" repeat the deletion from {first} on, before you load corrected records."
        )


def describe_wait(unfinished: Sequence[Report]) -> str:
    """Say what some deletions that are not over wait for."""
    if node_ids := list_unreachable(*unfinished):
        names = ", ".join(f"node {node_id}" for node_id in node_ids)
        return f"Waiting for nodes that do not respond ({names}). Start, replace or unregister them."
    nodes = [node for erasure in unfinished for node in get_nodes(erasure)]
    remainders = sorted({text for node in nodes for text in cast("Sequence[str]", node["left"])})
    sentence = f"Waiting for the disks: {'; '.join(remainders) or 'final checks'}."
    if any("unsealed" in text for text in remainders):
        return f"{sentence} Events leave the disks once the watermark has passed them and their split is sealed."
    return sentence
