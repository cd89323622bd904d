"""Strict mode, in which a query fails instead of returning a result that may be wrong or incomplete.

The interface that serves a client applies it. Materialized views and the reads between nodes never see it.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from query.batched_result import BatchedResult
from sharding.api.streams import ResultMetadata
from store.errors import InvalidQueryError, UnreliableResultError
from store.inspection.topic_warnings import TopicWarning
from store.inspection.warning_codes import WarningCode

if TYPE_CHECKING:
    import pyarrow as pa

REJECTION: Final = "Strict mode rejects this result, because it may be wrong or incomplete."
LISTED_GAPS_MAX: Final = 20


def parse_strict(text: str | None, *, default: bool) -> bool:
    """Parse a client's choice, which overrides the node's `default`. Raises: InvalidQueryError."""
    if text is None:
        return default
    if text.lower() not in {"true", "false"}:
        raise InvalidQueryError(f"strict: {text[:100]!r} must be true or false.")
    return text.lower() == "true"


def check_warnings(warnings: Sequence[TopicWarning]) -> None:
    """Raise UnreliableResultError for the first warning that affects the result."""
    for one in warnings:
        if one.affects_result:
            raise UnreliableResultError(f"{REJECTION} {one.message}", one.topic, one.command, one.code)


def check_metadata(meta: ResultMetadata) -> None:
    """Raise UnreliableResultError if some data was unavailable, or if a warning affects the result."""
    for kind, gaps, code in (
        ("writer schemas", meta.freshness.missing_schemas, WarningCode.MISSING_WRITER_SCHEMAS.text),
        ("partitions", meta.freshness.missing_partitions, None),
        ("splits", meta.freshness.incomplete_splits, None),
    ):
        if gaps:
            listed = ", ".join(map(str, gaps[:LISTED_GAPS_MAX]))
            raise UnreliableResultError(
                f"{REJECTION} Some {kind} are unavailable ({listed}). Retry when they are back.", code=code
            )
    check_warnings(meta.warnings)


async def make_strict(result: BatchedResult) -> BatchedResult:
    """Close a result and raise UnreliableResultError, or return one that raises it if a later row gives a reason."""
    try:
        check_metadata(result.meta)
    except UnreliableResultError:
        await result.batches.aclose()
        raise
    return replace(result, batches=_StrictBatches(result))


class _StrictBatches(AsyncGenerator["pa.RecordBatch"]):
    """Unlike a generator function, this closes its source even if it has not started."""

    def __init__(self, result: BatchedResult) -> None:
        self._result = result

    async def asend(self, value: None) -> pa.RecordBatch:
        try:
            batch = await self._result.batches.asend(value)
        except StopAsyncIteration:
            check_warnings(self._result.list_late_warnings())
            raise
        # The client may stop before the end, so a batch that a warning may concern is never handed out.
        check_warnings(self._result.list_late_warnings())
        return batch

    async def athrow(self, *error: Any) -> pa.RecordBatch:  # noqa: ANN401 - as a generator has it
        return await self._result.batches.athrow(*error)

    async def aclose(self) -> None:
        await self._result.batches.aclose()
