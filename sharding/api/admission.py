"""The admission of a node's queries. Every query holds a ticket from its start until its last row has been sent.

A ticket stands for a place on a listener, for turns in threads (`turns.py`), and for memory in the node's own process.
It is also the handle by which the node ends a query, whether that is running, waiting or an idle cursor.

Memory is counted in two ways. Code that is about to build something large reserves it first (`reserve_memory`). All
else is measured: growth of the process that the node's components do not explain is charged to the queries that ran
meanwhile, by their CPU time. The memory budget leaves that part out when it restricts writers, so queries must give way
themselves.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections import Counter, deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Generator, Iterable
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import takewhile
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Self, TypeVar

import anyio
import anyio.from_thread

from raft.observers import Observers
from raft.tasks import start_task
from raft.threads import run_slow_work
from store.errors import QueryTooLargeError, SourceChangedError
from store.limits.nonblocking import RESERVED_BYTES_MIN, limited_by
from store.limits.traceback_cleanup import release_locals_on_error

from ..errors import OverloadedError
from .turns import VIEWS, Places, Turns

if TYPE_CHECKING:
    import pyarrow as pa

CEILING_SHARE: Final = 0.87
"""The share of the limit that queries may fill the process to. The rest covers growth between two measurements."""
EVICTION_MARGIN_SHARE: Final = 0.02
"""Queries are ended this far above the ceiling, so that one which stops itself there can still continue in DuckDB."""
SMALL_SHARE: Final = 1 / 32
"""The share of the limit that each user's queries may hold in any state. It also limits one fetch of payloads."""
SCAN_BYTES: Final = 16 << 20
"""The buffers that any query is assumed to need, or half of the small share if that is less."""
MEMORY_WAIT_S: Final = 10.0
RECLAIM_S: Final = 1.0
"""The time that the node gets to empty its caches and to trim its heap."""
MEMORY_POLL_S: Final = 0.05
MEASURE_INTERVAL_S: Final = 0.005
WORK_S_MIN: Final = 1e-6
FREED_HALF_LIFE_S: Final = 20.0
"""Memory of ended queries that does not return, such as that of an imported module, slowly becomes the node's own."""
ROW_COPIES: Final = 4
"""A listener holds a large row about this many times while it encodes it."""
ERASURE_POLL_S: Final = 0.25
RESTARTS_MAX: Final = 2
ERASURE_DELAY_S: Final = 60.0
"""How long a query that erasures have restarted `RESTARTS_MAX` times may delay the end of the next one."""

T = TypeVar("T")
_current: Final = ContextVar["QueryTicket | None"]("query ticket", default=None)


class LedgerMark(NamedTuple):
    """The number that a topic's erasure ledger had before a query took its snapshot."""

    topic_id: bytes
    number: int
    read_number: Callable[[], int]


def find_ticket() -> QueryTicket | None:
    """Return the ticket that this task has opened last or has inherited, unless it is closed."""
    return ticket if (ticket := _current.get()) is not None and ticket.is_open else None


def get_ticket() -> QueryTicket:
    """Return the current ticket, or one without limits for work that no listener has admitted."""
    return find_ticket() or QueryTicket(QueryAdmission(), "", None)


@contextmanager
def without_ticket() -> Generator[None]:
    """Do work that other users' queries wait for, so it must not depend on this query's turns or errors."""
    token = _current.set(None)
    try:
        yield
    finally:
        _current.reset(token)


class QueryAdmission:
    """The open tickets of a node. `measure` returns the size of the process, and a `bytes_max` of 0 is no limit."""

    def __init__(
        self,
        find_mark: Callable[[str], LedgerMark | None] = lambda _: None,
        bytes_max: int = 0,
        measure: Callable[[], int] | None = None,
    ) -> None:
        self.find_mark = find_mark
        self.tickets: dict[QueryTicket, None] = {}
        self.threads = anyio.CapacityLimiter(math.inf)
        self.bytes_max = 0 if measure is None else bytes_max
        self._places: dict[str, Places] = {}
        self._measure: Callable[[], int] = measure or int
        self.on_shortage = Observers[[]]()
        """The memory budget then calls `account`, and frees the memory that it can."""
        self._unexplained_bytes = 0
        self._accounted_s = 0.0
        self.freed_bytes = 0
        """The memory of closed tickets that the allocator has not returned yet."""
        self._returning_bytes = 0
        self._closed_work_s = 0.0

    def open(self, user: str, listener: str = "", limit: int = 0) -> QueryTicket:
        """Admit a query, and make its ticket the task's current one. Raises OverloadedError at a listener's limit."""
        if listener and listener not in self._places:
            self._places[listener] = Places(limit)
        places = self._places.get(listener)
        if places is not None and not places.try_take(user):
            raise OverloadedError(f"The limit of {limit} concurrent {listener} has been reached. Try again later.")
        _current.set(ticket := QueryTicket(self, user, places))
        self.tickets[ticket] = None
        return ticket

    def remove(self, ticket: QueryTicket) -> None:
        del self.tickets[ticket]
        self.freed_bytes += ticket.held_bytes
        self._returning_bytes += ticket.held_bytes
        self._closed_work_s += ticket.work_s

    def list_outdated(self, topic_id: bytes) -> list[int]:
        """End the queries that an erasure has outdated, and return the ledger numbers of those that may finish."""
        for ticket in [*self.tickets]:
            ticket.check_erasures()
        marks = (mark for one in self.tickets if one.error is None for mark in one.marks)
        return [one.number for one in marks if one.topic_id == topic_id and one.read_number() > one.number]

    @property
    def held_bytes(self) -> int:
        return self.freed_bytes + sum(one.held_bytes for one in self.tickets)

    @property
    def wanted_bytes(self) -> int:
        """The memory that queries have reserved or wait for, and do not hold yet."""
        return sum(one.pending_bytes + one.awaited_bytes for one in self.tickets)

    def measure_excess(self) -> int:
        """Return the bytes by which the process exceeds the ceiling. Any thread may call this."""
        return self._measure() - int(CEILING_SHARE * self.bytes_max)

    def measure_room(self) -> int:
        """Return the bytes that can be reserved now, which is negative above the ceiling."""
        return -self.measure_excess() - sum(one.pending_bytes for one in self.tickets)

    def account(self, unexplained_bytes: int, now_s: float) -> None:
        """Charge the change in the memory that the node's components do not explain, and enforce the ceiling."""
        change, self._unexplained_bytes = unexplained_bytes - self._unexplained_bytes, unexplained_bytes
        passed_s, self._accounted_s = max(0, now_s - self._accounted_s), now_s
        self.freed_bytes = int(self.freed_bytes * 0.5 ** (passed_s / FREED_HALF_LIFE_S))
        if change > 0:
            self._charge(change)
        else:
            rest_bytes, self.freed_bytes = max(0, -change - self.freed_bytes), max(0, self.freed_bytes + change)
            kept = max(0, 1 - rest_bytes / max(1, sum(one.held_bytes for one in self.tickets)))
            for one in self.tickets:
                one.held_bytes = int(kept * one.held_bytes)
        self._returning_bytes = min(self.freed_bytes, int(self._returning_bytes * 0.5 ** (passed_s / RECLAIM_S)))
        self._closed_work_s = 0.0
        for one in self.tickets:
            one.work_s = 0.0
        self._evict(self.measure_excess() - int(EVICTION_MARGIN_SHARE * self.bytes_max), 0)

    def _charge(self, size_bytes: int) -> None:
        """Divide growth by the CPU time of queries. If none has reported any, those in a long call share it."""
        weights = {one: one.work_s + WORK_S_MIN * bool(one.thread_count or one.pending_bytes) for one in self.tickets}
        if total_s := sum(weights.values()) + self._closed_work_s:
            self.freed_bytes += int(size_bytes * self._closed_work_s / total_s)
            for one, weight_s in weights.items():
                one.held_bytes += int(size_bytes * weight_s / total_s)

    async def pause(self, ticket: QueryTicket) -> None:
        """Hold up a query that has found the process above the ceiling, unless it is small."""
        self.on_shortage()
        await self.reserve(ticket, 0)
        ticket.raise_error()

    async def reserve(self, ticket: QueryTicket, size_bytes: int) -> None:
        """Wait until the process has room for a query to grow by this much. Raises: QueryTooLargeError."""
        started_s = anyio.current_time()
        while size_bytes > (room_bytes := self.measure_room() + ticket.pending_bytes):
            ticket.raise_error()
            if (own_bytes := self._sum_by_user()[ticket.user] + size_bytes) <= SMALL_SHARE * self.bytes_max:
                break
            others_bytes = self._returning_bytes + sum(one.size_bytes for one in self.tickets) - ticket.size_bytes
            # Of a user's queries that wait for each other, the youngest gives up.
            older = takewhile(lambda one: one is not ticket, self.tickets)
            stuck_bytes = sum(one.size_bytes for one in older if one.awaited_bytes and one.user == ticket.user)
            is_possible = size_bytes <= room_bytes + others_bytes - stuck_bytes
            waited_s = anyio.current_time() - started_s
            if waited_s > (MEMORY_WAIT_S if is_possible else RECLAIM_S):
                raise QueryTooLargeError(
                    f"The query needs {size_bytes >> 20} MiB more of the node's memory, but {max(0, room_bytes) >> 20}"
                    f" MiB are free for queries, and other queries and cursors hold {others_bytes >> 20} MiB. Narrow"
                    " the query, run fewer at once, or raise memory_bytes_max."
                )
            if is_possible and waited_s > RECLAIM_S:
                self._evict(size_bytes - room_bytes, 0 if ticket.user == VIEWS else own_bytes, spared=ticket.user)
            ticket.awaited_bytes = max(1, size_bytes)
            try:
                self.on_shortage()
                await anyio.sleep(MEMORY_POLL_S)
            finally:
                ticket.awaited_bytes = 0
        ticket.reserved_bytes = max(ticket.reserved_bytes, ticket.held_bytes + size_bytes)

    def _sum_by_user(self) -> Counter[str]:
        sizes = Counter[str]()
        for one in self.tickets:
            sizes[one.user] += one.size_bytes if one.error is None else 0
        return sizes

    def _evict(self, lacking_bytes: int, kept_bytes: int, spared: str | None = None) -> None:
        """End the largest queries of the users who hold the most, and more than `kept_bytes`. Views come last."""
        lacking_bytes -= self._returning_bytes + sum(one.size_bytes for one in self.tickets if one.error is not None)
        kept_bytes = max(kept_bytes, int(SMALL_SHARE * self.bytes_max))
        while lacking_bytes > 0:
            sizes = self._sum_by_user()
            users = {user for user, size in sizes.items() if size > kept_bytes and user != spared}
            if not (found := [one for one in self.tickets if one.user in users and one.error is None]):
                return
            victim = max(found, key=lambda one: (one.user != VIEWS, sizes[one.user], one.size_bytes))
            lacking_bytes -= victim.size_bytes
            victim.cancel(
                QueryTooLargeError(
                    f"The query was stopped, because the node needs the {victim.size_bytes >> 20} MiB of memory that it"
                    " held. Narrow the query, keep fewer cursors open, or raise memory_bytes_max."
                )
            )


class QueryTicket:
    """One admitted query. `error` is set once the node has ended it, and `on_cancel` is called at that time."""

    def __init__(self, admission: QueryAdmission, user: str, places: Places | None) -> None:
        self.user = user
        self.is_open = True
        self.error: Exception | None = None
        self.on_cancel: list[Callable[[], object]] = []
        self.marks: list[LedgerMark] = []
        self.held_bytes = self.reserved_bytes = self.awaited_bytes = self.thread_count = 0
        self.work_s = 0.0
        """The CPU time that the query's threads have reported since memory was last measured."""
        self.worked_s = -math.inf
        """The time at which the query's last work in a thread ended."""
        self._admission = admission
        self._places = places
        self._outer = find_ticket()
        self._is_starting = False
        self._checks_from_s = self._measured_s = -math.inf
        self._thread_s = 0.0
        self._timer: asyncio.Handle | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self.is_open:
            self.is_open = False
            self._admission.remove(self)
            self.on_cancel.clear()
            if _current.get() is self:  # A node also serves the parts of its own queries.
                _current.set(self._outer)
            self._outer = None
            if self._timer is not None:
                self._timer.cancel()
            if self._places is not None:
                self._places.release(self.user)

    def cancel(self, error: Exception) -> None:
        if self.error is None:
            self.error = error
            for notify in [*self.on_cancel]:
                notify()

    def check(self) -> None:
        """Call this before rows leave the node. Raises: QueryTooLargeError, SourceChangedError."""
        self.check_erasures()
        self.raise_error()

    def raise_error(self) -> None:
        if self.error is not None:
            # The frames in a traceback hold the query's memory, so the ticket keeps an error that was never raised.
            raise type(self.error)(*self.error.args)

    def interruptible(self) -> InterruptScope:
        """Cancel the enclosed code if the node ends the query, and raise the reason instead."""
        return InterruptScope(self)

    # Erasures.

    def watch_erasures(self, topics: Iterable[str]) -> None:
        """End the query when a key is erased from one of these topics. Call it before taking the snapshots."""
        if self.user != VIEWS:  # An erasure continues into the rows that a materialized view writes.
            self.marks += filter(None, map(self._admission.find_mark, topics))
            if self.marks and self._timer is None:
                # Most queries end before the event loop's next iteration, and a timer costs more than a callback.
                self._timer = asyncio.get_running_loop().call_soon(self._schedule_poll)

    def _schedule_poll(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(ERASURE_POLL_S, self._poll_erasures)

    def _poll_erasures(self) -> None:
        self._schedule_poll()
        self.check_erasures()

    def check_erasures(self) -> None:
        for mark in self.marks:
            if mark.read_number() > mark.number and asyncio.get_running_loop().time() > self._checks_from_s:
                self.cancel(
                    SourceChangedError(
                        "The query was stopped, because records of one of its topics were erased, deleted or refreshed."
                        " Run it again. If that is frequent, divide a long export into time ranges."
                    )
                )
                return

    async def start(self, begin: Callable[[], Awaitable[T]]) -> T:
        """Call `begin`, which sends no rows to the client, and call it again if an erasure ends the query meanwhile.

        So that frequent erasures cannot starve a query, the last attempt continues, and they are not over before it.
        """
        if self._is_starting:
            return await begin()
        self._is_starting = True
        try:
            for _ in range(RESTARTS_MAX):
                try:
                    async with self.interruptible():
                        return await begin()
                except SourceChangedError:
                    if not isinstance(self.error, SourceChangedError):
                        raise
                self.error, self.marks = None, []
            self._checks_from_s = asyncio.get_running_loop().time() + ERASURE_DELAY_S
            async with self.interruptible():
                return await begin()
        finally:
            self._is_starting = False

    # Threads and memory.

    @property
    def pending_bytes(self) -> int:
        return max(0, self.reserved_bytes - self.held_bytes)

    @property
    def size_bytes(self) -> int:
        return max(self.reserved_bytes, self.held_bytes)

    @property
    def fetch_bytes_max(self) -> float:
        return SMALL_SHARE * self._admission.bytes_max or math.inf

    async def reserve(self, size_bytes: int) -> None:
        """Reserve memory until the query's next work in a thread has ended. Raises: QueryTooLargeError."""
        if self._admission.bytes_max:
            await self._admission.reserve(self, size_bytes)

    def check_blocking(self) -> None:
        """Stop growing above the ceiling, even if the event loop is too busy to notice that."""
        self.raise_error()
        if self._admission.bytes_max and (now_s := time.monotonic()) > self._measured_s + MEASURE_INTERVAL_S:
            self._measured_s = now_s
            self._report_work()
            if self._admission.measure_excess() > 0:
                anyio.from_thread.run(self._admission.pause, self)

    def _report_work(self) -> None:
        before_s, self._thread_s = self._thread_s, time.thread_time()
        self.work_s += max(WORK_S_MIN, self._thread_s - before_s)

    def reserve_blocking(self, size_bytes: int) -> None:
        if self._admission.bytes_max:
            self._report_work()
            anyio.from_thread.run(self.reserve, size_bytes)

    def measure_room_blocking(self) -> float:
        if not self._admission.bytes_max:
            return math.inf
        return anyio.from_thread.run_sync(lambda: self._admission.measure_room() + self.pending_bytes)

    async def run(self, turns: Turns, work: Callable[[], T]) -> T:
        """Wait for a turn, and do some of the query's work in a thread."""
        async with turns.take(self.user):
            return await self.run_in_thread(work)

    async def run_in_thread(self, work: Callable[[], T]) -> T:
        """Do some of the query's work in a thread. The caller holds a turn."""

        def run() -> T:
            _current.set(self)
            self._thread_s = time.thread_time()
            try:
                with release_locals_on_error(), limited_by(self):
                    return work()
            finally:
                self._report_work()

        await self.reserve(max(0, min(SCAN_BYTES, int(SMALL_SHARE * self._admission.bytes_max) // 2) - self.held_bytes))
        self.thread_count += 1
        try:
            return await run_slow_work(run, limiter=self._admission.threads)
        finally:
            self.thread_count, self.worked_s = self.thread_count - 1, anyio.current_time()
            self.reserved_bytes *= bool(self.thread_count)


class InterruptScope:
    """The context manager of `QueryTicket.interruptible`. It cancels its task in the way of `asyncio.timeout`."""

    __slots__ = ("_cancelling_count", "_handle", "_has_cancelled", "_task", "_ticket")

    def __init__(self, ticket: QueryTicket) -> None:
        task = asyncio.current_task()
        assert task is not None, "Only a task can be interrupted."
        self._ticket = ticket
        self._task = task
        self._cancelling_count = task.cancelling()
        self._handle: asyncio.Handle | None = None
        self._has_cancelled = False

    async def __aenter__(self) -> None:
        self._ticket.check()
        self._ticket.on_cancel.append(self._interrupt)

    async def __aexit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if self._interrupt in self._ticket.on_cancel:
            self._ticket.on_cancel.remove(self._interrupt)
        if self._handle is not None:
            self._handle.cancel()
        is_only_canceller = self._has_cancelled and self._task.uncancel() <= self._cancelling_count
        if isinstance(error, TimeoutError) or (is_only_canceller and isinstance(error, asyncio.CancelledError)):
            self._ticket.raise_error()

    def _interrupt(self) -> None:
        if asyncio.current_task() is not self._task:  # Otherwise the task raises the error itself, and then cleans up.
            self._handle = self._task.get_loop().call_soon(self._cancel_task)

    def _cancel_task(self) -> None:
        self._has_cancelled = True
        self._task.cancel()


class FinishedBatches(AsyncGenerator["pa.RecordBatch"]):
    """A result that is complete and holds nothing else, so that reading and closing it never wait.

    `check_access` runs before each batch, because access can be revoked while the result is being read.
    """

    def __init__(self, batches: Iterable[pa.RecordBatch], check_access: Callable[[], None]) -> None:
        self._batches = deque(batches)
        self._check_access = check_access

    def take(self) -> pa.RecordBatch:
        if not self._batches:
            raise StopAsyncIteration
        self._check_access()
        return self._batches.popleft()

    def close(self) -> None:
        self._batches.clear()

    async def asend(self, value: None) -> pa.RecordBatch:
        del value
        return self.take()

    async def athrow(self, kind: Any, error: Any = None, traceback: Any = None) -> pa.RecordBatch:  # noqa: ANN401 - as a generator has it
        self.close()
        raise kind if error is None else error

    async def aclose(self) -> None:
        self.close()


class GuardedBatches(AsyncGenerator["pa.RecordBatch"]):
    """The result of a query. It fails when the node ends the query, and then releases its source even if idle."""

    def __init__(self, source: AsyncIterator[pa.RecordBatch], ticket: QueryTicket) -> None:
        self._source: AsyncIterator[pa.RecordBatch] | None = source
        self._ticket = ticket
        self._is_reading = False
        self._closing: asyncio.Task[None] | None = None
        ticket.on_cancel.append(self._abandon)

    async def asend(self, value: None) -> pa.RecordBatch:
        del value
        return await self.__anext__()

    async def __anext__(self) -> pa.RecordBatch:
        source, ticket = self._source, self._ticket
        if source is None:
            ticket.raise_error()
            raise StopAsyncIteration
        self._is_reading = True
        try:
            if type(source) is FinishedBatches:
                ticket.check()
                batch = source.take()
            else:
                async with ticket.interruptible():
                    batch = await anext(source)
                ticket.check()
            row_count = len(batch) or 1
            if batch.get_total_buffer_size() > RESERVED_BYTES_MIN * row_count < batch.nbytes:
                async with ticket.interruptible():
                    await ticket.reserve(ROW_COPIES * batch.nbytes // row_count)
                ticket.check()
        except BaseException:
            await self.aclose()
            raise
        finally:
            self._is_reading = False
        return batch

    async def athrow(self, kind: Any, error: Any = None, traceback: Any = None) -> pa.RecordBatch:  # noqa: ANN401 - as a generator has it
        await self.aclose()
        raise kind if error is None else error

    async def aclose(self) -> None:
        source, self._source = self._source, None
        if type(source) is FinishedBatches:
            source.close()
            return
        if source is None and self._closing is None:
            return
        with anyio.CancelScope(shield=True):
            if self._closing is not None:
                await asyncio.wait([self._closing])
            if isinstance(source, AsyncGenerator):
                await source.aclose()

    def _abandon(self) -> None:
        if not self._is_reading and isinstance(source := self._source, AsyncGenerator):
            self._source, self._closing = None, start_task("ended query", source.aclose())
