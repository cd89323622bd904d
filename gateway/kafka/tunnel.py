"""Serves single Kafka requests that arrive over HTTP, for backups and restores that cannot reach a Kafka listener.

They run through the same handlers as on a listener, and thus have the same ACLs, isolation and quotas. The HTTP route
authenticates the client. No state outlives a request, so there is no connection to mute, and a quota delays the
response instead.
"""

import asyncio
from collections.abc import Coroutine
from types import CoroutineType
from typing import Final, cast

from raft.tasks import TaskSet, start_awaited
from sharding.access.interfaces import Requester
from sharding.errors import InvalidRequestError, TimedOutError

from ..wire.errors import MalformedError
from ..wire.sliced_fetch import SlicedRequest
from .context import PENDING, RequestContext, ServerContext
from .dispatch import API_TABLE, read_request
from .errors import MalformedFrameError, UnknownRequestError
from .fetch.state import FetchState
from .listener import PLAIN_LISTENER
from .pending_retries import PendingRetries
from .quotas import RequestUsage
from .redirect_limiter import RedirectLimiter
from .stale_positions import StalePositions

APIS: Final = (
    "describe_configs",
    "fetch",
    "find_coordinator",
    "list_offsets",
    "metadata",
    "offset_commit",
    "offset_fetch",
)
FETCH_BYTES_MAX: Final = 4 << 20
FETCH_WAIT_MS_MAX: Final = 500
TASKS_MAX: Final = 16
"""Limits the reads from disk or the object store. A backup fetches from one partition at a time."""
TIMEOUT_S: Final = 45.0
_KEYS: Final = frozenset(key.to_bytes(2) for key, api in API_TABLE.items() if api.messages in APIS)


async def serve_request(server: ServerContext, requester: Requester, frame: bytes) -> bytes:
    """Return the response to a request. Neither has its length prefix. Raises: InvalidRequestError, TimedOutError."""
    if frame[:2] not in _KEYS:
        raise InvalidRequestError(f"The body must be a request of one of these Kafka APIs: {', '.join(APIS)}.")
    exchange, loop = _Exchange(server, requester), asyncio.get_running_loop()
    deadline_s = loop.time() + TIMEOUT_S
    try:
        async with asyncio.timeout_at(deadline_s):
            response = await exchange.serve(frame)
    except (MalformedError, MalformedFrameError, UnknownRequestError) as error:
        raise InvalidRequestError(f"The Kafka request is invalid: {error}") from error
    except TimeoutError as error:
        raise TimedOutError(f"The Kafka request did not finish within {TIMEOUT_S:g} s.") from error
    finally:
        await exchange.close()
    if exchange.throttle_ms:
        await asyncio.sleep(min(exchange.throttle_ms / 1_000, deadline_s - loop.time()))
    return response


class _Exchange:
    """The `ResponseSink` of one request."""

    login = None

    def __init__(self, server: ServerContext, requester: Requester) -> None:
        self.host = requester.host
        self.principal = requester.principal
        self.listener = PLAIN_LISTENER
        self.redirects = RedirectLimiter()
        self.retries = PendingRetries()
        self.positions = StalePositions()
        self.fetch_state = FetchState(None)
        self.may_forget_brokers = False
        self.throttle_ms = 0
        self._server = server
        self._context: RequestContext | None = None
        self._tasks = TaskSet()
        self._task_count = 0
        self._has_ended = asyncio.Event()
        self._error: Exception | None = None

    async def serve(self, frame: bytes) -> bytes:
        context, request = read_request(memoryview(frame), self, self._server)
        self._context = context
        if isinstance(request, SlicedRequest):
            request.fields.max_bytes = min(request.fields.max_bytes, FETCH_BYTES_MAX)
            request.fields.max_wait_ms = min(request.fields.max_wait_ms, FETCH_WAIT_MS_MAX)
        if self._server.node.access.has_quotas:
            context.usage = RequestUsage(len(frame))
        outcome = context.route.handle(request, context)
        if context.usage is not None:
            context.usage.pause()
        if type(outcome) is CoroutineType:
            work = cast("Coroutine[object, object, object]", outcome)
            outcome = await (work if context.usage is None else context.usage.measure(work))
        if outcome is not PENDING:
            context.respond(outcome)
        await self._has_ended.wait()
        if self._error is not None:
            raise self._error
        return b"".join(context.parts)[4:]

    async def close(self) -> None:
        if self._context is not None and self._context.finish_now is not None:
            self._context.finish_now()
        self.fetch_state.close()
        await self._tasks.close()

    def on_response(self, context: RequestContext) -> None:
        del context
        self._has_ended.set()

    def on_error(self, error: Exception) -> None:
        self._error = error
        self._has_ended.set()

    def run(self, work: Coroutine[object, object, None]) -> bool:
        self._task_count += 1
        if self._task_count > TASKS_MAX:
            work.close()
            return False
        self._tasks.add(start_awaited("Kafka request over HTTP", work)).add_done_callback(self._on_task_done)
        return True

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and isinstance(error := task.exception(), Exception):
            self.on_error(error)

    def mute(self, wait_ms: int) -> None:
        self.throttle_ms = wait_ms

    def note_unacknowledged_write(self) -> None:
        raise AssertionError("Produce is not served over HTTP.")
