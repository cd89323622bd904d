"""The history query service: runs pattern and window queries over snapshots of topics."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import AsyncExitStack, nullcontext
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import anyio
import anyio.to_thread

from oscompat.futures import wait_shielded
from raft.tasks import start_awaited
from sharding.api.admission import GuardedBatches, get_ticket
from sharding.api.consistency import FULLY_FRESH, LINEARIZABLE, Consistency, Finality, Freshness
from sharding.api.node import NodeApi
from sharding.api.streams import ResultMetadata, StreamSnapshot
from sharding.api.turns import Turns
from sharding.errors import TimedOutError
from sharding.topics.text_numbers import list_text_numbers
from store.decoding.schema_cache import sort_schema_ids
from store.errors import DamagedPackError, DamagedRunError
from store.limits.nonblocking import cancellable
from store.model.fields import SUB_MILLISECOND_TIMESTAMPS
from store.model.queries import Complete, iter_conditions
from store.model.schema import AttributeType, Schema

from ..batched_result import BatchedResult
from ..checks.checklist import run_checks
from ..checks.reads import ReadDescription
from ..checks.widening import run_with_widening
from ..snapshots import release_snapshots, take_snapshots
from .execution import EventSelection, HistoryExecutor
from .plan import QueryPlan
from .planner import plan_query
from .query_specs import CepQuery, PatternSpec, WindowAggregateSpec
from .syntax_tree import NUMBERS
from .worker_pool import HistoryWorkerPool

if TYPE_CHECKING:
    import pyarrow as pa

TOPICS_MAX: Final = 16


class CepQueryService:
    """Plans and runs history queries, and limits how many run at once."""

    def __init__(self, node: NodeApi, pool: HistoryWorkerPool) -> None:
        self._node = node
        self._pool = pool
        self._turns = Turns(pool.settings.queries_max)
        self._planning = anyio.CapacityLimiter(1)

    async def query(
        self,
        topics: Sequence[str],
        spec: PatternSpec | WindowAggregateSpec,
        selection: EventSelection,
        *,
        by: Sequence[str] = (),
        name: str = "",
        consistency: Consistency = LINEARIZABLE,
    ) -> BatchedResult:
        """Plan a pattern or window query over snapshots of the topics, and return its result as a stream.

        `name` is used in row ids, as in a `cep` app. Raises: InvalidQueryError, and any error of an event query.
        """
        begin = partial(self._begin, topics, spec, selection, by=by, name=name, consistency=consistency)
        return await run_with_widening(self._node, begin, lambda narrow: narrow.batches.aclose())

    async def _begin(
        self,
        topics: Sequence[str],
        spec: PatternSpec | WindowAggregateSpec,
        selection: EventSelection,
        *,
        by: Sequence[str],
        name: str,
        consistency: Consistency,
    ) -> BatchedResult:
        finality = Finality.ALWAYS if selection.complete is Complete.WATERMARK else Finality.NEVER
        (ticket := get_ticket()).watch_erasures(topics)
        by_topic = await take_snapshots(self._node, dict.fromkeys(topics, selection.span), finality, consistency)
        snapshots = [by_topic[topic] for topic in topics]
        try:
            query = CepQuery(
                topics=[*topics],
                attributes=merge_attributes([one.scan_plan.schema for one in snapshots]),
                asked=spec,
                by=[*by],
                name=name,
            )
            plan = await anyio.to_thread.run_sync(plan_query, query, limiter=self._planning)
            for topic in filter(None, map(self._node.topics.find, query.topics)):
                plan.reject_text_order(list_text_numbers(topic.configs, topic.schema))
            executor = HistoryExecutor(query, plan, selection, [one.scan_plan for one in snapshots], self._pool)
            reads = [_describe_read(topic, snapshot, plan, selection) for topic, snapshot in by_topic.items()]
            warnings = await run_checks(self._node, *reads)
        except BaseException:
            release_snapshots(snapshots)
            raise
        rows = _ResultStream(executor, snapshots, self._turns, self._pool.settings.seconds_max)
        return BatchedResult(
            schema=executor.schema,
            batches=GuardedBatches(rows, ticket),
            meta=replace(merge_metadata([one.meta() for one in snapshots]), warnings=[*plan.warnings, *warnings]),
        )

    def close(self) -> None:
        self._pool.close()


class _ResultStream(AsyncGenerator["pa.RecordBatch"]):
    """The result batches of a history query. It holds a concurrency slot from the first read until it is closed."""

    def __init__(
        self,
        executor: HistoryExecutor,
        snapshots: Sequence[StreamSnapshot],
        turns: Turns,
        seconds_max: float,
    ) -> None:
        self._executor = executor
        self._batches = executor.batches()
        self._snapshots = snapshots
        self._turns = turns
        self._ticket = get_ticket()
        self._turn: AsyncExitStack | None = None
        self._thread_limiter = anyio.CapacityLimiter(1)
        self._seconds_max = seconds_max
        self._is_closed = False

    async def asend(self, value: None) -> pa.RecordBatch:
        del value
        if self._is_closed:
            raise StopAsyncIteration
        try:
            async with asyncio.timeout(self._seconds_max):
                if self._turn is None:
                    self._turn = AsyncExitStack()
                    await self._turn.enter_async_context(self._turns.take(self._ticket.user))
                batch = await self._read_next()
        except TimeoutError as error:
            await self.aclose()
            raise TimedOutError(
                f"The query produced no further rows within {self._seconds_max:g} s. Use a shorter time range."
            ) from error
        except BaseException:
            await self.aclose()
            raise
        if batch is None:
            await self.aclose()
            raise StopAsyncIteration
        return batch

    async def athrow(self, kind: Any, error: Any = None, traceback: Any = None) -> pa.RecordBatch:  # noqa: ANN401 - as a generator has it
        await self.aclose()
        raise kind if error is None else error

    async def aclose(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        release_snapshots(self._snapshots)
        self._executor.cancel()
        with anyio.CancelScope(shield=True):
            async with self._turn or nullcontext():
                await anyio.to_thread.run_sync(self._batches.close, limiter=self._thread_limiter)

    def _compute_next(self) -> pa.RecordBatch | None:
        # Killing the worker does not end a wait for another node.
        with cancellable(lambda: self._executor.is_cancelled):
            return next(self._batches, None)

    async def _read_next(self) -> pa.RecordBatch | None:
        """Compute the next batch in a thread, or return None at the end of the result.

        On cancellation, stop the query and wait until the thread has finished.
        """
        task = start_awaited("history search", self._ticket.run_in_thread(self._compute_next))
        try:
            return await wait_shielded(task)
        except (DamagedRunError, DamagedPackError) as error:
            for specific in [one.report_damage(error) for one in self._snapshots]:
                if specific is not None:
                    raise specific from error
            raise
        except asyncio.CancelledError:
            self._executor.cancel()
            with anyio.CancelScope(shield=True):
                await asyncio.wait([task])
            task.exception()  # Mark the exception as retrieved.
            raise


def _describe_read(topic: str, snapshot: StreamSnapshot, plan: QueryPlan, selection: EventSelection) -> ReadDescription:
    deciding = [name for name in plan.reads if name not in plan.shown_only]
    deciding += [condition.attribute for condition in iter_conditions(selection.conditions)]
    return ReadDescription(
        topic=topic,
        snapshot=snapshot,
        snapshot_span=selection.span,
        span=selection.span,
        conditions=selection.conditions,
        columns=list_used_columns(plan, selection),
        list_deciding_columns=lambda: deciding,
    )


def list_used_columns(plan: QueryPlan, selection: EventSelection) -> set[str]:
    filtered = (one.attribute for one in iter_conditions(selection.conditions))
    return {*plan.reads, *(one.name for one in plan.previous), *filtered}


def list_uncast_columns(plan: QueryPlan, selection: EventSelection) -> set[str]:
    """Return the columns that have another use than as the operand of TRY_CAST."""
    filtered = {condition.attribute for condition in iter_conditions(selection.conditions)}
    return (list_used_columns(plan, selection) - plan.cast_only) | filtered


def merge_attributes(schemas: Sequence[Schema | None]) -> Mapping[str, AttributeType]:
    """Merge the attributes of several topics, and omit those whose types conflict, such as number and string."""
    merged = dict[str, AttributeType]()
    conflicting = set[str]()
    for name, kind in ((name, kind) for one in schemas if one is not None for name, kind in one.attributes.items()):
        known = merged.setdefault(name, kind)
        if known is not kind:
            merged[name] = AttributeType.DOUBLE if AttributeType.DOUBLE in {known, kind} else AttributeType.LONG
            if not {known, kind} <= NUMBERS - SUB_MILLISECOND_TIMESTAMPS:
                conflicting.add(name)
    return {name: kind for name, kind in merged.items() if name not in conflicting}


def merge_freshness(metas: Sequence[ResultMetadata]) -> Freshness:
    first = next((one.freshness for one in metas if one.freshness != FULLY_FRESH), FULLY_FRESH)
    missing = sort_schema_ids({schema_id for one in metas for schema_id in one.freshness.missing_schemas})
    return replace(first, missing_schemas=missing) if missing else first


def merge_metadata(metas: Sequence[ResultMetadata]) -> ResultMetadata:
    """Merge the result metadata of several topics, with all `as_of` tokens and the lowest watermark."""
    if len(metas) == 1:
        return metas[0]
    watermarks = [one.watermark_ms for one in metas if one.watermark_ms is not None]
    counts = Counter[str]()
    for one in metas:
        counts.update({name: count for name, count in one.plan.items() if isinstance(count, int)})
    return replace(
        metas[0],
        as_of=",".join(one.as_of for one in metas),
        watermark_ms=min(watermarks) if len(watermarks) == len(metas) else None,
        live_splits=sum(one.live_splits for one in metas),
        historic_splits=sum(one.historic_splits for one in metas),
        plan=counts,
        # The result is incomplete if any of its topics is.
        freshness=merge_freshness(metas),
    )
