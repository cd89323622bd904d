"""Rarer forms of Debezium's records."""

import json

import pytest

from store.decoding.change_marks import CONNECTOR_HEADER
from store.decoding.schema_cache import SchemaKind, SchemaText
from store.model.events import Record
from tests.query.sql.sources.test_source_changes import create_table
from tests.support.debezium_table import SourceColumn
from tests.support.partitions import append_with_retry
from tests.support.registry_fixtures import avro
from tests.support.view_node import view_node

pytestmark = pytest.mark.virtual_time


async def test_jsons_null_is_a_deletion_only_with_debeziums_header(tmp_path):
    async with view_node(tmp_path) as one:
        capture = await create_table(one, "flat json", "plain")
        headers = [(CONNECTOR_HEADER, b"postgresql")]
        rows = [(b"deleted", b"null", headers), (b"ordinary", b"null", ()), (b"row", b'{"n":null}', headers)]
        records = [Record(offset, one.node.now_ms(), *row) for offset, row in enumerate(rows)]
        topic = one.node.topics.get("orders")
        await append_with_retry(lambda: one.node.partitions.get(topic, 0), records, one.node.now_ms)
        assert await capture.read("SELECT _key FROM LATEST ORDER BY 1") == [(b"ordinary",), (b"row",)]


async def test_an_avro_column_of_another_type_is_no_renaming_of_a_dropped_one(tmp_path):
    status = SourceColumn("status", "string")
    async with view_node(tmp_path) as one:
        capture = await create_table(one, "avro", "plain", columns=[SourceColumn("price"), status])
        await capture.table.send("c", [{"id": 1, "price": 5}])
        capture.table.columns[1:] = [status, SourceColumn("is_gift", "boolean")]
        await capture.table.send("c", [{"id": 2, "is_gift": True}])
        assert await capture.read("SELECT count(@is_gift) FROM LATEST") == [(1,)]


async def test_ordinary_avro_with_debeziums_name_keeps_reading_its_defaults(tmp_path):
    fields = [{"name": "id", "type": "int"}, {"name": "weight", "type": "int", "default": 2}]
    async with view_node(tmp_path) as one:
        capture = await create_table(one, "flat avro", "plain")
        records = []
        for count in (1, 2):
            schema = {"type": "record", "name": "shop.Value", "fields": fields[:count]}
            one.time.services.schemas.registered.add(count, SchemaKind.AVRO, SchemaText(json.dumps(schema)))
            value = avro(schema, {"id": count, "weight": 5}, count)
            records.append(Record(count - 1, one.node.now_ms(), b"%d" % count, value))
        topic = one.node.topics.get("orders")
        await append_with_retry(lambda: one.node.partitions.get(topic, 0), records, one.node.now_ms)
        assert await capture.read("SELECT sum(weight) FROM LATEST") == [(7,)]


async def test_unnamed_connect_schemas_are_no_versions_of_one_table(tmp_path):
    async with view_node(tmp_path) as one:
        capture = await create_table(one, "flat json", "plain")
        records = []
        for offset, name in enumerate(("amount", "distance")):
            schema = {"type": "struct", "fields": [SourceColumn(name, is_optional=False).to_connect()]}
            value = json.dumps({"schema": schema, "payload": {name: 5}}).encode()
            records.append(Record(offset, one.node.now_ms(), name.encode(), value))
        topic = one.node.topics.get("orders")
        await append_with_retry(lambda: one.node.partitions.get(topic, 0), records, one.node.now_ms)
        assert await capture.read("SELECT sum(@amount) FROM LATEST") == [(5,)]
