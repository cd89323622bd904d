"""`SyncNode` for an embedded database, whose program supplies the credentials and takes the next steps."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Final, Protocol, TypeVar

from sharding.api.sync import Destination, Start, SyncApi, SyncCause, SyncProblem, SyncStatus

from ..assembly.uplink.login import UplinkLogin
from ..assembly.uplink.node_uplink import NodeUplink

T = TypeVar("T")

_NEXT_STEPS: Final[Mapping[SyncCause, str]] = {
    SyncCause.CREDENTIALS: (
        "Call sync() with the right user and password. They are not stored, so pass them each time the database opens."
    ),
    SyncCause.TLS: ("Call sync() with the right url and ca_file each time the database opens, and check the clock."),
    SyncCause.REJECTED_RECORD: "Change the cloud's topic so that it accepts the record, or call skip() to give it up.",
    SyncCause.TOO_LARGE: "Raise the size limit of the cloud or its proxy, or call skip() to give up the record.",
    SyncCause.FILTER: "Call sync() with a filter that fits the topic's schema.",
    SyncCause.DIVERGED: (
        "If another device uses this source name, call remove(discard_unsent=True) and then sync() with a new name."
        " Otherwise call resume(), which may deliver some records twice."
    ),
}


class RunInNode(Protocol):
    def __call__(self, work: Callable[[], Awaitable[T]], /) -> T: ...


class EmbeddedSync:
    """`call` runs a coroutine function in the node's event loop."""

    def __init__(self, call: RunInNode, api: SyncApi, uplink: NodeUplink) -> None:
        self._call = call
        self._api = api
        self._uplink = uplink

    def add(self, topic: str, destination: Destination, start: Start, login: UplinkLogin) -> None:
        default = self._uplink.default_login
        login = replace(login if login.user else default, ca_file=login.ca_file or default.ca_file)

        async def add_with_login() -> None:
            previous = self._uplink.find_login(destination)
            # The first delivery may start before `add` returns.
            self._uplink.set_login(destination, login)
            try:
                await self._api.add(topic, destination, start=start)
            except BaseException:
                self._uplink.set_login(destination, previous)
                raise
            # A topic that was blocked for lack of this login retries now.
            await self._api.wait(topic, 0)

        self._call(add_with_login)

    def list_statuses(self) -> list[SyncStatus]:
        async def list_all() -> list[SyncStatus]:
            return [_adapt_status(await self._api.get_status(topic)) for topic in self._api.list_topics()]

        return self._call(list_all)

    def get_status(self, topic: str) -> SyncStatus:
        return _adapt_status(self._call(lambda: self._api.get_status(topic)))

    def wait(self, topic: str, timeout_s: float) -> tuple[bool, SyncStatus]:
        is_delivered, status = self._call(lambda: self._api.wait(topic, timeout_s))
        return is_delivered, _adapt_status(status)

    def pause(self, topic: str) -> None:
        self._call(lambda: self._api.pause(topic))

    def resume(self, topic: str) -> None:
        self._call(lambda: self._api.resume(topic))

    def skip(self, topic: str, partition: int | None, to_offset: int | None) -> None:
        self._call(lambda: self._api.skip(topic, partition=partition, to_offset=to_offset))

    def remove(self, topic: str, *, discards_unsent: bool) -> None:
        async def remove_with_login() -> None:
            destination = (await self._api.get_status(topic)).destination
            await self._api.remove(topic, discards_unsent=discards_unsent)
            self._uplink.set_login(destination, None)

        self._call(remove_with_login)


def _adapt_status(status: SyncStatus) -> SyncStatus:
    channels = [replace(one, problem=_adapt_problem(one.problem)) for one in status.channels]
    return replace(status, problem=_adapt_problem(status.problem), channels=channels)


def _adapt_problem(problem: SyncProblem | None) -> SyncProblem | None:
    return problem and replace(problem, next_step=_NEXT_STEPS.get(problem.cause, problem.next_step))
