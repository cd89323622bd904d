"""The SQL executor: runs the blocking steps of a statement in threads, each with a deadline.

If the deadline passes or the client disconnects, the executor interrupts DuckDB and waits until it has stopped.
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, TypeVar

import anyio
from msgspec.structs import replace

from oscompat.futures import wait_shielded
from raft.tasks import start_awaited
from sharding.api.admission import get_ticket
from sharding.api.streams import StreamSnapshot
from sharding.api.turns import Turns
from sharding.errors import TimedOutError
from store.errors import DamagedPackError, DamagedRunError, InvalidQueryError, QueryTooLargeError
from store.limits.nonblocking import cancellable

from ...snapshots import release_snapshots
from ..syntax.column_hints import find_column_hint
from ..syntax.error_hints import OWN_ERROR_MARK, find_error_hint
from ..syntax.errors import MORE_MEMORY, DuckDbError, SqlEndedError, SqlFault, SqlMemoryError, reject_deep_statements
from .lifecycle import SqlEngine
from .open_results import make_room
from .process import SqlConnection
from .worker_messages import BATCH_ROWS, CHUNK_BYTES, SPILL_LIMIT, Sandbox

if TYPE_CHECKING:
    import pyarrow as pa

INTERRUPT_S: Final = 0.05
ABANDON_S: Final = 10.0
"""How long DuckDB may take to react to an interrupt before the worker process is killed."""
T = TypeVar("T")


class RowSource(Protocol):
    """Rows that the node streams to DuckDB, which reports their errors only as text."""

    def find_cause(self, message: str) -> Exception | None:
        """Return the node's own error behind one of DuckDB's messages, if this source caused it."""
        ...


class Table(RowSource, Protocol):
    """A topic, a view or the matches of a pattern, as DuckDB reads them."""

    def define(self, connection: SqlConnection, name: str) -> None: ...


class Cancellable(Protocol):
    """Work in another process, which an interrupt of DuckDB does not stop."""

    def cancel(self) -> None: ...


class BatchChunk(NamedTuple):
    batches: Sequence[pa.RecordBatch]
    is_last: bool


class StatementExecutor:
    """Runs the steps of one statement on a worker connection, one at a time, each in a thread with a deadline."""

    def __init__(self, engine: SqlEngine, turns: Turns) -> None:
        self.ticket = get_ticket()
        self._row_sources: list[RowSource] = []
        self._snapshots: Sequence[StreamSnapshot] = ()
        self._cancellables: list[Cancellable] = []
        self.connection = SqlConnection(engine.ensure_process)
        self._engine = engine
        self._spill = engine.spill
        self._statement_marks = engine.statement_marks
        self._turns = turns
        self._is_cancelled = False
        self._seconds_max = engine.settings.seconds_max
        self._extra_threads = engine.extra_threads.count
        """It is fixed for the statement, because another number would mean another session."""

    def use_sandbox(self, sandbox: Sandbox) -> None:
        """Run the following steps in this sandbox. Without one, they can open no file."""
        extra_threads = 0 if sandbox.is_serial else self._extra_threads
        self.connection.use_sandbox(replace(sandbox, extra_threads=extra_threads))

    def watch_erasures(self, topics: Sequence[str]) -> None:
        """Have an erasure in one of these topics end the statement and delete its spilled rows.

        Call it before taking the snapshots.
        """
        self.ticket.watch_erasures(topics)
        if self._spill is not None:
            marks = self._statement_marks[self] = {name: self._spill.read_mark(name) for name in topics}
            self.connection.watch_erasures(marks)

    def use_snapshots(self, snapshots: Sequence[StreamSnapshot]) -> None:
        """Read these snapshots from now on, and release the earlier ones."""
        release_snapshots(self._snapshots)
        self._snapshots = snapshots

    def add_row_sources(self, sources: Iterable[RowSource]) -> None:
        """Search these sources for the causes of DuckDB's errors."""
        self._row_sources.extend(sources)

    def cancel_on_interrupt(self, work: Cancellable) -> None:
        """Cancel this work whenever the statement is interrupted, and when it ends."""
        self._cancellables.append(work)

    async def run(self, step: Callable[[SqlConnection], T]) -> T:
        """Run one step of the statement in a thread, once the concurrency limit allows it.

        A caller that is cancelled while it waits for other statements returns immediately.

        Raises: InvalidQueryError, QueryTooLargeError, TimedOutError, SqlMissingError.
        """
        try:
            async with asyncio.timeout(self._seconds_max), self._turns.take(self.ticket.user):
                if self.connection.is_used or self not in self._engine.open_results:
                    await make_room(self._engine, self.ticket)
                self._engine.connected.pop(self, None)
                self._engine.connected[self] = self.ticket
                result = await self._run_in_thread(step)
        except TimeoutError as error:
            raise TimedOutError(
                f"The statement exceeded the time limit of {self._seconds_max:g} s. Narrow the query, or raise"
                " sql_deadline_ms."
            ) from error
        if not self.connection.is_used:
            self._engine.connected.pop(self, None)
        return result

    def open_result(self) -> None:
        """Note that the client decides when the statement continues, so that it may be stopped for its memory."""
        self._engine.open_results.add(self)

    def disconnect(self) -> None:
        """Leave the worker, if the remaining steps do not need it."""
        self.connection.close()
        self._engine.connected.pop(self, None)

    async def _run_in_thread(self, step: Callable[[SqlConnection], T]) -> T:
        """Run a step in a thread. On cancellation, interrupt DuckDB and wait until the thread has finished."""
        task = start_awaited("SQL statement", self.ticket.run_in_thread(self._translate_errors(step)))
        try:
            return await wait_shielded(task)
        except (DamagedRunError, DamagedPackError) as error:
            for specific in [one.report_damage(error) for one in self._snapshots]:
                if specific is not None:
                    raise specific from error
            raise
        except BaseException:
            self._is_cancelled = not task.done()
            with anyio.CancelScope(shield=True):
                until_s = time.monotonic() + ABANDON_S
                # Interrupt repeatedly, because DuckDB ignores an interrupt that arrives just before the query starts.
                while not task.done():
                    self.connection.interrupt()
                    self._cancel_other_work()
                    if time.monotonic() > until_s:
                        self.connection.kill_worker()
                    await asyncio.wait([task], timeout=INTERRUPT_S)
            task.exception()  # Mark the exception as retrieved.
            raise

    def close(self) -> None:
        release_snapshots(self._snapshots)
        self.disconnect()
        self._statement_marks.pop(self, None)
        self._engine.open_results.discard(self)
        self._cancel_other_work()

    def _cancel_other_work(self) -> None:
        for work in self._cancellables:
            work.cancel()

    def _run_and_watch_memory(self, step: Callable[[SqlConnection], T]) -> T:
        """Run a step, and suspend the extra threads if it lacks memory, which can also end the worker."""
        try:
            return step(self.connection)
        except (DuckDbError, SqlEndedError) as error:
            may_lack_memory = isinstance(error, SqlEndedError) or error.fault is SqlFault.MEMORY
            if may_lack_memory and self._extra_threads:
                self._engine.extra_threads.suspend()
            raise

    def _translate_errors(self, step: Callable[[SqlConnection], T]) -> Callable[[], T]:
        def run_step() -> T:
            try:
                with cancellable(lambda: self._is_cancelled), reject_deep_statements():
                    return self._run_and_watch_memory(step)
            except DuckDbError as error:
                message = str(error)
                for source in self._row_sources:
                    if (cause := source.find_cause(message)) is not None:
                        raise cause from error
                if error.fault is SqlFault.MEMORY and SPILL_LIMIT in message:
                    raise QueryTooLargeError(
                        "The statement needs more memory than is available for SQL, and more disk space than it may"
                        f" use for the rest. Narrow the query, free disk space, or {MORE_MEMORY}."
                    ) from error
                if error.fault is SqlFault.MEMORY:
                    raise SqlMemoryError(
                        "The statement needs more memory than is available for SQL. Lists and the partitions of window"
                        f" functions cannot spill to disk. Narrow the query, close cursors, or {MORE_MEMORY}."
                    ) from error
                if error.fault is SqlFault.SIZE:
                    raise QueryTooLargeError(message) from error
                if error.fault is SqlFault.STATEMENT:
                    if len(parts := message.partition("\n")[0].split(OWN_ERROR_MARK)) > 2:
                        raise InvalidQueryError(parts[1]) from error
                    if (hint := find_error_hint(message)) is not None:
                        raise InvalidQueryError(f"{_strip_advice(message).rstrip()}\n{hint}") from error
                    hint = find_column_hint(message, [one.scan_plan.schema for one in self._snapshots])
                    raise InvalidQueryError(_strip_advice(message) + ("" if hint is None else f"; {hint}")) from error
                if error.fault is SqlFault.OWN:
                    self.connection.kill_worker()  # DuckDB is unusable after an internal error.
                raise

        return run_step


def read_chunk(reader: pa.RecordBatchReader | Iterator[pa.RecordBatch]) -> BatchChunk:
    """Read the next chunk of a result: batches up to the first full one, or up to `CHUNK_BYTES`. Blocks.

    A batch that is not full is usually the last one, so reading continues after it to detect the end of the result.
    """
    batches: list[pa.RecordBatch] = []
    size = 0
    while (batch := next(reader, None)) is not None:
        batches.append(batch)
        size += batch.nbytes
        if len(batch) >= BATCH_ROWS or size >= CHUNK_BYTES:
            return BatchChunk(batches, is_last=False)
    return BatchChunk(batches, is_last=True)


def _strip_advice(text: str) -> str:
    """Remove the advice about DuckDB's settings from an error message, and keep the position in the statement."""
    return text.partition("\n\nPossible solutions")[0]
