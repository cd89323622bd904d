"""Index pruning does not change results: random patterns over runs and live indexes, with and without it."""

import random
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import pairwise
from operator import itemgetter

import pyarrow as pa
import pytest

from query.patterns import execution as search_module
from query.patterns.execution import EventSelection, HistoryExecutor
from query.patterns.messages import FeedEvents
from query.patterns.plan import QueryPlan
from query.patterns.planner import plan_query
from query.patterns.query_specs import CepQuery, PatternSpec, RecognizeSpec, StepWanted
from query.patterns.time_slices import iter_time_slices
from query.patterns.worker_pool import HistorySettings, HistoryWorkerPool
from query.patterns.worker_session import QuerySession
from store.model.events import ALL_TIME, TimeRange
from store.query.planner import ScanPlan, count_in
from tests.store.history import SCHEMA
from tests.store.query.test_event_executor import World, world  # noqa: F401 - a fixture
from tests.support.tiers import sampled

CONDITIONS = (
    "price < {} and symbol = 'S1'",
    "at < first_at + {}",
    "qty > {} or is_buy = false and price > 190",
    "price between {} and 100",
    "symbol in ('S3', 'S15')",
    "not price < 150",
)


class InlineWorker:
    """An in-process replacement for a worker process."""

    has_pending = False

    def begin(self, query: CepQuery, settled_ms: int) -> None:
        self._working = QuerySession(query, settled_ms)

    def feed(self, message: FeedEvents, _: pa.Schema, events: Sequence[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        yield from self._working.feed(message.stream, events, message.until_ms, is_last=message.is_last)
        self.has_pending = self._working.has_pending

    def close(self) -> None: ...


class InlineWorkerPool(HistoryWorkerPool):
    def acquire(self) -> InlineWorker:
        return InlineWorker()

    def release(self, process: InlineWorker, *, is_reusable: bool) -> None: ...


def random_query(rng: random.Random, first_ms: int) -> CepQuery:
    def condition() -> str:
        text = rng.choice(CONDITIONS).format(rng.choice([5, 20, 40, 3_000]))
        return text.replace("first_at", str(first_ms))

    if rng.random() < 0.4:
        define = {name: condition() for name in "abc" if rng.random() < 0.8}
        text = rng.choice(["a b c", "a b* c", "a+ (b | c)", "a b{,3} c?"])
        used = {name: one for name, one in define.items() if name in text}
        spec = RecognizeSpec(pattern=text, define=used, measures={"first": "first(_ts)", "count": "count(*)"}, now_ms=0)
    else:
        hows = ("next", "followed_by", "followed_by_any", "not_next", "not_followed_by")
        steps = [StepWanted(step="a", where=condition())]
        steps += [StepWanted(**{rng.choice(hows): name}, where=condition()) for name in "bc"[: rng.randint(1, 2)]]
        steps = [one for one in steps if one.not_next is None or one is not steps[1]]
        spec = PatternSpec(steps=steps, within=rng.choice(["40ms", "400ms"]), columns=["_offset"])
    return CepQuery(topics=["t"], attributes=SCHEMA.attributes, asked=spec, by=rng.choice([[], ["symbol"]]))


def run_query(query: CepQuery, plan: QueryPlan, reading: ScanPlan) -> list[dict]:
    search = HistoryExecutor(query, plan, EventSelection(span=ALL_TIME), [reading], InlineWorkerPool(HistorySettings()))
    rows = [row for batch in search.batches() for row in batch.to_pylist()]
    # A table has no order.
    return sorted(rows, key=itemgetter("_id")) if isinstance(query.asked, RecognizeSpec) else rows


@pytest.mark.parametrize("seed_count", sampled([6, 20], quick_count=1))
def test_pruning_skips_irrelevant_events_without_changing_results(
    world: World,  # noqa: F811 - the fixture
    monkeypatch: pytest.MonkeyPatch,
    seed_count: int,
) -> None:
    monkeypatch.setattr(search_module, "iter_time_slices", lambda *spec: iter_time_slices(*spec, event_count=400))
    read, read_unpruned, found = [], 0, 0
    for seed in range(seed_count):
        rng = random.Random(seed)
        query = random_query(rng, world.events[0].timestamp_ms)
        plan = plan_query(query)
        pruned, unpruned = world.scan_plan(), world.scan_plan()
        rows = run_query(query, plan, pruned)
        everything = replace(plan, scan_filters=dict.fromkeys(plan.scan_filters), start_filters=None)
        assert rows == run_query(query, everything, unpruned), (seed, query)
        found += len(rows)
        read.append(pruned.counts)
        read_unpruned += unpruned.counts.events
    assert found > seed_count
    assert sum(counts.events for counts in read) < read_unpruned
    assert any(counts.skipped and not counts.row_groups for counts in read), "no query skipped all runs"


def test_ranges_are_contiguous_and_cover_all_events(world: World) -> None:  # noqa: F811 - the fixture
    for span in (ALL_TIME, TimeRange(first_ms=world.events[100].timestamp_ms, end_ms=world.events[4_000].timestamp_ms)):
        found = list(iter_time_slices(world.sources, span, 250))
        assert all(one.end_ms <= other.first_ms for one, other in pairwise(found))
        assert sum(count_in(world.sources, one) for one in found) == count_in(world.sources, span)
        assert max(count_in(world.sources, one) for one in found) <= 1_000
    assert list(iter_time_slices(world.sources, TimeRange(first_ms=5, end_ms=5))) == []
