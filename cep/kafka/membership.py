"""The timeouts of a worker's group membership, and heartbeats for it from another thread (decision 0108)."""
# ruff: noqa: SLF001 - this module uses the internals of aiokafka
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import asyncio
import time
from dataclasses import dataclass
from typing import Any, Final, cast

import faust
from aiokafka.client import CoordinationType
from aiokafka.errors import IllegalGenerationError, NoError, RebalanceInProgressError, UnknownMemberIdError, for_code
from aiokafka.protocol.group import HeartbeatRequest

from .clients import Brokers, Consumer
from .closing import ClosingClient

SESSION_S: Final = 10.0
SESSION_S_MAX: Final = 300.0  # The default limit of every Kafka version is at least this high.
HEARTBEAT_S: Final = 3.0
MAX_POLL_S: Final = 300.0
# A rebalance then waits for every member that still sends heartbeats. Otherwise two slow workers would evict each
# other in turn: each one rejoins after its step, while the other is repeating that step.
REBALANCE_MS: Final = 2**31 - 1


def find_setting(app: faust.App, name: str) -> float | None:
    """Return a Faust setting if the app or its environment has set it, even to Faust's default."""
    conf = cast("Any", app.conf)
    value = getattr(conf, name)
    return None if value is conf.SETTINGS[name].default else value


def mark_polled(consumer: object) -> None:
    """Restart the maximum poll interval of an aiokafka consumer. Any thread may call this."""
    cast("Any", consumer)._subscription._last_fetch_ended = time.monotonic()


@dataclass(slots=True)
class GroupTimeouts:
    """`max_poll_s` and `rebalance_s` count from the worker's last progress. Fixed timeouts are the app's own."""

    session_s: float
    heartbeat_s: float
    max_poll_s: float
    rebalance_s: float | None
    is_session_fixed: bool
    is_max_poll_fixed: bool

    @classmethod
    def from_app(cls, app: faust.App) -> "GroupTimeouts":
        given_s, heartbeat_s, max_poll_s, rebalance_s = (
            find_setting(app, f"broker_{name}")
            for name in ("session_timeout", "heartbeat_interval", "max_poll_interval", "rebalance_timeout")
        )
        session_s = given_s or max(SESSION_S, 3 * (heartbeat_s or 0))
        heartbeat_s = heartbeat_s or min(HEARTBEAT_S, session_s / 3)
        return cls(session_s, heartbeat_s, max_poll_s or MAX_POLL_S, rebalance_s, bool(given_s), bool(max_poll_s))

    @property
    def consumer_options(self) -> dict[str, int]:
        return {
            "session_timeout_ms": int(1_000 * self.session_s),
            "heartbeat_interval_ms": int(1_000 * self.heartbeat_s),
            "max_poll_interval_ms": int(1_000 * self.max_poll_s),
            "rebalance_timeout_ms": REBALANCE_MS,
        }


class Membership:
    """Keeps `consumer` in its group from another thread, which calls all methods and has its own connection."""

    def __init__(self, brokers: Brokers, timeouts: GroupTimeouts) -> None:
        self.timeouts = timeouts
        self.consumer: Consumer | None = None
        self.is_rebalancing = False
        self._brokers = brokers
        self._client: ClosingClient | None = None
        self._node_id: object = None

    def renew(self) -> None:
        """Count the consumer as having polled, and pass the current timeouts to it."""
        consumer = self.consumer
        if (coordinator := getattr(consumer, "_coordinator", None)) is not None:
            mark_polled(consumer)
            coordinator._max_poll_interval = self.timeouts.max_poll_s
            coordinator._session_timeout_ms = int(1_000 * self.timeouts.session_s)  # It applies from the next join.

    async def send_heartbeat(self) -> None:
        """Send a heartbeat if the consumer is a member. After an error, call `close` before the next one.

        The consumer's own heartbeats make it rejoin, so responses about the member need no action here.
        """
        coordinator = getattr(self.consumer, "_coordinator", None)
        if coordinator is None or coordinator.generation < 0:
            return
        async with asyncio.timeout(self.timeouts.session_s / 2):
            if self._client is None:
                self._client = ClosingClient(**self._brokers.login, bootstrap_servers=self._brokers.addresses)
                await self._client.bootstrap()
                self._node_id = await self._client.coordinator_lookup(CoordinationType.GROUP, coordinator.group_id)
            request = HeartbeatRequest(coordinator.group_id, coordinator.generation, coordinator.member_id)
            error = for_code(cast("Any", await self._client.send(self._node_id, request)).error_code)
        self.is_rebalancing = error is RebalanceInProgressError
        if error not in {NoError, RebalanceInProgressError, IllegalGenerationError, UnknownMemberIdError}:
            raise error(coordinator.group_id)

    async def close(self) -> None:
        client, self._client = self._client, None
        if client is not None:
            await client.close()
