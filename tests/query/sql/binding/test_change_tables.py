"""The catalogs list `__latest` for the topics of changes, and for no other stream."""

import json
from dataclasses import replace

import pyarrow as pa

from gateway.flight.catalog import run_metadata_command
from gateway.flight.client_profile import ClientProfile
from gateway.flight.protocol import flight_sql_pb2 as pb
from query.sql.binding.information_schema import list_change_tables, list_readable_topics
from sharding.api.topics import NewTopic
from store.model.declarations import expand_names
from store.model.schema import Schema
from tests.sharding.access.samples import acl
from tests.support.debezium_table import FORMS, DebeziumTable, SourceColumn
from tests.support.postgres_listener import postgres_listener

AMOUNT, NOTE = SourceColumn("amount"), SourceColumn("note", "string")
VIEWS = "SELECT table_name FROM information_schema.tables WHERE table_type = 'VIEW' ORDER BY 1"


async def apply_proposal(server, name):
    node = server.node.node
    proposal, schema = await node.streams.get(name).propose(omits_metadata=True), node.topics.get(name).schema
    added = expand_names({one.name: one.declaration for one in proposal.attributes})
    configs = {"schema": json.dumps((schema.declared() if schema else {}) | added)}
    configs |= {"sql.latest.listed": "true"} if proposal.lists_latest else {}
    await node.topic_admin.set_topic_configs(name, configs)
    return [*added]


async def test_tools_find_the_current_rows_in_every_form_after_each_change_of_columns(tmp_path):
    async with postgres_listener(tmp_path) as server:
        node, names = server.node.node, {form: form.replace(" ", "_") for form in FORMS}
        for form, name in names.items():
            await node.topic_admin.create_topic(NewTopic(name=name, partitions=1))
            table = DebeziumTable(server.node, name, form, [AMOUNT])
            await table.send("r", [{"id": key, "amount": 1} for key in range(3)])
            await apply_proposal(server, name)
            table.columns.append(NOTE)
            await table.send("u", [{"id": 0, "amount": 2}])
            assert await apply_proposal(server, name) == [table.root + "note"]
            table.columns[1] = replace(AMOUNT, name="total")
            await table.send("u", [{"id": key, "total": 5} for key in range(3)])
            assert await apply_proposal(server, name) == [table.root + "total"]
            assert await apply_proposal(server, name) == []
        text = "SELECT attname FROM pg_attribute WHERE attrelid = 'flat_avro.__latest'::regclass AND attnum > 6"
        assert await server.rows(text) == [("id",), ("amount",), ("note",), ("total",)]

        for name, attributes in (("audit", ("op", "after")), ("github", ("payload.after", "payload.size"))):
            schema = Schema.of(expand_names(dict.fromkeys(attributes, "string")))
            await node.topic_admin.create_topic(NewTopic(name=name, partitions=1, schema=schema))
        listed = sorted(f"{name}.__latest" for name in names.values())
        assert [name for (name,) in await server.rows(VIEWS)] == listed
        found = await server.sql.query(VIEWS, (), None)
        assert pa.Table.from_batches([batch async for batch in found.batches]).column(0).to_pylist() == listed
        topics = list_readable_topics(node, None)
        tables = topics | list_change_tables(node, topics)
        for kind, expected in (("VIEW", listed), ("TABLE", [*topics])):
            flight = run_metadata_command(pb.CommandGetTables(table_types=[kind]), tables, "", ClientProfile())
            assert flight["table_name"].to_pylist() == expected

        await node.topic_admin.set_topic_configs("avro", {"sql.latest.listed": "false"})
        await server.secure_with_users(admin="secret", bob="secret")
        await server.access.add_acls([acl("User:bob", name=name) for name in ("avro", "json")])
        assert await server.rows(VIEWS, user="bob", password="secret") == [("json.__latest",)]
        assert await server.rows("SELECT to_regclass('flat_json.__latest')", user="bob", password="secret") == [(None,)]
