"""Keeps one runner for each materialized view that this node leads, and executes their refreshes."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Final
from uuid import UUID
from weakref import WeakValueDictionary

import anyio.to_thread

from raft.tasks import TaskSet, start_service
from sharding.access.interfaces import ANONYMOUS, Requester
from sharding.access.principals import parse_principal
from sharding.api.materialized import RefreshResult, ViewDefinition
from sharding.api.node import NodeApi
from store.model.events import TimeRange

from ...sql.service import SqlService

if TYPE_CHECKING:
    from .step_context import StepContext

LEADER_CHECK_S: Final = 0.5


class ViewScheduler:
    """A node without materialized views runs no timer, and does not import Arrow."""

    def __init__(self, node: NodeApi, sql: SqlService, *, now_ms: Callable[[], int], is_embedded: bool) -> None:
        self._node = node
        self._sql = sql
        self._now_ms = now_ms
        self._is_embedded = is_embedded
        self._tasks = TaskSet()
        self._running: dict[UUID, tuple[ViewDefinition, asyncio.Task[None]]] = {}
        # One query at a time leaves the other query threads to clients.
        self._turns = asyncio.Lock()
        self._changed = asyncio.Event()
        self._writing_locks = WeakValueDictionary[UUID, asyncio.Lock]()

    def start(self) -> None:
        self._tasks.add(start_service("schedule materialized views", self._follow_leaders))

    async def close(self) -> None:
        await self._tasks.close()

    def wake(self) -> None:
        self._changed.set()

    async def _follow_leaders(self) -> None:
        store = self._node.materialized
        unobserve = store.observe(self.wake)
        try:
            while not store.list_definitions():
                await self._wait(None)
            await anyio.to_thread.run_sync(import_module, f"{__package__}.runner")
            while True:
                self._reconcile()
                await self._wait(LEADER_CHECK_S if store.list_definitions() else None)
        finally:
            unobserve()

    async def _wait(self, timeout_s: float | None) -> None:
        self._changed.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._changed.wait()

    def _reconcile(self) -> None:
        store = self._node.materialized
        definitions, names = (
            store.list_definitions(),
            {self._node.topics.get(one).topic_id: one for one in store.list_led()},
        )
        for topic_id, (definition, task) in [*self._running.items()]:
            if topic_id not in names or definitions[names[topic_id]] != definition:
                task.cancel()
                del self._running[topic_id]
                store.report(topic_id.bytes, "", None)
        for topic_id, name in names.items():
            if topic_id not in self._running:
                run = partial(self._run, topic_id, name, definitions[name])
                self._running[topic_id] = definitions[name], self._tasks.add(start_service("materialized view", run))

    async def _run(self, topic_id: UUID, name: str, definition: ViewDefinition) -> None:
        from .runner import ViewRunner

        await ViewRunner(self._make_context(topic_id, definition), topic_id, name, self._now_ms).run()

    async def refresh(self, topic_id: bytes, span: TimeRange) -> RefreshResult:
        """Refresh a view that this node leads. Raises: NotLeaderError, UnknownTopicIdError."""
        from .refresh import refresh_view

        view = self._node.topics.get_by_id(UUID(bytes=topic_id))
        context = self._make_context(view.topic_id, self._node.materialized.list_definitions()[view.name])
        return await refresh_view(context, view.topic_id, span)

    def _make_context(self, topic_id: UUID, definition: ViewDefinition) -> "StepContext":
        from .step_context import StepContext

        owner = Requester(parse_principal(definition.owner), definition.owner_host)
        is_program = self._is_embedded and owner == Requester(ANONYMOUS, "")
        return StepContext(
            node=self._node,
            sql=self._sql,
            turns=self._turns,
            definition=definition,
            owner=None if is_program else owner,
            tasks=self._tasks,
            writing=self._writing_locks.setdefault(topic_id, asyncio.Lock()),
        )
