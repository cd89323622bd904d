"""`timesplit topics copy` against nodes in this process."""

import asyncio
import json
import time
from contextlib import contextmanager
from datetime import UTC, datetime
from unittest.mock import patch

import pytest

from sharding.api.topics import NewTopic
from store.decoding.registry_client import HttpSchemaRegistry
from store.errors import RegistryAwayError
from store.model.events import TIMESTAMP_MS_MIN, Record
from store.records.batches import encode_batch
from tests.support.backup_nodes import backup_nodes
from tests.support.registry_fixtures import avro
from tests.support.schema_registry import Registered, local_registry
from tests.support.server_process import NodeProcess
from tests.support.transactions import TransactionalProducer
from tests.timesplit.commands.test_commands import alone
from timesplit.cli import program
from timesplit.clients.kafka import KafkaCluster
from timesplit.clients.producer import PartitionProducer
from timesplit.copies.chunks import Chunk
from timesplit.copies.errors import CopyError
from timesplit.copies.settings import CopyOptions
from timesplit.copies.time_floor import TimeFloor
from timesplit.copies.times import TimePredictor
from timesplit.copies.topic_copy import copy_topic

__all__ = ["alone"]

T0 = 1_599_999_960_000
SENT_MS = T0 + 86_400_000
BY_TS = CopyOptions(configs={"event.time.path": "ts"})
STREAM = {"schema": '{"n": "long"}', "idle.ms": "0"}


def readings(numbers, step_ms=1_000):
    values = [json.dumps({"ts": T0 + n * step_ms, "n": n}).encode() for n in numbers]
    return [
        Record(row, SENT_MS, b"k%d" % n, value, (("h", b"%d" % n), ("h", None)))
        for row, (n, value) in enumerate(zip(numbers, values, strict=True))
    ]


async def copy(nodes, options=BY_TS, old="old", new="new", on_progress=lambda _: None):
    for member in nodes.running:
        await member.node.shard_access.catalog_barrier()
    return await asyncio.to_thread(copy_topic, nodes.client(max(nodes.addresses)), old, new, options, on_progress)


async def read(nodes, name, partition_count=1):
    return [rows for _, _, rows in await nodes.read_log(name, partition_count)]


async def numbers(nodes, name="new", partition_count=1):
    return [[json.loads(row.value)["n"] for row in rows] for rows in await read(nodes, name, partition_count)]


def make_always_idle(nodes):
    """Put the nodes' clock ahead of their listeners' real one, so that every partition is idle at once."""
    nodes.skipped_ms = time.time_ns() // 1_000_000 + 3_600_000 - nodes.now_ms()


async def wait_until_final(nodes, name, watermark_ms):
    leader = await nodes.wait_for_leader(name)
    await nodes.until(lambda: (leader.node.streams.get(name).watermark().watermark_ms or 0) >= watermark_ms)
    return await nodes.http("GET", f"/topics/{name}/events", where="_late=true", format="json")


@contextmanager
def small_chunks():
    with (
        patch("timesplit.copies.chunks.CHUNK_BYTES", 1_500),
        patch("timesplit.copies.topic_copy.TURN_CHUNKS", 1),
        patch("timesplit.copies.topic_copy.TICK_BYTES", 1),
    ):
        yield


async def test_an_auto_created_topic_gives_windows_by_payload_time_with_one_command(tmp_path, capfd):
    async with backup_nodes(tmp_path) as nodes:
        make_always_idle(nodes)
        await nodes.node(1).topic_admin.create_topic(NewTopic(name="sensors", partitions=2, is_from_kafka=True))
        for index in range(2):
            times = [datetime.fromtimestamp(T0 / 1000 + 30 * n, UTC).isoformat() for n in range(6)]
            documents = [
                {"ts": ts, "device": {"id": f"dev-{index}"}, "readings": {"temp_c": n}} for n, ts in enumerate(times)
            ]
            documents.append({"ts": "soon", "device": {"id": f"dev-{index}"}})
            rows = [Record(row, SENT_MS, None, json.dumps(one).encode()) for row, one in enumerate(documents)]
            await nodes.produce("sensors", index, rows)
        arguments = ["topics", "copy", "sensors", "readings", "--time", "ts", "--http", nodes.addresses[1][1]]
        arguments += [
            "--attribute",
            "device.id=string",
            "--attribute",
            "readings.temp_c=double",
            "--config",
            "idle.ms=0",
        ]
        await asyncio.to_thread(program.main, arguments, standalone_mode=False)
        printed = capfd.readouterr()
        assert ("14 records" in printed.out, "lateness.ms" in printed.out) == (True, False)
        assert "2 of the copied records had no usable time in ts" in printed.err
        assert not (await wait_until_final(nodes, "readings", T0 + 150_000))["rows"]
        query = {"agg": "mean(readings.temp_c)", "every": "1m", "by": "device.id", "complete": "watermark"}
        found = await nodes.http("GET", "/topics/readings/aggregate", format="json", **query)
        means = [(row["device.id"], row["mean(readings.temp_c)"]) for row in found["rows"]]
        assert sorted(means) == [(f"dev-{index}", mean) for index in range(2) for mean in (0.5, 2.5, 4.5)]
        configs = (await nodes.http("GET", "/topics/readings"))["configs"]
        assert {name: configs.get(name) for name in ("event.time.format", "retention.ms", "history.retention.ms")} == {
            "event.time.format": "rfc3339",
            "retention.ms": "604800000",
            "history.retention.ms": "-1",
        }
        for member in nodes.running:
            await member.node.maintenance.retention.expire_all()
        assert [len(rows) for rows in await read(nodes, "readings", 2)] == [7, 7]


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.evidence)])
async def test_the_watermark_follows_the_copy_and_makes_nothing_late(tmp_path, size):
    own = {**STREAM, "late.policy": "reject", "idle.advance.ms": "86400000", "lateness.ms": "100"}
    async with backup_nodes(tmp_path, size) as nodes:
        make_always_idle(nodes)
        configs = {"lateness.ms": "100"}
        await nodes.http("POST", "/topics", {"name": "old", "partitions": 2, "configs": configs})
        expected = [[*range(0, 80, 2), 31], [*range(1, 80, 2)]]
        for index, some in enumerate(expected):
            await nodes.produce("old", index, readings(some))
        with small_chunks():
            result = await copy(nodes, CopyOptions(configs={**own, **BY_TS.configs}))
        assert (result.copied_count, result.unusable_count, result.notes) == (81, 0, [])
        assert not (await wait_until_final(nodes, "new", T0 + 79_000))["rows"]
        ticks = (await nodes.http("GET", "/topics/new/backup/ticks", after=0))["ticks"]
        assert sum(sum(tick["cut"]) < 81 for tick in ticks) >= 3
        for old, new, some in zip(await read(nodes, "old", 2), await read(nodes, "new", 2), expected, strict=True):
            assert new == [row._replace(timestamp_ms=T0 + n * 1_000) for row, n in zip(old, some, strict=True)]
        assert (await nodes.http("GET", "/topics/new"))["configs"] == {**own, **BY_TS.configs}


@pytest.mark.parametrize("is_stored", [pytest.param(False, marks=pytest.mark.evidence), True])
async def test_an_interrupted_copy_continues_although_both_topics_have_changed(tmp_path, is_stored):
    finish, calls = PartitionProducer.finish, []

    def fail_at_the_second_batch(producer):
        calls.append(producer)
        if len(calls) != 2 or is_stored:
            finish(producer)
        if len(calls) == 2:
            raise InterruptedError

    async with backup_nodes(tmp_path) as nodes:
        await nodes.http("POST", "/topics", {"name": "old", "configs": {"lateness.ms": "7"}})
        await nodes.produce("old", 0, readings(range(30)))
        with small_chunks():
            with patch.object(PartitionProducer, "finish", fail_at_the_second_batch), pytest.raises(InterruptedError):
                await copy(nodes)
            (before,) = await numbers(nodes)
            assert 0 < len(before) < 29
            await nodes.http("POST", "/topics/old/erasures", {"key": "k0"})
            await nodes.http("POST", "/topics/old/erasures", {"key": "k29"})
            await nodes.produce("old", 0, readings([30]))
            await nodes.produce("new", 0, readings(range(100, 120)))
            await copy(nodes)
        expected = [*before, *range(100, 120), *range(len(before), 29), 30]
        assert await numbers(nodes) == [expected]
        assert (await nodes.http("GET", "/topics/new"))["configs"] == {"lateness.ms": "7", **BY_TS.configs}
        assert (await copy(nodes)).copied_count == 0
        await nodes.http("PATCH", "/topics/old", {"partitions": 2})
        await nodes.produce("old", 1, readings([31]))
        result = await copy(nodes)
        assert (result.copied_count, result.total_count) == (1, 31)
        assert await numbers(nodes, "new", 2) == [expected, [31]]


@contextmanager
def meanwhile(owner, method, call_number, action):
    """Run the coroutine function `action` on the test's event loop just before one call of a method."""
    original, loop, calls = getattr(owner, method), asyncio.get_running_loop(), []

    def call(*arguments):
        calls.append(arguments)
        if len(calls) == call_number:
            asyncio.run_coroutine_threadsafe(action(), loop).result()
        return original(*arguments)

    with patch.object(owner, method, call):
        yield


@pytest.mark.parametrize(("owner", "method"), [(KafkaCluster, "commit"), (PartitionProducer, "finish")])
async def test_a_second_copy_fences_the_first(tmp_path, owner, method):
    async with backup_nodes(tmp_path) as nodes:
        await nodes.http("POST", "/topics", {"name": "old"})
        await nodes.produce("old", 0, readings(range(40)))
        second = meanwhile(owner, method, 2, lambda: copy(nodes))
        with small_chunks(), second, pytest.raises(CopyError, match="Another copy"):
            await copy(nodes)
        assert (await nodes.http("GET", "/topics/new"))["configs"] == BY_TS.configs
        await nodes.produce("old", 0, readings([40]))
        assert (await copy(nodes)).total_count == 41
        assert await numbers(nodes) == [[*range(41)]]


async def test_a_batch_that_arrives_after_its_copy_was_killed_displaces_no_record(tmp_path):
    finish, delayed = PartitionProducer.finish, []

    def delay(producer):
        delayed.append(producer)
        raise InterruptedError

    def deliver():
        with delayed[0]._kafka:
            finish(delayed[0])

    async with backup_nodes(tmp_path) as nodes:
        await nodes.http("POST", "/topics", {"name": "old"})
        await nodes.produce("old", 0, readings(range(3)))
        with patch.object(PartitionProducer, "finish", delay), pytest.raises(InterruptedError):
            await copy(nodes)
        # The source again has three records, but not the same ones.
        await nodes.http("POST", "/topics/old/erasures", {"key": "k1"})
        await nodes.produce("old", 0, readings([3]))
        arrival = meanwhile(PartitionProducer, "finish", 1, lambda: asyncio.to_thread(deliver))
        with arrival, pytest.raises(CopyError, match="Another copy"):
            await copy(nodes)
        await copy(nodes)
        assert await numbers(nodes) == [[0, 1, 2, 3]]


async def test_a_copy_stops_if_its_source_is_replaced_and_its_temporary_settings_are_not_inherited(tmp_path):
    async with backup_nodes(tmp_path) as nodes:

        async def replace_source():
            await nodes.http("DELETE", "/topics/old")
            await nodes.http("POST", "/topics", {"name": "old"})
            await nodes.produce("old", 0, readings(range(100, 130)))

        await nodes.http("POST", "/topics", {"name": "old"})
        await nodes.produce("old", 0, readings(range(30)))
        replacement = meanwhile(PartitionProducer, "finish", 1, replace_source)
        with small_chunks(), replacement, pytest.raises(CopyError, match="created again"):
            await copy(nodes)
        assert max((await numbers(nodes))[0]) < 30
        await copy(nodes, CopyOptions(), "new", "third")
        assert (await nodes.http("GET", "/topics/third"))["configs"] == BY_TS.configs


async def test_records_that_are_deleted_during_a_copy_are_reported(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await nodes.http("POST", "/topics", {"name": "old"})
        await nodes.produce("old", 0, readings(range(30)))
        deletion = meanwhile(PartitionProducer, "finish", 1, lambda: nodes[1].partition("old").raise_log_start(25))
        with small_chunks(), deletion:
            (note,) = (await copy(nodes)).notes
        assert "below offset 25" in note


async def test_records_in_runs_are_copied_and_aborted_or_uncommitted_ones_are_not(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await nodes.http("POST", "/topics", {"name": "old", "configs": STREAM})
        await nodes.produce("old", 0, readings([0, 1]))
        await nodes.http("POST", "/topics/old/splits/seal")
        await nodes.apply_retention("old", "retention.ms")
        assert await numbers(nodes, "old") == [[]]
        topic, producer = nodes.node(1).topics.get("old"), TransactionalProducer(nodes.node(1), "x")
        await producer.init()
        for n, is_commit in ((2, False), (3, True)):
            await producer.write(topic, 0, readings([n]), nodes.now_ms())
            await producer.end(is_commit=is_commit)
        await nodes.until(lambda: nodes[1].partition("old").last_stable_offset == 6)
        await producer.write(topic, 0, readings([4]), nodes.now_ms())
        await copy(nodes, CopyOptions())
        (rows,) = await read(nodes, "new")
        assert rows == readings([0, 1, 3])


async def test_a_copy_can_return_to_the_producers_timestamps(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        configs = {**BY_TS.configs, "event.time.keep.produced": "true"}
        await nodes.http("POST", "/topics", {"name": "old", "configs": configs})
        await nodes.http("POST", "/topics/old/records", {"records": [{"timestamp": SENT_MS, "value": {"ts": T0}}]})
        arguments = ["topics", "copy", "old", "new", "--producer-time", "--http", nodes.addresses[1][1]]
        await asyncio.to_thread(program.main, arguments, standalone_mode=False)
        assert [(await read(nodes, name))[0][0].timestamp_ms for name in ("old", "new")] == [T0, SENT_MS]


async def test_an_unrelated_topic_other_times_and_a_wrong_path_are_rejected(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        for name in ("old", "other"):
            await nodes.http("POST", "/topics", {"name": name})
            await nodes.produce(name, 0, readings([0]))
        for options, old, new, fact in [
            (BY_TS, "old", "old", "itself"),
            (BY_TS, "old", "other", "already has records"),
            (CopyOptions(configs={"event.time.path": "time"}), "old", "new", "topics propose old"),
            (CopyOptions(configs={"lateness.ms": "soon"}), "old", "new", "lateness.ms='soon'"),
            (CopyOptions(attributes={"n": "huge"}), "old", "new", "huge"),
        ]:
            with pytest.raises(CopyError, match=fact):
                await copy(nodes, options, old, new)
        assert (await copy(nodes)).is_created
        with pytest.raises(CopyError, match="another topic"):
            await copy(nodes, old="other")
        with pytest.raises(CopyError, match=r"event\.time\.path='ts'"):
            await copy(nodes, CopyOptions(configs={"event.time.path": "n"}))
        assert [await numbers(nodes, name) for name in ("other", "new")] == [[[0]], [[0]]]
        assert (await nodes.http("GET", "/topics/other"))["configs"] == {}


def test_the_floor_is_never_above_a_remaining_time():
    floor = TimeFloor(range(100, 1_000_100))
    chunks = [(100 + 1_000 * n, 5 if n == 400 else n) for n in range(1, 1_001)]
    for end_offset, least_ms in chunks:
        floor.add(end_offset, least_ms)
    for row, (end_offset, _) in enumerate(chunks):
        assert floor.at(end_offset - 1_000) <= min(least_ms for _, least_ms in chunks[row:])
    assert floor.at(900_100) >= 899


def test_avro_times_are_predicted_with_a_registry_and_hold_the_watermark_without_one():
    schema = {"type": "record", "name": "R", "fields": [{"name": "ts", "type": "long"}]}
    chunk = Chunk(bytearray(encode_batch([Record(0, SENT_MS, None, avro(schema, {"ts": T0}))], base_offset=0)), 1, 0)
    unread = TimePredictor(BY_TS.configs, None).predict(chunk)
    assert (unread.least_ms, unread.unusable_count, unread.unread_count) == (TIMESTAMP_MS_MIN, 0, 1)
    with local_registry() as registry:
        registry.schemas[7] = Registered(json.dumps(schema))
        predictor = TimePredictor(BY_TS.configs, HttpSchemaRegistry(f"http://{registry.address}"))
        assert predictor.predict(chunk) == (T0, T0, 0, 0)


async def test_the_registry_defaults_to_the_nodes_and_may_be_unreadable(tmp_path):
    schema = {"type": "record", "name": "R", "fields": [{"name": "ts", "type": "long"}]}
    async with backup_nodes(tmp_path) as nodes:
        await nodes.http("POST", "/topics", {"name": "old"})
        await nodes.produce("old", 0, [Record(0, SENT_MS, None, avro(schema, {"ts": T0}))])
        with local_registry() as registry:
            registry.schemas[7] = Registered(json.dumps(schema))
            url = f"http://{registry.address}"
            with patch.object(type(nodes.node(1).streams), "schema_registry_url", url):
                assert (await copy(nodes)).unread_count == 0
                with patch.object(HttpSchemaRegistry, "fetch", side_effect=RegistryAwayError("HTTP 401")):
                    assert (await copy(nodes, new="other")).unread_count == 1


@pytest.mark.evidence
@pytest.mark.clients
def test_the_documented_permissions_are_enough(tmp_path, alone, monkeypatch):
    node = NodeProcess(tmp_path / "data", environment={"TIMESPLIT_SUPER_USERS": "User:root"}).start()
    try:
        monkeypatch.setenv("TIMESPLIT_HTTP", node.http)
        node.post_json("/api/v1/topics", {"name": "old", "schema": {"n": "long"}})
        records = [{"value": {"ts": T0 + n * 1_000, "n": n}} for n in range(40)]
        node.post_json("/api/v1/topics/old/records", {"records": records})

        def allow(operations, *resource):
            for operation in operations.split():
                assert alone("acls", "add", "--allow", "User:ANONYMOUS", "--operation", operation, *resource).code == 0

        # Alter is needed only to add the other ACLs.
        allow("Alter Describe", "--cluster")
        allow("Read DescribeConfigs", "--topic", "old")
        allow("Create Write Read Alter AlterConfigs", "--topic", "new")
        # A resource without any ACL is open to everybody.
        assert alone("acls", "add", "--allow", "root", "--operation", "All", "--group", "*", "--topic", "*").code == 0
        command = ("topics", "copy", "old", "new", "--time", "ts", "--json", "--local")
        denied = alone(*command)
        assert (denied.code, "timesplit-copy-" in denied.err) == (1, True), denied.err
        allow("Read", "--group", "timesplit-copy-", "--prefixed")
        with small_chunks():
            assert alone(*command).json()["copied_count"] == 40
    finally:
        node.stop()


async def test_a_header_name_that_is_not_utf8_keeps_its_bytes(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await nodes.node(1).topic_admin.create_topic(NewTopic(name="old", partitions=1))
        with patch("store.records.batches.encode_headers", return_value=b"\x02\x0aname\xff\x02v"):
            await nodes.produce("old", 0, [readings([0])[0]._replace(headers=(("name", b"v"),))])
        await copy(nodes)
        with patch("store.records.batches.read_headers", lambda payload, start, end, *_: bytes(payload[start:end])):
            [[row]] = await read(nodes, "new")
        assert b"\x0aname\xff\x02v" in row.headers
