"""Attributes from keys and headers, and schema ids in headers, in live indexes, runs, packs and erasures."""

import json
from contextlib import asynccontextmanager
from uuid import UUID

import pyarrow.parquet as pq
import pytest

from sharding.cluster.catalog import TopicRecord
from sharding.errors import SchemaUnavailableError
from sharding.files.registry import split_folder
from sharding.services.alter_topic import TopicChanges, alter_topic
from store.decoding.schema_cache import SchemaKind, SchemaText
from store.model.events import Record
from store.model.queries import EventsQuery
from tests.sharding.erasure.test_erasures import wait_for_erasure
from tests.sharding.packs.test_packer import packing_node
from tests.sharding.streams.test_final_results import (
    SETTINGS,
    _short_pauses,  # noqa: F401 - an autouse fixture
    first_total,
    open_trades,
    total,
)
from tests.sharding.streams.test_schema_lookup import T0, TRADE, FakeRegistry, create_trades
from tests.support.disk_bytes import files_with
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append_with_retry
from tests.support.registry_fixtures import avro

pytestmark = pytest.mark.virtual_time


GUID = "c03ffb71-bb66-4b3f-8090-c5cbe9415d5d"
PARTS = {"tenant": "string from _key.tenant", "trace": "string from _headers.trace-id"}
ADA, EVE = b'{"tenant": "ada-lovelace"}', b'{"tenant": "eve"}'
RECORDS = [
    (ADA, b'{"quantity": 1}', b"ada-lovelace-1"),
    (EVE, b'{"quantity": 2}', b"eve-1"),
    (ADA, None, b"ada-lovelace-2"),
]
ROWS = [("ada-lovelace", "ada-lovelace-1", 1), ("eve", "eve-1", 2), ("ada-lovelace", "ada-lovelace-2", None)]


async def append(trades, *records):
    rows = [Record(number, T0 + trades.count + number, *one) for number, one in enumerate(records)]
    trades.count += len(rows)
    await append_with_retry(lambda: trades.node.node.partitions.get(trades.topic, 0), rows, trades.node.clock.now_ms)


async def append_samples(trades):
    await append(trades, *[(key, value, [("trace-id", trace)]) for key, value, trace in RECORDS])


async def alter(trades, schema):
    await alter_topic(trades.node.node, "trades", TopicChanges(schema=schema))
    trades.topic = trades.node.node.topics.get("trades")
    await trades.node.ready(trades.topic)


async def read_rows(trades):
    result = await trades.node.node.streams.get("trades").events(EventsQuery(columns=[*PARTS, "quantity"]))
    rows = [row async for batch in result.batches for row in batch.to_pylist()]
    return [tuple(row[name] for name in (*PARTS, "quantity")) for row in rows]


def published(trades):
    return trades.node.services.topics.by_id[trades.topic.topic_id.bytes].history.published


def stored_rows(trades, folder):
    tables = [
        pq.read_table(split_folder(folder / "topics", manifest.topic_id, manifest.number) / run.name)
        for manifest in published(trades)
        for run in manifest.runs
    ]
    return [tuple(row.get(name) for name in (*PARTS, "quantity")) for table in tables for row in table.to_pylist()]


@asynccontextmanager
async def open_with_parts(folder):
    async with packing_node(folder, FakeClock()) as node:
        trades = await create_trades(node, **SETTINGS)
        await alter(trades, PARTS)
        await append_samples(trades)
        yield trades


async def test_key_and_header_attributes_are_indexed_sealed_and_erased(tmp_path):
    async with open_with_parts(tmp_path) as trades:
        assert await read_rows(trades) == ROWS
        await trades.node.seal(trades.topic)
        assert await read_rows(trades) == stored_rows(trades, tmp_path) == ROWS
        await append_samples(trades)
        await trades.node.node.erasures.erase("trades", ADA)
        assert await read_rows(trades) == [ROWS[1]] * 2
        await wait_for_erasure(trades.node, trades.topic)
        assert set(stored_rows(trades, tmp_path)) == {ROWS[1]}
        assert files_with(tmp_path, b"ada-lovelace") == []
        assert files_with(tmp_path, b"eve-1")


async def test_key_and_header_attributes_are_decoded_from_the_log_of_a_compacted_topic(tmp_path):
    async with open_with_parts(tmp_path) as trades:
        changes = {"cleanup.policy": "compact", "view.enabled": "false"}
        await trades.node.node.topic_admin.set_topic_configs("trades", changes)
        assert await read_rows(trades) == ROWS


async def test_new_key_attributes_reach_old_runs_although_one_key_schema_is_unknown(tmp_path):
    async with open_trades(tmp_path, FakeRegistry()) as trades:
        await append_samples(trades)
        await append(trades, (avro(TRADE, {"quantity": 1}, 57), b'{"quantity": 3}'))
        await trades.node.seal(trades.topic)
        await alter(trades, PARTS)
        expected = [*ROWS, (None, None, 3)]
        assert await read_rows(trades) == expected
        await trades.node.merge_runs()
        assert stored_rows(trades, tmp_path) == expected
        assert [one.missing_schemas for one in published(trades)] == [[57]]


class GuidRegistry(FakeRegistry):
    def fetch(self, schema_id):
        if schema_id == GUID and not self.is_down:
            return SchemaKind.AVRO, SchemaText(json.dumps(TRADE))
        return super().fetch(schema_id)


def with_guid(quantity):
    return None, avro(TRADE, {"quantity": quantity})[5:], [("__value_schema_id", b"\1" + UUID(GUID).bytes)]


@pytest.mark.parametrize("is_sealed", [False, True])
async def test_a_final_query_waits_for_a_key_schema_and_for_a_guid(tmp_path, is_sealed):
    registry = GuidRegistry()
    registry.is_down = True
    async with open_trades(tmp_path, registry) as trades:
        node = trades.node
        await alter(trades, {"from_key": "long from _key.quantity"})
        await append(trades, (avro(TRADE, {"quantity": 5}), b'{"quantity": 1}'), with_guid(3))
        await (node.seal if is_sealed else node.settle)(trades.topic)
        for skipped, needed in (("7", GUID), (GUID, "7")):
            await node.node.topic_admin.set_topic_configs("trades", {"schema.ids.skipped": skipped})
            with pytest.raises(SchemaUnavailableError, match=f"needs schema {needed},"):
                await total(trades, "from_key")
        await node.node.topic_admin.set_topic_configs("trades", {"schema.ids.skipped": f"7,{GUID}"})
        assert await total(trades) == (1, [])
        await node.node.topic_admin.set_topic_configs("trades", {"schema.ids.skipped": "12"})
        registry.is_down = False
        assert (await first_total(trades, "from_key"), await first_total(trades)) == ((5, []), (4, []))


async def test_an_older_topic_ignores_schema_ids_in_headers_until_the_setting_is_changed(tmp_path, monkeypatch):
    def make_old_record(**fields):
        return TopicRecord(**fields | {"reads_header_ids": False})

    monkeypatch.setattr("sharding.services.topic_admin.TopicRecord", make_old_record)
    registry = GuidRegistry()
    async with open_trades(tmp_path, registry) as trades:
        node = trades.node
        stale_header = (None, avro(TRADE, {"quantity": 1}), with_guid(0)[2])
        for finish in (node.seal, node.settle):
            await append(trades, stale_header, with_guid(10))
            await finish(trades.topic)
        assert await first_total(trades) == (2, [])
        assert [one.missing_schemas for one in published(trades)] == [[]]

        await node.node.topic_admin.set_topic_configs("trades", {"schema.ids.headers": "true"})
        await node.ready(trades.topic)
        assert await first_total(trades) == (20, [])
        await node.merge_runs()
        assert [one.reads_header_ids for one in published(trades)] == [True]
        assert [quantity for *_, quantity in stored_rows(trades, tmp_path)] == [None, 10]
        assert await first_total(trades) == (20, [])


async def test_runs_are_rewritten_for_line_protocol_and_erasure_removes_its_points(tmp_path):
    async with packing_node(tmp_path, FakeClock()) as node:
        trades = await create_trades(node, **SETTINGS)
        await alter(trades, PARTS)
        await append(trades, (b"ada", b"m,name=ada-lovelace quantity=1i"), (b"eve", b"m quantity=2i"))
        await node.seal(trades.topic)
        await node.node.topic_admin.set_topic_configs("trades", {"value.format": "line"})
        await node.ready(trades.topic)
        await node.merge_runs()
        assert [one.reads_lines for one in published(trades)] == [True]
        assert [quantity for *_, quantity in stored_rows(trades, tmp_path)] == [1, 2]
        await node.node.erasures.erase("trades", b"ada")
        await wait_for_erasure(node, trades.topic)
        assert await read_rows(trades) == stored_rows(trades, tmp_path) == [(None, None, 2)]
        assert [one.reads_lines for one in published(trades)] == [True]
        assert files_with(tmp_path, b"ada-lovelace") == []
