"""The dependencies and the memory that the steps of one materialized view share. None of it is stored."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Final

import anyio

from raft.tasks import TaskSet
from sharding.access.interfaces import Requester
from sharding.api.materialized import StepQuery, ViewDefinition
from sharding.api.node import NodeApi
from sharding.api.topics import Topic

from ...sql.binding.bindings import HiddenName
from ...sql.service import SqlService
from ..errors import BlockedError
from .lookups import KnownFloors
from .mirror_delays import SettledLimit
from .source_sightings import SourceSightings
from .step_planner import StepBudget
from .unmatched_events import build_counting_query

REPAIR: Final = "To continue, run CREATE OR REPLACE MATERIALIZED VIEW."


@dataclass(slots=True, kw_only=True)
class StepContext:
    """What the steps of one definition share. A node's queries take `turns`, and `lag_ms` is set by each step.

    A range of up to `light_width_ms` needs no turn, because the store computed the last one in a few milliseconds. On a
    busy node, such queries mostly wait for the event loop, and many windows close at the same time.
    """

    node: NodeApi
    sql: SqlService
    turns: asyncio.Lock
    definition: ViewDefinition
    owner: Requester | None
    budget: StepBudget = field(default_factory=StepBudget)
    lag_ms: int | None = None
    busy_s: float = 0.0
    light_width_ms: int = 0
    known_floors: KnownFloors = field(default_factory=KnownFloors)
    settled_limit: SettledLimit = field(default_factory=SettledLimit)
    sightings: SourceSightings = field(default_factory=SourceSightings)
    respelled_names: list[tuple[str, HiddenName]] | None = None
    """The query's names that mean an attribute in another case, with their topics, once a step has needed them."""
    tasks: TaskSet = field(default_factory=TaskSet)
    """The scheduler's tasks, for work that must outlive the runner of this definition."""
    writing: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held during a step or a refresh. Otherwise the commits of steps would keep fencing a long refresh."""
    _counting_query: StepQuery | None = None

    async def prepare_query(self) -> StepQuery:
        """Return the query that the steps run, which also counts the events that an inner join drops."""
        if self._counting_query is None:
            self._counting_query = await build_counting_query(self.sql, self.definition, self.owner)
        return self._counting_query

    @asynccontextmanager
    async def take_turn(self) -> AsyncGenerator[None]:
        """Wait until the node runs no other materialized view's query, and add the time of this one to `busy_s`."""
        async with self.turns:
            started_s = anyio.current_time()
            try:
                yield
            finally:
                self.busy_s += anyio.current_time() - started_s

    def get_source(self) -> Topic:
        """Raises: BlockedError."""
        source = self.node.topics.find(self.definition.source)
        if self.definition.suspension:
            raise BlockedError(self.definition.suspension)
        if source is None or source.topic_id.bytes != self.definition.source_id:
            advice = REPAIR if source else "Create it again, and then run CREATE OR REPLACE MATERIALIZED VIEW."
            raise BlockedError(f"The source {self.definition.source!r} was deleted or recreated. {advice}")
        return source
