"""A worker stays in its group during a slow step. If it hangs, it reports a stall and gives up its tasks."""

import asyncio
import sqlite3
import threading
import time
from collections.abc import Iterator

import faust
import pytest

import cep
from cep.kafka.agent_writes import AgentWrites
from cep.kafka.clients import Brokers
from cep.kafka.membership import GroupTimeouts, Membership
from cep.model.expressions import USER_CALLS
from cep.runtime import watchdog
from cep.runtime.progress import STALL_S, Progress
from tests.support.polling import until_true, wait_until
from tests.support.server_process import NodeProcess
from timesplit.clients.credentials import NO_CREDENTIALS
from timesplit.top.poller import ClusterPoller

from .test_resume import T0, create_topic, rows, run_worker

pytestmark = pytest.mark.clients

SESSION_S = 6.0  # the lowest that a broker accepts


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    served = NodeProcess(tmp_path_factory.mktemp("watched") / "data").start()
    try:
        yield served
    finally:
        served.stop()


def produce(node: NodeProcess, topic: str) -> None:
    """Create a topic with one final event in each of four seconds."""
    create_topic(node, topic)
    records = [{"value": {"n": n}, "timestamp": T0 + n * 1_000} for n in range(4)]
    node.post_json(f"/api/v1/topics/{topic}/records", {"records": records})
    node.post_json(f"/api/v1/topics/{topic}/ticks", {"watermark": T0 + 3_000})


def make_counts(node: NodeProcess, name: str, condition, *, exactly_once: bool = False, **settings: float):
    app = faust.App(
        name,
        broker=f"kafka://{node.kafka}",
        topic_partitions=1,
        broker_session_timeout=SESSION_S,
        broker_heartbeat_interval=0.5,
        **settings,
    )
    counts = cep.merge(app, name).filter(condition).tumbling("1s").agg(cep.count()).final()
    counts.to(f"{name}-out", exactly_once=exactly_once)
    return counts


def find_app(node: NodeProcess, name: str) -> dict:
    try:
        return next((one for one in node.get_json("/api/v1/apps")["apps"] if one["app"] == name), {})
    except OSError:  # the topic of the reports is being created
        return {}


def describe_group(node: NodeProcess, name: str) -> dict:
    return next(one for one in node.get_json("/api/v1/groups")["groups"] if one["group"] == f"{name}-cep-{name}")


class Standby(threading.Thread):
    """A second worker of an app, with its own event loop."""

    def __init__(self, node: NodeProcess, name: str) -> None:
        super().__init__(daemon=True)
        self.calls: list[object] = []
        self.is_stopping = False
        self._make = lambda: make_counts(node, name, lambda event: self.calls.append(event) is None)

    def run(self) -> None:
        async def work() -> None:
            async with run_worker(self._make()):
                await until_true(lambda: self.is_stopping, deadline_s=170)

        asyncio.run(work())

    def stop(self) -> None:
        self.is_stopping = True
        if self.is_alive():
            self.join(30)


@pytest.mark.parametrize("exactly_once", [False, pytest.param(True, marks=pytest.mark.evidence)])
async def test_a_call_that_outlasts_the_session_and_a_rebalance_is_not_repeated(
    node: NodeProcess, exactly_once: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watchdog, "EVERY_S", 0.5)
    name, loop, database = f"slow{exactly_once:d}", asyncio.get_running_loop(), sqlite3.connect(":memory:")
    calls, standby = list[object](), Standby(node, name)

    def is_kept(event: object) -> bool:
        assert asyncio.get_running_loop() is loop
        calls.append(event)
        if len(calls) == 1:
            standby.start()
            wait_until(lambda: describe_group(node, name)["member_count"] == 2)
            end_ms = 1_000 * (time.time() + SESSION_S + 1)
            wait_until(lambda: find_app(node, name).get("reported", 0) > end_ms, pause_s=0.2)
        return database.execute("SELECT 1").fetchone() == (1,)

    produce(node, name)
    try:
        async with run_worker(make_counts(node, name, is_kept, exactly_once=exactly_once)) as runner:
            await until_true(lambda: calls)
            assert len(await rows(node, runner, f"{name}-out", 3)) == 3
            await until_true(lambda: describe_group(node, name)["state"] == "Stable")
            assert (standby.calls, find_app(node, name)["is_stalled"]) == ([], False)
            assert [event["n"] for event in calls if event["n"] < 3] == [0, 1, 2]  # a restart replays the open window
    finally:
        await asyncio.to_thread(standby.stop)
        database.close()


async def test_a_worker_that_has_crashed_leaves_its_group_although_its_program_runs_on(node: NodeProcess) -> None:
    produce(node, "crashed")
    async with run_worker(make_counts(node, "crashed", lambda _: 1 / 0, broker_max_poll_interval=2.0)) as runner:
        await until_true(lambda: runner.crash_reason)
        await until_true(lambda: not describe_group(node, "crashed")["member_count"])


@pytest.mark.parametrize("is_stopped", [False, True])
async def test_a_crash_is_a_stall_until_a_later_worker_makes_progress_or_stops_cleanly(
    node: NodeProcess, monkeypatch: pytest.MonkeyPatch, is_stopped: bool
) -> None:
    name = f"looping{is_stopped:d}"
    monkeypatch.setattr(watchdog, "EVERY_S", 600)
    monkeypatch.setattr(watchdog, "LAST_DEADLINE_S", 30)
    produce(node, name)
    async with run_worker(make_counts(node, name, lambda _: int("secret"))) as runner:
        await until_true(lambda: runner.crash_reason)
    await until_true(lambda: find_app(node, name).get("is_stalled"))
    found = find_app(node, name)
    assert (found["state"], "ValueError" in found["stall_reason"], "secret" in str(found)) == ("away", True, False)
    with ClusterPoller(f"http://{node.http}", NO_CREDENTIALS) as poller:  # the group reads a view, not a listed topic
        await until_true(lambda: any(one.name == found["group"] and one.lag for one in poller.poll().groups))

    monkeypatch.setattr(watchdog, "EVERY_S", 600 if is_stopped else 0.5)
    async with run_worker(make_counts(node, name, lambda _: True)) as runner:
        await rows(node, runner, f"{name}-out", 3)
        await until_true(lambda: find_app(node, name).get("is_stalled") is is_stopped)
    await until_true(lambda: find_app(node, name).get("is_stalled") is False)


async def test_a_worker_that_fails_before_it_has_a_task_is_listed_as_stalled(node: NodeProcess) -> None:
    node.post_json("/api/v1/topics", {"name": "viewless", "partitions": 1, "configs": {"view.enabled": "false"}})
    async with run_worker(make_counts(node, "viewless", lambda _: True)):
        await until_true(lambda: "SourceError" in (find_app(node, "viewless").get("stall_reason") or ""))


async def test_an_error_in_a_status_report_does_not_stop_the_app(
    node: NodeProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cep.runtime.runner.build_report", lambda *_, is_over, **__: None if is_over else 1 / 0)
    produce(node, "unreported")
    async with run_worker(make_counts(node, "unreported", lambda _: True)) as runner:
        assert len(await rows(node, runner, "unreported-out", 3)) == 3


@pytest.mark.system
async def test_a_worker_that_hangs_is_stalled_until_a_standby_has_taken_over(
    node: NodeProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watchdog, "EVERY_S", 0.5)
    standby, stalls = Standby(node, "hung"), list[dict]()

    def hang(_: object) -> bool:
        if not stalls:
            wait_until(lambda: find_app(node, "hung").get("is_stalled"), pause_s=0.2)
            stalls.append(find_app(node, "hung"))
            sample = b'cep_app_stalled{group="hung-cep-hung",topic="timesplit.apps"} 1'
            wait_until(lambda: sample in node.get("/metrics", accept="text/plain"), pause_s=0.2)
            standby.start()
            wait_until(lambda: len(standby.calls) == 4)
        return True

    produce(node, "hung")
    try:
        async with run_worker(make_counts(node, "hung", hang, broker_max_poll_interval=3.0)):
            await until_true(lambda: stalls)
            assert "event loop" in stalls[0]["stall_reason"]
            await until_true(lambda: find_app(node, "hung").get("is_stalled") is False)
    finally:
        await asyncio.to_thread(standby.stop)


def test_only_the_settings_that_an_app_gives_replace_the_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    def read(**settings: float) -> tuple:
        found = GroupTimeouts.from_app(faust.App("app", **settings))
        return found.session_s, found.heartbeat_s, found.max_poll_s, found.rebalance_s

    assert read() == (10, 3, 300, None)
    assert read(broker_session_timeout=60.0, broker_max_poll_interval=1_000.0) == (60, 3, 1_000, None)
    assert read(broker_heartbeat_interval=15, broker_rebalance_timeout=60) == (45, 15, 300, 60)
    monkeypatch.setenv("BROKER_SESSION_TIMEOUT", "6")
    assert read() == (6, 2, 300, None)


class Watched:
    """A watchdog without its thread, whose checks a test runs at the times that it chooses."""

    def __init__(self, **settings: float) -> None:
        app = faust.App("app", **settings)
        self.progress, self.writes = Progress(), AgentWrites(app)
        self.membership = Membership(Brokers(""), GroupTimeouts.from_app(app))
        self.watchdog = watchdog.Watchdog("group", self.membership, self.progress, self.writes, lambda: None, None)
        self.progress.record_start({0: 0}, 0)
        self.now_s = time.monotonic()
        self.check(0, is_blocked=False)
        self.progress.is_in_step = True

    def check(self, after_s: float, *, is_blocked: bool = True) -> tuple[bool, bool]:
        """Return whether the worker is stalled, and whether it has given up."""
        self.now_s += after_s
        self.watchdog._check(self.now_s, is_blocked=is_blocked)
        return self.watchdog._stall is not None, self.watchdog._has_given_up


async def test_a_step_of_any_length_is_progress_while_its_calls_return() -> None:
    watched = Watched(broker_max_poll_interval=20)
    for _ in range(1_000):
        USER_CALLS.count += 1
        assert watched.check(10) == watched.check(10) == (False, False)
    for _ in range(1_000):
        watched.writes.item_count += 1
        assert watched.check(10, is_blocked=False) == (False, False)
    USER_CALLS.count += 1  # a function of another merged stream
    assert watched.check(21, is_blocked=False) == (True, True)


@pytest.mark.parametrize(("settings", "gives_up_again"), [({}, False), ({"broker_max_poll_interval": 300}, True)])
async def test_a_call_that_returns_too_late_gets_more_time_unless_the_app_sets_the_limit(
    settings: dict, gives_up_again: bool
) -> None:
    watched = Watched(**settings)
    assert [watched.check(one) for one in (59, 2, 240)] == [(False, False), (True, False), (True, True)]
    USER_CALLS.count += 1
    assert [watched.check(1), watched.check(302)] == [(False, False), (True, gives_up_again)]


async def test_a_rebalance_waits_for_a_worker_without_progress_as_long_as_the_app_says() -> None:
    watched = Watched(broker_rebalance_timeout=20)
    assert watched.check(21) == (False, False)
    watched.membership.is_rebalancing = True
    assert watched.check(0) == (True, True)


@pytest.mark.parametrize(
    ("settings", "cpu_s", "session_s"), [({}, 15, 60), ({}, 0, 10), ({"broker_session_timeout": 10}, 15, 10)]
)
async def test_a_call_that_holds_the_gil_extends_the_default_session(settings, cpu_s, session_s) -> None:
    watched = Watched(**settings)
    watched.watchdog._extend_session(20, cpu_s)
    assert watched.membership.timeouts.consumer_options["session_timeout_ms"] == 1_000 * session_s


def test_a_task_is_stalled_after_three_starts_from_one_commit_that_lost_work() -> None:
    progress = Progress()
    for _ in range(5):  # the rebalances of an idle app
        progress.record_start({0: 100}, 0)
    for _ in range(2):
        assert progress.find_stall() is None
        progress.record_work(0, 200)
        progress.record_start({0: 100}, 0)
    progress.record_commit(0, 100, 0)
    assert "3 times" in progress.find_stall()
    progress.record_commit(0, 200, 0)
    assert progress.find_stall() is None


def test_a_worker_is_starting_until_each_task_has_committed_new_work_or_has_been_idle() -> None:
    progress = Progress()
    progress.record_start({0: 100, 1: 100}, 0)
    progress.record_commit(0, 200, 1)
    progress.record_commit(1, 100, 1)
    assert progress.is_starting
    progress.record_commit(1, 100, STALL_S)
    assert not progress.is_starting


def test_errors_are_a_stall_if_they_recur_without_a_commit() -> None:
    progress = Progress()
    progress.record_start({0: 100}, 0)
    progress.add_obstacle("error", "first", 0)
    assert progress.find_stall() is None
    progress.add_obstacle("error", "second", STALL_S)
    assert progress.find_stall() == "second"
    progress.record_commit(0, 100, 0)
    assert progress.find_stall() is None
