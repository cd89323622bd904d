"""Keeps a stream's tasks on the workers that have the app's Faust tables (decision 0099).

Faust's consumer group assigns the partitions of tables, and `cep` has a group of its own. Task n updates partition n
of every table, so a worker claims the tasks whose partitions Faust gave it, and runs them only between the recovery of
its tables and Faust's next rebalance.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, cast

import faust
from faust.types import TP

from ..engine.app_warnings import NEW_VERSION
from ..errors import PlanError
from .clients import Topics
from .membership import REBALANCE_MS, find_setting, mark_polled


def _get_consumer(app: faust.App) -> Any:  # noqa: ANN401 - aiokafka has no types
    """Return the aiokafka consumer of Faust's own group, or None before its start and with another driver."""
    consumer = cast("Any", app).consumer._thread._consumer  # noqa: SLF001
    return consumer if getattr(consumer, "_coordinator", None) else None


async def _extend_rebalances(app: faust.App, *_: object, **__: object) -> None:
    """Make a rebalance of Faust's group wait for a slow step, because the step's tasks must move with the tables."""
    if app.tables and find_setting(app, "broker_rebalance_timeout") is None and (consumer := _get_consumer(app)):
        consumer._coordinator._rebalance_timeout_ms = REBALANCE_MS  # noqa: SLF001


class _ActivePartitions:
    """A live view of Faust's active partitions that is true even if empty, which aiokafka would take to mean all."""

    def __init__(self, partitions: set[TP]) -> None:
        self._partitions = partitions

    def __contains__(self, partition: object) -> bool:
        return partition in self._partitions


async def _repair_polls(app: faust.App, *_: object, **__: object) -> None:
    """Keep a poll that outlasts a rebalance from reading paused partitions.

    Faust 0.15 would drop their records. If those are from a changelog, its recovery then waits for them forever.
    """
    thread = cast("Any", app).consumer._thread  # noqa: SLF001

    getmany = partial(thread.__class__.getmany, thread)

    def poll(partitions: set[TP] | None, timeout: float) -> object:
        return getmany(None if partitions is None else _ActivePartitions(partitions), timeout)

    if app.tables and _get_consumer(app):
        thread.getmany = poll


async def _repair_recovery(app: faust.App, *_: object, **__: object) -> None:
    """Make a worker with `exactly_once` look up the ends of its changelogs before it recovers its tables.

    Faust 0.15 takes them from the last fetch, and skips the recovery of a partition that it has not fetched yet.
    """
    if not app.in_transaction:
        return
    thread = cast("Any", app).consumer._thread  # noqa: SLF001

    async def fetch_ends(partitions: list[TP]) -> object:
        return await thread._ensure_consumer().end_offsets(partitions)  # noqa: SLF001

    thread._highwaters = fetch_ends  # noqa: SLF001


class TableOwnership:
    """The table partitions that this worker may update. Until `follow` is called, it allows everything."""

    def __init__(self, app: faust.App) -> None:
        self._app = cast("Any", app)
        self._counts: dict[str, int] = {}  # The number of partitions of each changelog.
        self._followed = ""
        self._is_ignored = self._is_released = self._is_evicted = False
        self._claimed = frozenset[int]()
        self._foreign = set[int]()  # The partitions of other workers. A task without a partition can run anywhere.

    def prepare(self) -> None:
        """Prepare for table updates while the app is built, because Faust recovers tables before it starts services."""
        self._app.on_partitions_revoked.connect(_repair_recovery)  # Also sent before a worker first joins its group.
        self._app.on_partitions_revoked.connect(_repair_polls)
        self._app.on_partitions_revoked.connect(_extend_rebalances)

    def follow(self, hand_over: Callable[[], Awaitable[None]], stop: Callable[[], Awaitable[None]]) -> None:
        """Start to follow the app's tables. `hand_over` and `stop` commit and end the tasks, for now or for good."""
        app, stop_app = self._app, self._app.on_stop
        if not app.tables:
            return
        # With `use_partitioner`, Faust lets any worker update any key.
        tables = [table for table in app.tables.values() if not table.use_partitioner]
        self._counts = {table.changelog_topic_name: 0 for table in tables}
        if owned := [table for table in tables if not table.synchronize_all_active_partitions]:
            self._followed = min(owned, key=lambda table: table.is_global).changelog_topic_name
        self._is_released = bool(self._followed)

        async def release(*_: object, **__: object) -> None:
            if self._is_ignored:
                return
            await hand_over()
            self._is_released, self._is_evicted = True, False
            await app.producer.flush()  # The next owner recovers the tables as soon as this returns.

        async def stop_first() -> None:  # Faust closes its tables before it stops its services.
            await stop()
            self._is_released = True
            await stop_app()

        app.on_stop = stop_first
        if self._followed:
            app.on_partitions_revoked.connect(release)

    def ignore(self) -> None:
        """Run the tasks on any worker, and allow no updates. Workers of earlier releases claim no tasks."""
        self._is_ignored, self._is_released, self._followed = True, False, ""
        self._foreign.clear()

    async def fetch_counts(self, topics: Topics) -> None:
        """Look up the changelogs' partition counts, which Faust knows only on the leader of its group."""
        missing = await topics.find_missing([*self._counts]) if self._counts else []
        for name in self._counts.keys() - missing:
            self._counts[name] = await topics.fetch_partition_count(name)

    @property
    def is_recovered(self) -> bool:
        app = self._app
        if self._is_released and not (app.rebalancing or app.in_recovery or app.should_stop):
            self._is_released = False
            self._foreign = {*range(self._counts.get(self._followed, 0))} - self._find_owned()
        return not self._is_released

    @property
    def is_evicted(self) -> bool:
        """Whether Faust's group has removed the worker before it handed over. Its tasks must then not commit."""
        if self._followed and not self._is_released and (consumer := _get_consumer(self._app)) is not None:
            self._is_evicted |= consumer._coordinator.generation < 0  # noqa: SLF001
        return self._is_evicted

    def renew(self) -> None:
        """Keep the worker in Faust's group, whose consumer cannot poll during a step. Any thread may call this."""
        if self._followed and (consumer := _get_consumer(self._app)) is not None:
            mark_polled(consumer)

    @property
    def has_moved(self) -> bool:
        """Whether the worker must rejoin the stream's group, because its claims are out of date."""
        return self._claimed != self._find_owned()

    def claim(self) -> frozenset[int]:
        """Return the numbers of the tasks that only this worker can run."""
        self._claimed = self._find_owned()
        return self._claimed

    def may_run(self, number: int) -> bool:
        """Return whether the worker may run a task now. This becomes false only when the tasks can no longer commit."""
        return self.is_recovered and not self.is_evicted and number not in self._foreign

    def check_update(self, topic: str, number: int) -> None:
        """Raise PlanError if a task that may run is about to write to a table partition of another worker."""
        if topic in self._counts and self._is_ignored:
            raise PlanError(
                f"An agent cannot update the table with the changelog {topic!r}, because an earlier release started"
                f" this app, so its streams do not run where its tables are. To update tables, {NEW_VERSION}."
            )
        if topic in self._counts and not self._owns(topic, number):
            counts = ", ".join(f"{name!r} has {count}" for name, count in self._counts.items())
            raise PlanError(
                f"An agent cannot update the table with the changelog {topic!r}, because this worker does not own its"
                f" partition {number}. Give all tables the same number of partitions ({counts}), at least as many as"
                " the topics of a merge with key=, and do not use synchronize_all_active_partitions. Alternatively,"
                " call group_by() on the agent's stream."
            )

    def _find_owned(self) -> frozenset[int]:
        count = self._counts.get(self._followed, 0)
        return frozenset(number for number in range(count) if self._owns(self._followed, number))

    def _owns(self, topic: str, number: int) -> bool:
        # Every worker has all partitions of a global table as active, and those of other workers also as standbys.
        assignor, partition = self._app.assignor, TP(topic, number)
        return assignor.is_active(partition) and not assignor.is_standby(partition)
