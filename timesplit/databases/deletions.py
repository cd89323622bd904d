"""`Database.delete`: counts a time range once, and deletes those records with retries."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol, cast

from gateway.http.parameters import QueryParams
from query.deletions.messages import DeletionPreview, DeletionRequest, StartedDeletion
from sharding.errors import NotLeaderError, OffsetNotAvailableError, TimedOutError

from ..clients.deletions import DeletionRun
from ..clients.erasure_progress import Report
from ..clients.retry import call_with_retry
from ..errors import InvalidArgumentError, NodeUnreachableError

Keys = str | bytes | Sequence[str | bytes]
RETRIABLE_ERRORS: Final = (NodeUnreachableError, NotLeaderError, OffsetNotAvailableError, TimedOutError)


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletionResult:
    """The result of `Database.delete`. `count` records were deleted, or would be after a dry run.

    `stored_since_count` of them had arrived after an earlier deletion of their time. `is_over` means that they have
    left the disks of all nodes but the `unreachable_nodes`. Run the `refresh_statements` in order, once any corrected
    records are loaded.
    """

    count: int
    stored_since_count: int
    is_over: bool
    unreachable_nodes: Sequence[int]
    notices: Sequence[str]
    refresh_statements: Sequence[str]


class DeletionNode(Protocol):
    def count_deletion(
        self, topic: str, bounds: QueryParams, keys: Sequence[str | bytes] | None
    ) -> DeletionPreview: ...
    def start_deletion(self, topic: str, request: DeletionRequest) -> StartedDeletion: ...
    def list_erasures(self, topic: str) -> Sequence[Report]: ...


def list_keys(key: Keys | None) -> list[str | bytes] | None:
    """Raises InvalidArgumentError, also for an empty list, which must not come to mean all keys."""
    if key is None:
        return None
    given = cast("object", key)
    keys = [*cast("Sequence[object]", given)] if isinstance(given, list | tuple) else [given]
    if not keys or not all(isinstance(one, str | bytes) and one for one in keys):
        raise InvalidArgumentError(f"key must be text, bytes or a list of those, and not empty, but is {key!r}.")
    return cast("list[str | bytes]", keys)


def prepare_run(node: DeletionNode, topic: str, preview: DeletionPreview) -> DeletionRun:
    what = f"the deletion from {topic!r}"
    return DeletionRun(
        preview,
        lambda request: call_with_retry(what, partial(node.start_deletion, topic, request), RETRIABLE_ERRORS),
        lambda: call_with_retry(what, partial(node.list_erasures, topic), RETRIABLE_ERRORS),
    )


def finish_run(run: DeletionRun, *, should_wait: bool, timeout_s: float) -> None:
    """Raises TimedOutError if some parts were not sent. Any error says how far the deletion has come."""
    try:
        run.run(should_wait=should_wait, timeout_s=timeout_s)
    except BaseException as error:
        error.add_note("All counted records are already hidden." if run.is_hidden else run.describe_rest())
        raise
    if not run.is_hidden:
        raise TimedOutError(f"A part of the deletion was not over after {timeout_s:g} s. {run.describe_rest()}")


def make_result(run: DeletionRun, *, is_dry_run: bool) -> DeletionResult:
    return DeletionResult(
        count=run.preview.count if is_dry_run else run.hidden_count,
        stored_since_count=run.preview.stored_since_count,
        is_over=run.is_over,
        unreachable_nodes=run.unreachable_nodes,
        notices=run.preview.notices,
        refresh_statements=run.preview.refresh_statements,
    )
