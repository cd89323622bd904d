"""`AsyncDatabase`: the methods of `Database` as coroutines, for asyncio and trio.

Each call runs in a worker thread, so that it does not block the event loop. A cancelled call keeps running in its
thread, so a cancelled insert may still be stored.
"""

from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Future
from functools import partial, wraps
from types import TracebackType
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

import anyio
import anyio.to_thread

from ..clients.retry import RETRY_TIMEOUT_S
from .database import Database
from .interrupts import finish_despite_cancellation
from .sync import Sync
from .writers.writer import AsyncWriter, Writer

# The most concurrent calls per database. Further calls wait.
CALLS_MAX = 32

P = ParamSpec("P")
T = TypeVar("T")


def _to_async(
    method: Callable[Concatenate[Database, P], T],
) -> "Callable[Concatenate[AsyncDatabase, P], Coroutine[Any, Any, T]]":
    @wraps(method)
    async def call(self: "AsyncDatabase", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self.run(partial(method, self.database, *args, **kwargs))

    return call


def _to_async_sync(
    method: Callable[Concatenate[Database, P], Sync],
) -> "Callable[Concatenate[AsyncDatabase, P], Coroutine[Any, Any, AsyncSync]]":
    @wraps(method)
    async def call(self: "AsyncDatabase", /, *args: P.args, **kwargs: P.kwargs) -> "AsyncSync":
        return AsyncSync(self, await self.run(partial(method, self.database, *args, **kwargs)))

    return call


def _to_async_control(
    method: Callable[Concatenate[Sync, P], T],
) -> "Callable[Concatenate[AsyncSync, P], Coroutine[Any, Any, T]]":
    @wraps(method)
    async def call(self: "AsyncSync", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self.database.run(partial(method, self.sync, *args, **kwargs))

    return call


class AsyncSync:
    """A `Sync` whose methods are awaited. `AsyncDatabase.sync` returns one."""

    def __init__(self, database: "AsyncDatabase", sync: Sync) -> None:
        self.database = database
        self.sync = sync

    status = _to_async_control(Sync.status)
    wait = _to_async_control(Sync.wait)
    pause = _to_async_control(Sync.pause)
    resume = _to_async_control(Sync.resume)
    skip = _to_async_control(Sync.skip)
    remove = _to_async_control(Sync.remove)


class WriterOpener:
    """The result of `AsyncDatabase.writer`. Await it or use it in `async with` to get the writer."""

    def __init__(self, database: "AsyncDatabase", open_writer: Callable[[], Writer]) -> None:
        self._database = database
        self._open_writer = open_writer
        self._opened: AsyncWriter | None = None

    def __await__(self) -> Generator[Any, Any, AsyncWriter]:  # the yield and send types depend on the event loop
        return self._open().__await__()

    async def __aenter__(self) -> AsyncWriter:
        self._opened = await self._open()
        return self._opened

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        assert self._opened is not None
        await self._opened.__aexit__(kind, error, traceback)

    async def _open(self) -> AsyncWriter:
        return AsyncWriter(await self._database.run(self._open_writer), self._database.run)


class AsyncDatabase:
    """A `Database` whose methods are awaited. `timesplit.open_async` and `timesplit.connect_async` return one."""

    def __init__(self, database: Database) -> None:
        self.database = database
        self._limiter = anyio.CapacityLimiter(CALLS_MAX)

    create_topic = _to_async(Database.create_topic)
    topics = _to_async(Database.topics)
    alter_topic = _to_async(Database.alter_topic)
    propose = _to_async(Database.propose)
    delete_topic = _to_async(Database.delete_topic)
    delete = _to_async(Database.delete)
    insert = _to_async(Database.insert)
    flush = _to_async(Database.flush)
    events = _to_async(Database.events)
    aggregate = _to_async(Database.aggregate)
    latest = _to_async(Database.latest)
    sql = _to_async(Database.sql)
    watermark = _to_async(Database.watermark)
    splits = _to_async(Database.splits)
    seal = _to_async(Database.seal)
    sync = _to_async_sync(Database.sync)
    sync_status = _to_async(Database.sync_status)

    def writer(
        self, topic: str, *, time: str | None = None, key: str | None = None, retry_timeout_s: float = RETRY_TIMEOUT_S
    ) -> WriterOpener:
        """Open a writer like `Database.writer`. Await the result, or use it in `async with`."""
        return WriterOpener(
            self, partial(self.database.writer, topic, time=time, key=key, retry_timeout_s=retry_timeout_s)
        )

    async def close(self) -> None:
        """Close the database like `Database.close`. Closing completes even if the caller is cancelled."""
        buffers = self.database._writer_buffers  # noqa: SLF001  # pyright: ignore[reportPrivateUsage] - its twin
        await finish_despite_cancellation(self.database.close, buffers.abandon)

    async def run(self, call: Callable[[], T]) -> T:
        """Run `call` in a worker thread and return its result."""
        return await anyio.to_thread.run_sync(call, abandon_on_cancel=True, limiter=self._limiter)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()


class DatabaseOpener:
    """The result of `open_async` and `connect_async`. Await it or use it in `async with` to get the database."""

    def __init__(self, open_database: Callable[[], Database]) -> None:
        self._open_database = open_database
        self._opened: AsyncDatabase | None = None

    def __await__(self) -> Generator[Any, Any, AsyncDatabase]:  # the yield and send types depend on the event loop
        return self._open().__await__()

    async def __aenter__(self) -> AsyncDatabase:
        self._opened = await self._open()
        return self._opened

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        assert self._opened is not None
        await self._opened.close()

    async def _open(self) -> AsyncDatabase:
        opened = Future[Database]()

        def work() -> Database:
            database = self._open_database()
            opened.set_result(database)
            return database

        try:
            return AsyncDatabase(await anyio.to_thread.run_sync(work, abandon_on_cancel=True))
        except anyio.get_cancelled_exc_class():
            # The caller will never receive the database, so close it to release its data directory.
            opened.add_done_callback(lambda done: done.result().close())
            raise
