"""What Ctrl-C does to a call in another thread: a query is cancelled, an insert is counted, and a close finishes.

Records that have reached a node cannot be taken back, so an interrupted insert waits for the outcome of the part that
is in flight. The same applies to any other exception from a signal handler, such as SystemExit. No signal handler is
replaced for this, because the program or a native library may have installed its own.
"""

import asyncio
import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, Generic, TypeVar

import anyio
import anyio.to_thread

from sharding.services.inserts import Outcome, Stored

T = TypeVar("T")

OUTCOME_WAIT_S: Final = 5.0
"""How long an interrupted insert waits for the part in flight. A second interrupt ends the wait."""
SIGNAL_CHECK_S: Final = 0.1
"""The longest single wait, because a wait misses a signal that arrives just before it begins or in another thread."""
_OUTCOMES_ATTRIBUTE: Final = "_timesplit_outcomes"

PartResult = tuple[list[Outcome], int]
"""The outcomes of a part's records, and the number of those that are late."""


class CancellableQuery(Generic[T]):
    """A query that can be cancelled before or after it starts. Call both methods in the event loop."""

    def __init__(self, work: Callable[[], Awaitable[T]]) -> None:
        self._work = work
        self._task_scope: anyio.CancelScope | None = None
        self._is_cancelled = False

    async def run(self) -> T:
        if not self._is_cancelled:
            with anyio.CancelScope() as self._task_scope:
                return await self._work()
        raise InterruptedError("The query was cancelled.")

    def cancel(self) -> None:
        self._is_cancelled = True
        if self._task_scope is not None:
            self._task_scope.cancel()


class PendingInsert:
    """Hands the result of one part from the thread that inserts it to the caller, with a single wake-up."""

    def __init__(self) -> None:
        self._result: PartResult | BaseException | None = None
        self._settled = threading.Lock()
        self._settled.acquire()

    def settle(self, result: PartResult | BaseException) -> None:
        """Wake the caller. Only the first result counts, and calls must not be concurrent."""
        if self._result is None:
            self._result = result
            self._settled.release()

    def run(self, start: Callable[[], object]) -> PartResult:
        """Call `start`, which must lead to `settle` instead of raising, and return or raise the result.

        An interrupt is raised with the outcomes attached, if they arrive in time.
        """
        try:
            start()
            while not self._settled.acquire(timeout=SIGNAL_CHECK_S):
                pass
        except BaseException as interrupt:
            if self._result is None:
                with suppress(KeyboardInterrupt):
                    self._settled.acquire(timeout=OUTCOME_WAIT_S)
            if isinstance(self._result, tuple):
                vars(interrupt)[_OUTCOMES_ATTRIBUTE] = self._result[0]
            raise
        assert self._result is not None
        if isinstance(self._result, BaseException):
            raise self._result
        return self._result


def insert_uninterrupted(insert: Callable[[], PartResult]) -> PartResult:
    """Run a blocking insert outside the main thread, where an interrupt would discard the node's response."""
    if threading.current_thread() is not threading.main_thread():
        return insert()
    pending = PendingInsert()

    def work() -> None:
        try:
            pending.settle(insert())
        except BaseException as error:  # noqa: BLE001 - raised to the caller
            pending.settle(error)

    def start() -> None:
        try:
            threading.Thread(target=work, name="timesplit-insert", daemon=True).start()
        except RuntimeError:  # Python starts no thread during its exit.
            work()

    return pending.run(start)


def wait_despite_interrupt(wait: Callable[[], None], abandon: Callable[[], None], cause: BaseException | None) -> None:
    """Repeat a wait that was interrupted, and then raise the interrupt. A second one calls `abandon` instead.

    `cause` is the exception that has led to the wait. If that is Ctrl-C, it counts as the first interrupt.
    """
    try:
        wait()
    except BaseException:
        if isinstance(cause, KeyboardInterrupt):
            abandon()
            raise
        try:
            wait()
        except BaseException:
            abandon()
            raise
        raise


async def finish_despite_cancellation(call: Callable[[], None], abandon: Callable[[], None]) -> None:
    """Run `call` in a thread to its end, and then raise its error, or else a cancellation that arrived meanwhile.

    A shield is not enough, because `asyncio.Task.cancel` ignores it. Timeouts and Ctrl-C in asyncio use that method.
    A second Ctrl-C calls `abandon`, which must make `call` end soon.
    """
    outcome = Future[None]()

    def work() -> None:
        try:
            outcome.set_result(call())
        except BaseException as error:  # noqa: BLE001 - raised to the caller
            outcome.set_exception(error)

    threading.Thread(target=work, name="timesplit-close", daemon=True).start()
    is_interrupted = isinstance(sys.exception(), KeyboardInterrupt)
    cancellation: BaseException | None = None
    with anyio.CancelScope(shield=True):
        while not outcome.done():
            try:
                await anyio.to_thread.run_sync(outcome.exception, abandon_on_cancel=True)
            except KeyboardInterrupt as error:  # Trio raises Ctrl-C in the main task.
                if is_interrupted:
                    abandon()
                is_interrupted = True
                cancellation = error
            except asyncio.CancelledError as error:
                _call_if_second_interrupt(abandon)
                cancellation = error
    outcome.result()
    if cancellation is not None:
        raise cancellation


def _call_if_second_interrupt(call: Callable[[], None]) -> None:
    """Schedule `call` if a second Ctrl-C has cancelled the current asyncio task, as opposed to a timeout.

    `asyncio.run` cancels its task at the first Ctrl-C. The second raises KeyboardInterrupt out of the loop, which then
    runs again to cancel all tasks. Only a callback sees that exception, because the task is handling its own.
    """

    def check() -> None:
        if isinstance(sys.exception(), KeyboardInterrupt):
            call()

    task = asyncio.current_task()
    if task is not None and task.cancelling() > 1:
        task.get_loop().call_soon(check)


@dataclass(slots=True)
class InsertProgress:
    """The outcomes of an insert's completed parts. `sent_count` also includes the records of the part in flight."""

    outcomes: list[Outcome] = field(default_factory=list[Outcome])
    sent_count: int = 0


def note_stored_records(error: BaseException, progress: InsertProgress) -> None:
    """Add a note that says which records an insert had stored when `error` ended it."""
    in_flight: list[Outcome] = vars(error).pop(_OUTCOMES_ATTRIBUTE, [])
    known = [*progress.outcomes, *in_flight]
    is_interrupt = bool(in_flight) or not isinstance(error, Exception)
    if not known and not is_interrupt:
        return
    stored_count = next((row for row, outcome in enumerate(known) if not isinstance(outcome, Stored)), len(known))
    note = f"The first {stored_count} records were stored." if stored_count else "No records were stored."
    unsure_count = progress.sent_count - stored_count
    if is_interrupt and unsure_count:
        note = f"The first {stored_count} records were stored, and the next {unsure_count} may be stored."
    error.add_note(f"timesplit: {note}")
