"""Runs `store.query.mistyped_counter` for queries, and finishes in the background what a query had to leave out."""

import asyncio
import logging
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar
from weakref import WeakKeyDictionary

from raft.errors import RaftError
from raft.tasks import TaskSet, start_task
from store.errors import DamagedRunError, StoreError
from store.inspection.range_warnings import Example, MistypedValues, merge_warnings, warn_uncounted
from store.inspection.topic_warnings import TopicWarning
from store.inspection.value_counts import list_sources
from store.limits.nonblocking import WouldWaitError, before_long_work, without_waiting
from store.model.events import ALL_TIME, TimeRange
from store.model.sources import Source
from store.query.mistyped_counter import MistypedCache, MistypedCounter, select_suspects
from store.query.planner import ScanPlan

from ..errors import ShardingError
from .local_topics import LocalTopic
from .query_snapshots import QuerySnapshots

CACHE_BYTES_MAX: Final = 16 << 20
# The background task does the work of one query in each round.
ROUNDS_MAX: Final = 2_000
ROUND_PAUSE_S: Final = 0.2
READ_ERRORS: Final = (ShardingError, StoreError, RaftError, OSError)

T = TypeVar("T")


class MistypedMonitor:
    """Finds the faults in snapshots of this node's data. The caller must have pinned their runs."""

    def __init__(self, snapshots: QuerySnapshots, tasks: TaskSet, logger: logging.Logger) -> None:
        self._snapshots = snapshots
        self._tasks = tasks
        self._logger = logger
        self._cache = MistypedCache(CACHE_BYTES_MAX)
        self._background = WeakKeyDictionary[LocalTopic, asyncio.Task[None]]()

    async def add_warnings(
        self,
        sampled: list[TopicWarning],
        local: LocalTopic,
        plan: ScanPlan,
        span: TimeRange,
        columns: Collection[str] | None,
    ) -> list[TopicWarning]:
        """Replace the sample's warnings about faults by those of a query's range, unless that cannot be read."""
        try:
            found = await self.find(local, plan, span, columns)
            if plan.schema is None or not (found or sampled):
                return sampled
            has_values = any(one.found_count for one in found)
            total = await self._run(local, partial(_count_events, plan, span)) if has_values else 0
        except READ_ERRORS as error:
            self._logger.warning("Cannot count the mistyped values of topic %r: %s", local.topic.name, error)
            return [*sampled, *warn_uncounted(local.topic.name, plan.schema, columns)]
        return merge_warnings(sampled, found, topic=local.topic.name, schema=plan.schema, columns=columns, total=total)

    async def add_older(self, sampled: Sequence[TopicWarning], local: LocalTopic) -> list[TopicWarning]:
        """Add the faults of a whole topic that are all older than the sample."""
        found: list[TopicWarning] = []
        if local.topic.schema is not None:
            with suppress(*READ_ERRORS), local.history.pin():
                plan = (await self._snapshots.take_local(local, ALL_TIME)).reading
                found = await self.add_warnings([], local, plan, ALL_TIME, None)
        known = {(one.problem, one.attribute) for one in sampled}
        return [*sampled, *(one for one in found if (one.problem, one.attribute) not in known)]

    async def find(
        self, local: LocalTopic, plan: ScanPlan, span: TimeRange, columns: Collection[str] | None
    ) -> list[MistypedValues]:
        """Return the faults that the attributes behind `columns` may have. Raises: the errors of a query."""
        if plan.schema is None or (counter := await self._count(local, plan, span, columns)) is None:
            return []
        is_idle = (task := self._background.get(local)) is None or task.done()
        if counter.is_exhausted and counter.has_advanced and is_idle:
            work = self._count_rest(local, span, columns)
            self._background[local] = self._tasks.add(start_task("count mistyped values", work))
        found: list[MistypedValues] = []
        for name, tally in counter.tallies.items():
            if tally.count or not tally.is_complete:
                example: Example | None = None
                # Retention may have removed the records, which does not change the count.
                with suppress(*READ_ERRORS):
                    example = await self._run(local, partial(counter.explain, local.topic.name, name))
                found.append(MistypedValues(name, tally.count, tally.is_complete, example))
        return found

    async def _count(
        self, local: LocalTopic, plan: ScanPlan, span: TimeRange, columns: Collection[str] | None
    ) -> MistypedCounter | None:
        if (schema := plan.schema) is None or not (suspects := select_suspects(plan.sources)):
            return None
        if not (used := list_sources(schema, columns)):
            return None
        registered = self._snapshots.topics.schemas.registered

        def count(sources: Sequence[Source]) -> MistypedCounter:
            return MistypedCounter(local.topic.topic_id, schema, used, span, registered, self._cache).count(sources)

        return await self._run(local, partial(count, suspects))

    async def _count_rest(self, local: LocalTopic, span: TimeRange, columns: Collection[str] | None) -> None:
        # The next query reports an error, and continues the count.
        with suppress(*READ_ERRORS):
            for _ in range(ROUNDS_MAX):
                await asyncio.sleep(ROUND_PAUSE_S)
                if self._snapshots.topics.find_local(local.topic.topic_id) is not local:
                    return
                with local.history.pin():
                    plan = (await self._snapshots.take_local(local, span)).reading
                    counter = await self._count(local, plan, span, columns)
                if counter is None or not (counter.is_exhausted and counter.has_advanced):
                    return

    async def _run(self, local: LocalTopic, work: Callable[[], T]) -> T:
        # The retry in a thread also reports the damage.
        with suppress(WouldWaitError, DamagedRunError), without_waiting():
            return work()
        return await self._snapshots.run_in_thread(local, work)


def _count_events(plan: ScanPlan, span: TimeRange) -> int:
    if not plan.has_summaries:
        before_long_work()
    return sum(source.summary(span, ()).count for source in plan.sources_in(span))
