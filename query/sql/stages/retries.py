"""The reasons for which a statement is started again before its client has seen a row.

Each reason counts once, which bounds the attempts. A statement with other types does other work, so it may meet damage
and lack memory once more. An erasure can also end a statement, and `QueryTicket.start` then repeats all of this.
"""

from collections.abc import Awaitable, Callable
from enum import Enum, auto

import anyio
import pyarrow as pa

from sharding.api.admission import QueryTicket
from store.errors import InvalidQueryError, QueryTooLargeError

from ...batched_result import BatchedResult
from ...checks.widening import try_widen
from ...snapshots import is_repairable_damage
from ..engine.earlier_statements import EarlierStatements
from ..engine.open_results import RELEASE_S, make_room_for_retry
from ..sources.fields.source import MisfitError
from ..syntax.errors import SqlEndedError, SqlMemoryError
from .request import SqlContext


class Reason(Enum):
    DAMAGED_FILE = auto()
    """The damage has been reported, so new snapshots read other replicas."""
    EXTRA_THREADS = auto()
    """The statement has run out of memory with extra threads, which are now suspended."""
    NO_MEMORY = auto()
    """Unread results or earlier statements held the worker's memory, and have released it."""
    NARROW_SAMPLE = auto()
    """A record outside the sample needs a wider type for an undeclared field, so all records are checked."""
    WIDENED_ATTRIBUTE = auto()
    """The statement's warnings have made a guessed attribute wider."""


def _mark_used(reason: Reason, used: set[Reason]) -> None:
    if reason in {Reason.NARROW_SAMPLE, Reason.WIDENED_ATTRIBUTE}:
        used.difference_update((Reason.DAMAGED_FILE, Reason.NO_MEMORY))
    used.add(reason)


class Retries:
    """Repeats one statement.

    `is_announced` means that the client already has the result's types, which must then not change. A step of a
    materialized view must keep the types of its definition, so it widens attributes itself.
    """

    def __init__(self, context: SqlContext, ticket: QueryTicket, *, is_announced: bool, is_step: bool) -> None:
        self._context = context
        self._ticket = ticket
        self._is_announced = is_announced
        self._is_step = is_step

    async def run(self, attempt: Callable[[bool], Awaitable[BatchedResult]]) -> BatchedResult:
        """Return the result of the first attempt that leaves no reason. It is told whether to check all records."""
        used: set[Reason] = set()
        narrow_schema: pa.Schema | None = None
        while True:
            earlier = EarlierStatements(self._context.engine, self._ticket)
            has_extra_threads = self._context.engine.extra_threads.count > 0
            try:
                result = await attempt(Reason.NARROW_SAMPLE in used)
            except Exception as error:
                reason = self._find_reason(error, had_extra_threads=has_extra_threads)
                if reason is None or reason in used:
                    raise
                if reason is Reason.NO_MEMORY and not await self._make_room(earlier):
                    raise
                if reason is Reason.EXTRA_THREADS:
                    await anyio.sleep(RELEASE_S)
                _mark_used(reason, used)
                continue

            if Reason.WIDENED_ATTRIBUTE in used:
                return await self._check_announced(result, narrow_schema)
            has_warnings_to_act_on = bool(result.meta.warnings) and not self._is_step
            if not has_warnings_to_act_on or not await self._widen(result):
                return result
            _mark_used(Reason.WIDENED_ATTRIBUTE, used)
            narrow_schema = result.schema

    def _find_reason(self, error: Exception, *, had_extra_threads: bool) -> Reason | None:
        if is_repairable_damage(error):
            return Reason.DAMAGED_FILE
        has_lost_threads = had_extra_threads and not self._context.engine.extra_threads.count
        if has_lost_threads and isinstance(error, QueryTooLargeError | SqlEndedError):
            return Reason.EXTRA_THREADS
        if isinstance(error, SqlMemoryError):
            return Reason.NO_MEMORY
        if isinstance(error, MisfitError) and error.can_widen and not self._is_announced:
            return Reason.NARROW_SAMPLE
        return None

    async def _make_room(self, earlier: EarlierStatements) -> bool:
        return await make_room_for_retry(self._context.engine, self._ticket) or await earlier.wait()

    async def _widen(self, result: BatchedResult) -> bool:
        """Return whether an attribute has widened. The result is closed unless it is still right."""
        is_kept = False
        try:
            is_kept = not await try_widen(self._context.node, result.meta.warnings)
        finally:
            if not is_kept:
                await result.batches.aclose()
        return not is_kept

    async def _check_announced(self, result: BatchedResult, narrow_schema: pa.Schema | None) -> BatchedResult:
        if self._is_announced and result.schema != narrow_schema:
            await result.batches.aclose()
            raise InvalidQueryError(
                "A first fraction has made a long attribute a double since the result's types were sent. Run the"
                " statement again."
            )
        return result
