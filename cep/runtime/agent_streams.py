"""The Faust stream that an agent on rows or batches iterates, and the checks of such agents.

Faust's own stream skips every event that it meets during a rebalance or a stop, because its consumer will fetch it
again. Items are not fetched again, so this stream delivers them at any time.
"""
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportIncompatibleMethodOverride=false
# ruff: noqa: ANN401 - the overridden methods of Faust take any value

import asyncio
from collections.abc import AsyncIterator
from time import monotonic
from typing import Any, Final, cast

import faust
from faust.exceptions import Skip
from mode.utils.futures import maybe_async

from ..dsl.streams import find_agent_advice
from ..errors import PlanError
from ..kafka.sinks import ItemEvent, Outlet

YIELD_EVERY_S: Final = 0.001


def check_agents(app: faust.App) -> None:
    """Raise PlanError if an agent cannot work with its stream. Faust would fail later, or not at all."""
    for name, agent in cast("dict[str, Any]", app.agents).items():
        channel = _get_channel(agent)
        if advice := find_agent_advice(channel):
            raise PlanError(f"The agent {name} was not given a channel. {advice}.")
        if isinstance(channel, Outlet) and agent.isolated_partitions:
            raise PlanError(
                f"The agent {name} cannot have isolated_partitions, because it does not read a topic. Publish the rows"
                " with .to(topic), and give the agent that topic."
            )
        if any(isinstance(_get_channel(sink) or sink, Outlet) for sink in getattr(agent, "_sinks", ())):
            raise PlanError(
                f"A sink of the agent {name} receives only the results of its stream. Use one of the merged topics as"
                " the sink instead."
            )


def _get_channel(agent: object) -> object:
    return getattr(agent, "_channel_arg", None)


def install_streams(app: faust.App) -> None:
    """Make `app.stream`, which agents call, return an `OutletStream` for an outlet."""
    make_stream = app.stream

    def stream(channel: Any, beacon: Any = None, **settings: Any) -> Any:
        if not isinstance(channel, Outlet):
            return make_stream(channel, beacon, **settings)
        return _make_stream(channel, app=app, beacon=beacon or app.beacon, **settings)

    app.stream = stream


def _make_stream(channel: Any, app: Any, **settings: Any) -> Any:
    kind = OutletStream if isinstance(channel, Outlet) else _ChainedStream
    return type(kind.__name__, (kind, app.conf.Stream), {})(channel, app=app, **settings)


class _ChainedStream(faust.Stream[Any]):
    """A stream in the chain that `group_by` and `through` build on an outlet. It outlasts the agent's errors.

    Faust stops the whole chain after an error and never restarts it, which would block all outputs of the merge.
    """

    async def maybe_start(self) -> bool:
        await super().maybe_start()
        return False  # Otherwise the end of an iteration stops the chain.

    def clone(self, **changes: Any) -> Any:
        return _make_stream(**{**self.info(), **changes})

    def group_by(self, key: Any, **options: Any) -> Any:
        return self._next if self._finalized and self._next else super().group_by(key, **options)

    def through(self, channel: Any) -> Any:
        return self._next if self._finalized and self._next else super().through(channel)

    def echo(self, *channels: Any) -> Any:
        return self if self._finalized else super().echo(*channels)


class OutletStream(_ChainedStream):
    """A stream of an outlet's items, each of which is Faust's current event while it is processed."""

    @property
    def _outlet(self) -> Outlet[Any]:
        return cast("Outlet[Any]", self.channel)

    async def __aiter__(self) -> AsyncIterator[Any]:
        async for ((_, value),) in self._iter_lists(1):
            yield value

    async def take(self, max_: int, within: object = None) -> AsyncIterator[list[Any]]:
        """Yield the waiting items without waiting for more, because none are computed until these are committed."""
        del within
        async for pairs in self._iter_lists(max_):
            yield [value for _, value in pairs]

    async def take_events(self, max_: int, within: object = None) -> AsyncIterator[list[ItemEvent]]:
        del within
        async for pairs in self._iter_lists(max_):
            yield [event for event, _ in pairs]

    def group_by(self, key: Any, **options: Any) -> Any:
        return super().group_by(key, **options) if self._check_serializable("group_by") else self

    def through(self, channel: Any) -> Any:
        if not self._check_serializable("through"):
            return self
        if isinstance(channel, str):
            channel = self.app.topic(channel, internal=True, **self._outlet.topic_options or {})
        return super().through(channel)

    def echo(self, *channels: Any) -> Any:
        topics = [self.app.topic(one) if isinstance(one, str) else one for one in channels]
        return super().echo(*topics) if self._check_serializable("echo") else self

    def _check_serializable(self, method: str) -> bool:
        """Return whether the items can be sent to a topic, and stop the worker if they cannot."""
        if self._outlet.topic_options is None:
            message = f"{method}() cannot send batches to a topic. Give the agent .rows() instead of .batches()."
            self._outlet.writes.reject(PlanError(message))
        return self._outlet.topic_options is not None

    async def _iter_lists(self, count_max: int) -> AsyncIterator[list[tuple[ItemEvent, Any]]]:
        """Yield lists of events with the values that the stream's processors made of them."""
        self._finalized = True
        await self.maybe_start()
        sensors, yield_at_s = self.app.sensors, 0.0
        while not self.should_stop:
            if monotonic() >= yield_at_s:  # Let the worker run, even if items are waiting and the agent never awaits.
                await asyncio.sleep(0)
                yield_at_s = monotonic() + YIELD_EVERY_S
            try:
                events = await self._outlet.take(count_max, is_acked_on_next=self.enable_acks)
            except StopAsyncIteration:  # The worker is stopping, and Faust tells only the first stream of a chain.
                for later in list(self._iter_ll_forwards())[1:]:
                    await later.throw(StopAsyncIteration())
                return
            states = [sensors.on_stream_event_in(one.message.tp, one.message.offset, self, one) for one in events]
            try:
                if pairs := await self._apply_processors(events):
                    self.events_total += len(pairs)
                    yield pairs
            finally:
                for one, state in zip(events, states, strict=True):
                    sensors.on_stream_event_out(one.message.tp, one.message.offset, self, one, state)

    async def _apply_processors(self, events: list[ItemEvent]) -> list[tuple[ItemEvent, Any]]:
        pairs: list[tuple[ItemEvent, Any]] = []
        for event in events:
            self._set_current_event(event)
            value = event.value
            try:
                for processor in self._processors:
                    value = await maybe_async(processor(value))
            except Skip:
                event.ack()
            else:
                pairs.append((event, value))
        return pairs
