"""Sinks that pass results to the app's agents. Offsets are committed only after an agent has processed the items."""
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportIncompatibleMethodOverride=false
# ruff: noqa: ANN401 - the overridden methods of Faust take any value

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterable
from itertools import count
from typing import Any, Generic, Self, TypeVar, cast

import faust
from faust.types import Message
from mode.utils.queues import FlowControlEvent, ThrowableQueue

from ..engine.records import ROW_HEADER, encode_row
from ..errors import CepError, OutputError, PlanError
from ..model.events import Batch, Row
from ..model.expressions import USER_CALLS
from .agent_writes import AgentWrites
from .topic_sinks import RemoteTopicSink, TopicSink

T = TypeVar("T")
ITEMS_TOPIC = "<cep>"
"""The topic in the messages of items. No real topic has this name, so Faust keeps no offsets for it."""


class ItemEvent(faust.Event):
    """A row or a batch as a Faust event. The partition of its message is the number of its task."""

    writes: AgentWrites
    on_ack: Callable[[], None]

    def ack(self) -> bool:
        if not self.acked:
            self.acked = self.message.acked = True
            self.on_ack()
        return False  # No message of Faust's consumer is completed.

    async def _send(self, channel: Any, key: Any, value: Any, *args: Any, **options: Any) -> Awaitable[Any]:
        if isinstance(value, Row) and not isinstance(getattr(channel, "value_serializer", None), _RowCodec):
            value = value.values  # The user's own topic gets the same JSON as from `to`.
        self.writes.track(sent := await super()._send(channel, key, value, *args, **{**options, "force": True}))
        return sent

    def _attach(self, channel: Any, key: Any = None, value: Any = None, **options: Any) -> Awaitable[Any]:
        """Send a record now. With `stream_publish_on_commit`, it would wait for a commit of Faust's consumer."""
        topic = self.app.topic(channel) if isinstance(channel, str) else channel
        return topic.send_soon(key=key, value=value, **options)


class Outlet(faust.Channel[T], Generic[T]):
    """A channel that delivers each item once to one agent. An item is done when the agent requests the next one.

    The queue holds the items of one step, so a slow agent applies backpressure. Faust's own queue is not used, because
    it drops items during a rebalance and does not report when an item is done.
    """

    has_prefix = False
    topic_options: dict[str, Any] | None = None
    """The arguments of `app.topic` for a topic that carries the items, or None if they cannot be serialized."""

    def __init__(self, app: faust.App, writes: AgentWrites | None = None) -> None:
        super().__init__(app, maxsize=1)
        self.writes = writes or AgentWrites(app)
        self.writes.tables.prepare()
        self._items: ThrowableQueue[T] = ThrowableQueue(flow_control=FlowControlEvent(initially_suspended=False))
        self._is_drained = asyncio.Event()
        self._task_number = 0
        self._offsets = count()
        # The events that are being processed, by the asyncio task of each actor of the agent.
        self._held: dict[asyncio.Task[object], list[ItemEvent]] = {}

    @property
    def name(self) -> str:
        return "channel"

    async def hand(self, items: Iterable[T]) -> None:
        while self._items.qsize():
            self._is_drained.clear()
            await self._is_drained.wait()
        self._task_number = self.writes.task_number
        for item in items:
            self._items.put_nowait(item)

    async def settle(self) -> None:
        await self._items.join()
        await self.writes.settle()

    async def take(self, count_max: int, *, is_acked_on_next: bool = True) -> list[ItemEvent]:
        """Wait for an item, and return the events of as many waiting items as allowed."""
        current = asyncio.current_task()
        assert current is not None, "An agent must run in an asyncio task."
        # A failed actor never requests another item, so its items are done when another actor does.
        for holder in [one for one in self._held if one is current or one.done()]:
            for event in self._held.pop(holder):
                event.ack()
        while True:
            items = [await self._items.get()]
            items += [self._items._get() for _ in range(min(count_max - 1, self._items.qsize()))]  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - `get_nowait` may raise
            if not self._items.qsize():
                self._is_drained.set()
            if self.writes.may_process(self._task_number):
                break
            for _ in items:
                self._items.task_done()
        self.writes.item_count += len(items)
        USER_CALLS.count += 1
        events = [self._make_event(item) for item in items]
        if is_acked_on_next:
            self._held[current] = events
        return events

    def _describe(self, item: T) -> tuple[object, int, Row | None]:
        """Return the value that the agent receives for an item, its time in milliseconds, and its row."""
        return item, 0, None

    def _make_event(self, item: T) -> ItemEvent:
        value, timestamp_ms, row = self._describe(item)
        headers = [] if row is None else [(ROW_HEADER, row.row_id.encode())]
        message = Message(
            ITEMS_TOPIC, self._task_number, next(self._offsets), timestamp_ms / 1000, 0, headers,
            None if row is None else row.key.encode(), cast("Any", value), None, serialized_value_size=0,
        )  # fmt: skip
        event = ItemEvent(self.app, None if row is None else row.key, value, headers, message)
        event.writes, event.on_ack = self.writes, self._items.task_done
        return event

    def clone(self, **_: object) -> Self:  # An agent clones its channel, but there must be only one queue.
        return self

    def derive(self, *, prefix: str = "", suffix: str = "", **options: Any) -> faust.TopicT:
        """Return the topic through which Faust's `group_by` repartitions the items."""
        return self.app.topic(f"{prefix}{self.app.conf.id}-cep{suffix}", **options, **self.topic_options or {})

    async def put(self, value: object) -> None:
        raise CepError(
            "An agent on .rows() or .batches() receives only the results of its stream. Send to one of the merged"
            " topics instead, or use agent.test_context() in a test."
        )

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        return (await self.take(1))[0].value

    def _throw(self, exc: BaseException) -> None:
        """Raise the error in the agent, now or on its next request. Faust ends the agents of a worker this way."""
        self._items._throw(exc)  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - the name that Faust calls

    async def throw(self, exc: BaseException) -> None:
        self._throw(exc)


class RowOutlet(Outlet[Any]):
    """A channel of final rows."""

    def __init__(
        self, app: faust.App, writes: AgentWrites | None = None, value_type: type[faust.Record] | None = None
    ) -> None:
        given = cast("object", value_type)
        if given is not None and not (isinstance(given, type) and issubclass(given, faust.Record)):
            raise PlanError(f"rows() takes a subclass of faust.Record, not {given!r}.")
        super().__init__(app, writes)
        self._record_type = value_type
        self.topic_options = {"value_serializer": _RowCodec()} if value_type is None else {"value_type": value_type}

    async def hand(self, items: Iterable[Row]) -> None:
        if converted := [(row, self._convert(row)) for row in items]:
            await super().hand(converted)

    def _describe(self, item: tuple[Row, object]) -> tuple[object, int, Row]:
        row, value = item
        return value, row.timestamp_ms, row

    def _convert(self, row: Row) -> object:
        """Return the row itself, or the Record that Faust would decode from its JSON. Raises OutputError."""
        if self._record_type is None:
            return row
        values = json.loads(encode_row(row))
        values.pop("__faust", None)  # An event that passed through may name the Record that it was written as.
        try:
            return self._record_type.from_data(values)
        except Exception as error:
            raise OutputError(
                f"The row {row.row_id} with the columns {list(row.values)} is not a valid {self._record_type.__name__}:"
                f" {error}. Name the columns like the fields, as in agg(volume=cep.sum('size'))."
            ) from error


class BatchOutlet(Outlet[Batch]):
    """A channel of events in total order, in batches of at most `rows_max`."""

    def __init__(self, app: faust.App, rows_max: int, writes: AgentWrites | None = None) -> None:
        super().__init__(app, writes)
        self._rows_max = rows_max

    async def give(self, batch: Batch) -> None:
        await self.hand(batch.parts(self._rows_max))

    def _describe(self, item: Batch) -> tuple[Batch, int, None]:
        return item, item.events[-1].timestamp_ms if item.events else max(item.watermark_ms, 0), None


Sink = TopicSink | RemoteTopicSink | RowOutlet
"""A destination for the rows of one result, in order. `settle` waits until they are acknowledged or processed."""


class _RowCodec(faust.Codec):
    """Serializes a whole row, so that an agent receives the same row behind `group_by` and `through`."""

    def _dumps(self, s: Row) -> bytes:
        return encode_row(s._replace(values=s._asdict()))

    def _loads(self, s: bytes) -> Row:
        return Row(**json.loads(s))
