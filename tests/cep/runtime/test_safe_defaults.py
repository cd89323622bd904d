"""An app without options publishes exactly once, and stops with a remedy where its rows would be wrong."""

import asyncio
import json
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import faust
import pytest
from msgspec.structs import replace

import cep
from cep.engine.key_check import ScatteredKeyError
from cep.runtime import input_decoding
from cep.runtime import runner as shell
from cep.runtime.input_decoding import InputDecoding
from tests.manual.repairs.site import run
from tests.support.polling import until_true
from tests.support.server_process import NodeProcess
from timesplit.commands.cep_backfill import get_merges

from .test_app import T0, read_published
from .test_input_decoding import running, wait_for_error, wait_for_warning

pytestmark = pytest.mark.clients

WINDOW_MS = 10


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """Start a node whose ACLs allow transactions only to the apps whose ids begin with "app-"."""
    served = NodeProcess(tmp_path_factory.mktemp("defaults") / "data").start()
    try:
        anyone = ["acls", "add", "--allow", "User:*", "--operation", "All", "--http", served.http]
        run(*anyone, "--cluster", "--topic", "*", "--group", "*")
        run(*anyone, "--transactional-id", "app-", "--prefixed")
        yield served
    finally:
        served.stop()


@pytest.fixture(autouse=True)
def _intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shell, "RETRY_S", 0.1)


def create(node: NodeProcess, topic: str, **schema: str) -> None:
    configs = {"lateness.ms": "600000", "idle.ms": "600000"}
    body = {"name": topic, "partitions": 2, "schema": {"user": "string", **schema}, "configs": configs}
    node.post_json("/api/v1/topics", body)


def send(node: NodeProcess, topic: str, window: int, *placed: tuple[str, int], **members: object) -> None:
    """Write an event for each user and partition to a window, and close the window."""
    start_ms = T0 + window * WINDOW_MS
    records = [
        {"timestamp": start_ms, "partition": partition, "value": {"user": user, **members}}
        for user, partition in placed
    ]
    node.post_json(f"/api/v1/topics/{topic}/records", {"records": records})
    node.post_json(f"/api/v1/topics/{topic}/ticks", {"watermark": start_ms + WINDOW_MS - 1})


def new_app(node: NodeProcess, name: str, version: int = 1) -> faust.App:
    return faust.App(name, broker=f"kafka://{node.kafka}", topic_partitions=1, version=version)


def count_users(app: faust.App, topic: str, *aggregates: Any, **options: Any) -> Any:
    users = cep.merge(app, topic, reports=False, **options).group_by("user")
    return users.tumbling(WINDOW_MS).agg(cep.count(), *aggregates).final()


async def read(node: NodeProcess, topic: str, count: int, name: str = "count") -> list:
    rows = await asyncio.to_thread(read_published, node, topic, count, is_unique=True, within_s=120)
    return [row[name] for row in rows]


def is_transactional(runner: shell.Runner) -> bool:
    return all(outputs.delivery.has_transactions for outputs in runner._task_outputs.values())


async def run_remedy(node: NodeProcess, runner: shell.Runner) -> None:
    await wait_for_error(runner, cep.OutputError, "exactly_once=False")
    for line in str(runner.crash_reason).splitlines():
        if line.startswith("  timesplit "):
            await asyncio.to_thread(run, *shlex.split(line)[1:], "--http", node.http)


async def test_an_app_without_the_acl_for_transactions_stops_with_two_remedies_that_work(node: NodeProcess) -> None:
    def make_app(**options: Any) -> faust.App:
        count_users(app := new_app(node, "denied"), "logins", key="user").to("logins-out", **options)
        return app

    create(node, "logins")
    send(node, "logins", 0, ("ann", 0), ("bob", 1))
    async with running(make_app(exactly_once=False)) as runner:
        assert await read(node, "logins-out", 2) == [1, 1]
        assert not is_transactional(runner)
    send(node, "logins", 1, ("ann", 0), ("ann", 0), ("bob", 1), ("bob", 1))
    async with running(make_app()) as runner:
        await run_remedy(node, runner)
    async with running(make_app()) as runner:
        assert await read(node, "logins-out", 4) == [1, 1, 2, 2]
        assert is_transactional(runner)


async def test_the_commands_for_another_cluster_let_an_app_publish_there_exactly_once(
    node: NodeProcess, tmp_path: Path
) -> None:
    def make_app() -> faust.App:
        count_users(app := new_app(node, "app-far"), "visits", key="user").to("far", broker=other.kafka)
        return app

    create(node, "visits")
    send(node, "visits", 0, ("ann", 0), ("bob", 1))
    other = NodeProcess(tmp_path / "other").start()
    try:
        anyone = ["acls", "add", "--allow", "User:*", "--http", other.http]
        run(*anyone, "--operation", "Alter", "--cluster")
        run(*anyone, "--producer", "--topic", "far")
        async with running(make_app()) as runner:
            await run_remedy(other, runner)
        run(*anyone, "--operation", "Read", "--group", "check-far")
        async with running(make_app()):
            assert await read(other, "far", 2) == [1, 1]
    finally:
        other.stop()


async def test_a_misspelled_attribute_stops_a_new_app_and_an_added_output(node: NodeProcess) -> None:
    def make_app(first: str, added: str | None = None) -> faust.App:
        events = cep.merge(app := new_app(node, "app-typo"), "prices", reports=False)
        events.select(first).to("prices-first")
        if added is not None:
            events.select(added).to("prices-added")
        return app

    create(node, "prices", price="double")
    send(node, "prices", 0, ("ann", 0), price=2.5)
    async with running(make_app("usr")) as runner:
        await wait_for_error(runner, cep.PlanError, "Did you mean 'user'?")
    async with running(make_app("user")):
        assert await read(node, "prices-first", 1, "user") == ["ann"]
    async with running(make_app("user", "prise")) as runner:
        await wait_for_error(runner, cep.PlanError, "Did you mean 'price'?")
    async with running(make_app("user", "price")):
        assert await read(node, "prices-added", 1, "price") == [2.5]


async def test_a_key_in_two_partitions_stops_a_new_app_before_its_first_row(node: NodeProcess) -> None:
    create(node, "clicks")
    send(node, "clicks", 0, ("ann", 0), ("ann", 1))
    count_users(app := new_app(node, "app-clicks"), "clicks", key="user").to("clicks-out")
    async with running(app) as runner:
        await wait_for_error(runner, ScatteredKeyError, "'ann' is in partitions 0, 1")
    count_users(app := new_app(node, "app-clicks", 2), "clicks", on_change="continue").to("clicks-out")
    async with running(app):
        assert await read(node, "clicks-out", 1) == [2]


@pytest.mark.parametrize("check", ["steps", "samples"])
async def test_a_running_app_stops_on_such_a_key_until_a_new_version_starts_after_it(
    node: NodeProcess, check: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def make_app(version: int = 1, **options: Any) -> faust.App:
        count_users(app := new_app(node, f"app-{check}", version), check, key="user", **options).to(f"{check}-out")
        return app

    monkeypatch.setattr(shell, "KEYS_EVERY_S", 0.2 if check == "samples" else 3_600.0)
    create(node, check)
    send(node, check, 0, ("ann", 0))
    async with running(make_app()) as runner:
        assert await read(node, f"{check}-out", 1) == [1]
        # Without a tick, no step gets the events, as if another worker had the second partition.
        records = [{"timestamp": T0 + WINDOW_MS, "partition": 1, "value": {"user": "ann"}}]
        node.post_json(f"/api/v1/topics/{check}/records", {"records": records})
        if check == "steps":
            send(node, check, 1, ("ann", 0))
        await wait_for_error(runner, ScatteredKeyError, "start=cep.backfill(since=…)")
    async with running(make_app()) as runner:
        await wait_for_error(runner, ScatteredKeyError, "'ann'")
    send(node, check, 5, *[("ann", 1)] * 3)
    async with running(make_app(2, on_change="continue", start=cep.backfill(since=T0 + 5 * WINDOW_MS))):
        await until_true(lambda: read_counts(node, f"{check}-out")[-1] == 3)


def read_counts(node: NodeProcess, topic: str) -> list[int]:
    return [row["count"] for row in node.get_json(f"/api/v1/topics/{topic}/events?format=json")["rows"]]


async def test_an_app_with_the_pin_of_release_0_5_continues_with_its_state_and_its_decoding(
    node: NodeProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    def make_app(*, exactly_once: bool | None = None, **options: Any) -> faust.App:
        events = cep.merge(app := new_app(node, "app-old"), "orders", reports=False, key="user", **options)
        events.filter(cep.col("absent").is_null()).to("orders-out", exactly_once=exactly_once)
        return app

    create(node, "orders", amount="double", twice="double = amount * 2")
    send(node, "orders", 0, ("ann", 0), amount="2.5")
    with monkeypatch.context() as release:
        make_pins = InputDecoding.make_pins
        release.setattr(
            InputDecoding, "make_pins", lambda self: [replace(pin, checks_keys=False) for pin in make_pins(self)]
        )
        async with running(make_app(exactly_once=False, strict=False, optional=["absent"])):
            assert await read(node, "orders-out", 1, "amount") == ["2.5"]
    columns = node.get_json("/api/v1/topics/orders-out")["columns"]

    send(node, "orders", 1, ("ann", 0), ("ann", 1), amount="3.5")
    async with running(make_app()) as runner:
        assert await read(node, "orders-out", 3, "amount") == ["2.5", "3.5", "3.5"]
        assert is_transactional(runner)
        await wait_for_warning(runner, "a value is in partitions 0, 1")
        assert b"'ann'" not in runner._make_report()
    assert node.get_json("/api/v1/topics/orders-out")["columns"] == columns


async def test_an_app_that_waits_for_its_first_records_reports_that(node: NodeProcess) -> None:
    create(node, "quiet")
    count_users(app := new_app(node, "app-quiet"), "quiet").to("quiet-out")
    async with running(app) as runner:
        await until_true(lambda: b"waiting for records" in (runner._make_report() or b""))
        send(node, "quiet", 0, ("ann", 0))
        assert await read(node, "quiet-out", 1) == [1]
        assert json.loads(runner._make_report())["warnings"] == []


async def test_the_first_record_of_a_topic_need_not_have_every_attribute(monkeypatch: pytest.MonkeyPatch) -> None:
    cep.merge(app := faust.App("first-records"), "clicks").select("amount").to("amounts")
    decoding = InputDecoding(get_merges(app)[0], print)
    results = iter([["clicks"], cep.PlanError("null"), [], ["clicks"], cep.PlanError("null")])
    monkeypatch.setattr(decoding, "_check_outputs", AsyncMock(side_effect=results))
    assert [await decoding.check_attributes(None, ()) for _ in range(4)] == [["clicks"], ["clicks"], [], ["clicks"]]
    monkeypatch.setattr(input_decoding, "FIRST_MS", 0)
    with pytest.raises(cep.PlanError):
        await decoding.check_attributes(None, ())
