"""A result over `__latest` equals that of the source table, or has a warning that fails strict mode."""

import json
import random
from contextlib import asynccontextmanager
from dataclasses import replace

import duckdb
import pyarrow as pa
import pytest

from query.sql.sources.change_inspector import TOMBSTONE_WAIT_MS, ChangeInspector
from sharding.api.topics import NewTopic
from store.model.events import Record
from store.model.schema import Schema
from store.model.timestamps import format_timestamp_ms
from store.query.prefix_cache import PrefixCache
from tests.support.debezium_table import FORMS, ID, PLACEHOLDER, DebeziumTable, SourceColumn
from tests.support.partitions import append_with_retry
from tests.support.tiers import sampled
from tests.support.view_node import START_MS, view_node

pytestmark = pytest.mark.virtual_time

AMOUNT, STATUS = SourceColumn("amount", is_optional=False), SourceColumn("status", "string")
TOTAL = replace(AMOUNT, name="total")
SETUPS = (
    ("json", "stream"),
    ("flat json", "compacted"),
    ("flat json", "plain"),
    ("avro", "stream"),
    ("flat avro", "plain"),
)
"""The form of the records and the kind of the topic. Only a plain one has no attributes."""


class Capture:
    def __init__(self, one, table):
        self.one, self.table = one, table

    async def run(self, text):
        """Return the rows, and the messages that fail strict mode."""
        found = await self.one.sql.query(self.table.format(text), (), None)
        table = pa.Table.from_batches([batch async for batch in found.batches], found.schema)
        rows = [*zip(*(column.to_pylist() for column in table.columns), strict=True)]
        return rows, [warning.message for warning in found.meta.warnings if warning.affects_result]

    async def read(self, text):
        rows, faults = await self.run(text)
        assert faults == [], text
        return rows

    async def fail(self, text):
        _, faults = await self.run(text)
        assert faults, text
        return " ".join(faults)


async def create_table(one, form, kind, name="orders", columns=(AMOUNT, STATUS)):
    table = DebeziumTable(one.time, name, form, columns)
    types = {"int32": "long", "string": "string"}
    paths = {table.root + column.name: types[column.kind] for column in table.columns}
    attributes = {path: f"{kind} from {path}" for path, kind in paths.items()}
    configs = {"cleanup.policy": "compact", "view.enabled": "false"} if kind == "compacted" else {}
    schema = None if kind == "plain" else Schema.of(attributes)
    await one.node.topic_admin.create_topic(NewTopic(name=name, partitions=2, configs=configs, schema=schema))
    return Capture(one, table)


@asynccontextmanager
async def capture_tables(folder, setups=SETUPS):
    """Yield a table of ten orders in each setup."""
    async with view_node(folder) as one:
        captures = []
        for number, (form, kind) in enumerate(setups):
            capture = await create_table(one, form, kind, f"orders{number}")
            await capture.table.send("r", [{"id": n, "amount": 10, "status": "placed"} for n in range(10)])
            captures.append(capture)
        yield captures


async def test_a_deleted_row_is_not_counted_whether_live_cached_or_sealed(tmp_path):
    async with capture_tables(tmp_path) as captures:
        for capture in captures:
            count = "SELECT count(*), count(@status) FROM LATEST"
            assert await capture.read(count) == [(10, 10)]
            await capture.table.send("d", [{"id": n} for n in range(3)])
            assert await capture.read(count) == [(7, 7)]
            topic = capture.one.node.topics.get(capture.table.topic)
            if topic.schema and "cleanup.policy" not in topic.configs:
                await capture.one.time.seal(topic)
            await capture.table.send("c", [{"id": 0, "amount": 1, "status": "again"}])
            capture.one.time.clock.advance(2 * TOMBSTONE_WAIT_MS)
            assert await capture.read(count) == [(8, 8)]
            assert await capture.read("SELECT count(*) FROM LATEST WHERE _key = '1'") == [(0,)]


@pytest.mark.parametrize(
    ("value", "is_deleted"),
    [
        (b'{"schema":{"type":"struct"},"payload":null}', True),
        (b' { "payload" : null , "schema" : { "type" : "string" } }\n', True),
        (b'{"schema":"v1","payload":null}', False),
        (b'{"schema":{"version":1},"payload":null}', False),
        (b'{"schema":{"type":"struct"},"payload":null,"id":1}', False),
        (b'{"schema":{"type":"struct"},"payload":{"payload":null}}', False),
        (b'{"schema":{"type":"struct"},"payload":{"id":1,"__deleted":"true"}}', False),
        (b'{"schema":{"type":"struct"},"payload":null', False),
        (b'{"op":"d","after":null}', False),
    ],
)
async def test_only_connects_envelope_with_a_null_payload_is_a_deletion(tmp_path, value, is_deleted):
    async with view_node(tmp_path) as one:
        capture = await create_table(one, "json", "plain")
        topic = one.node.topics.get("orders")
        records = [Record(0, one.node.now_ms(), b"key", value)]
        await append_with_retry(lambda: one.node.partitions.get(topic, 0), records, one.node.now_ms)
        one.time.clock.advance(2 * TOMBSTONE_WAIT_MS)
        assert await capture.read("SELECT count(*) FROM LATEST") == [(int(not is_deleted),)]


UNCHANGED_BY_DELETIONS = (
    "SELECT sum(@amount), count(@id), max(upper(@status)), avg(@amount * 2) FROM LATEST",
    "SELECT count(*) FROM LATEST WHERE @op <> 'd'",
    "SELECT count(*) FILTER (WHERE @op <> 'd') FROM LATEST",
    "SELECT count(*) FROM LATEST WHERE @id IS NOT NULL",
    "WITH o AS (SELECT @op = 'd' AS is_gone, @id FROM LATEST) SELECT count(*) FROM o WHERE NOT is_gone",
    "SELECT count(*) FROM LATEST WHERE lower(@status) LIKE 'p%' OR @amount BETWEEN 1 AND 2",
    "SELECT count(*) FROM LATEST WHERE _key = '7'",
    "SELECT sum(CASE WHEN @status = 'placed' THEN 1 ELSE 0 END), sum(coalesce(@amount, 0)) FROM LATEST",
    "SELECT count_if(@amount IS NOT NULL), count_if(@amount > 0) FROM LATEST",
    "SELECT sum(coalesce(a, 0)) FROM (SELECT @amount AS a FROM LATEST)",
    "SELECT coalesce(sum(coalesce(@amount, 0)), 0) FROM LATEST WHERE _key = '1'",
    "SELECT count(*) FROM LATEST a JOIN LATEST b ON a.@id = b.@id",
    "SELECT count(*) FROM (SELECT @status AS s, count(*) FROM LATEST GROUP BY ALL) WHERE s <> ''",
    "WITH o AS (SELECT @amount * 2 AS n FROM LATEST UNION ALL SELECT 1) SELECT sum(n) FROM o",
    "SELECT count(*) FROM range(10) r(n) WHERE n IN (SELECT @id FROM LATEST)",
    "SELECT count(*) FROM range(10) r(n) WHERE EXISTS (SELECT 1 FROM LATEST WHERE @id = n)",
    "SELECT n, o.@amount FROM range(10) r(n) LEFT JOIN LATEST o ON o._key = n::VARCHAR ORDER BY n",
    "SELECT sum(o.@amount) FROM range(10) r(n) ASOF JOIN LATEST o ON n >= o.@id",
    "SELECT count(*) FROM range(10) r(n) ASOF JOIN LATEST o ON n::VARCHAR >= o._key::VARCHAR AND o.@op <> 'd'",
)
CHANGED_BY_DELETIONS = (
    "SELECT count(*) FROM LATEST",
    "SELECT @id FROM LATEST ORDER BY 1",
    "SELECT @status, sum(@amount) FROM LATEST GROUP BY 1 ORDER BY 1",
    "SELECT sum(@amount) / count(*) FROM LATEST",
    "SELECT count(*), count(*) FILTER (WHERE @op = 'u') FROM LATEST",
    "WITH o AS (SELECT @op AS op FROM LATEST) SELECT (SELECT count(*) FROM o WHERE op <> 'd'), count(*) FROM o",
    "SELECT avg(coalesce(@amount, 0)) FROM LATEST",
    "SELECT sum(coalesce(@amount, 0)) FROM LATEST WHERE _key = '1'",
    "SELECT count_if(@amount IS NOT NULL) FROM LATEST WHERE _key = '1'",
    "SELECT sum(coalesce(@amount, 0)) FILTER (WHERE @status IS NULL) FROM LATEST",
    "SELECT sum(coalesce(a, 0)) FROM (SELECT @amount AS a FROM LATEST WHERE @status IS NULL)",
    "SELECT sum(coalesce(@amount, 0)) FROM (VALUES ('1')) r(k) JOIN LATEST o ON o._key = k",
    "SELECT sum(CASE WHEN @amount > 0 THEN nullif(1, 1) ELSE 0 END) FROM LATEST",
    "SELECT count(*) FROM LATEST WHERE @status IS NULL OR @amount > 1",
    "SELECT count(*) FROM LATEST WHERE @status IS DISTINCT FROM 'placed'",
    "SELECT count(*) FROM LATEST a LEFT JOIN LATEST b ON a.@id = b.@id",
    "WITH o AS (SELECT @op AS op, @id AS id FROM LATEST) SELECT count(*) FROM o",
    "SELECT count(*) FROM range(10) r(n) WHERE n NOT IN (SELECT @id FROM LATEST)",
    "SELECT count(*) FROM range(10) r(n) JOIN LATEST o ON o._key = n::VARCHAR",
    "SELECT count(o._key) FROM range(10) r(n) LEFT JOIN LATEST o ON o._key = n::VARCHAR",
    "SELECT sum(n) FROM (SELECT @amount AS n FROM LATEST ORDER BY n NULLS FIRST LIMIT 4)",
    "SELECT max(n) FROM (SELECT @id, row_number() OVER () AS n FROM LATEST)",
    "SELECT sum(o.@amount) FROM (VALUES ('0')) r(k) ASOF JOIN LATEST o ON k <= o._key::VARCHAR",
    "SELECT sum(n * a) FROM range(10) r(n) POSITIONAL JOIN (SELECT @amount AS a FROM LATEST ORDER BY _key)",
)


@pytest.mark.parametrize(
    ("form", "kind"), [("json", "stream"), pytest.param("avro", "plain", marks=pytest.mark.evidence)]
)
async def test_a_deletion_without_a_tombstone_affects_only_the_results_that_it_changes(tmp_path, form, kind):
    async with capture_tables(tmp_path, [(form, kind)] * 2) as (kept, removed):
        for capture in (kept, removed):
            await capture.table.send("d", [{"id": n} for n in range(3)], has_tombstones=capture is removed)
        assert await kept.read("SELECT count(*) FROM LATEST") == [(10,)]
        kept.one.time.clock.advance(TOMBSTONE_WAIT_MS)
        for text in UNCHANGED_BY_DELETIONS:
            assert await kept.read(text) == await removed.read(text), text
        for text in CHANGED_BY_DELETIONS:
            rows, (message,) = await kept.run(text)
            assert rows != await removed.read(text), text
            assert f"WHERE {kept.table.op} <> 'd'" in message, text
        assert await kept.read("SELECT count(*) FROM LATEST WHERE @op = 'd'") == [(3,)]
        assert await kept.read("SELECT @op, count(*) FROM LATEST GROUP BY ALL ORDER BY 1") == [("d", 3), ("r", 7)]
        assert await kept.read("SELECT @op, @id FROM LATEST ORDER BY 1 LIMIT 1") == [("d", None)]


async def test_a_sum_of_zeros_for_a_table_whose_rows_are_all_deleted_gets_a_warning(tmp_path):
    async with capture_tables(tmp_path, [("json", "plain")]) as (capture,):
        await capture.table.send("d", [{"id": n} for n in range(10)], has_tombstones=False)
        capture.one.time.clock.advance(TOMBSTONE_WAIT_MS)
        total = "SELECT sum(coalesce(@amount, 0)) FROM LATEST"
        assert "10 of 10 rows" in await capture.fail(total)
        assert await capture.read(f"{total} WHERE @op <> 'd'") == [(None,)]


async def test_an_old_deletion_that_has_just_arrived_waits_for_its_tombstone(tmp_path):
    async with capture_tables(tmp_path, [("json", "plain")]) as (capture,):
        capture.one.time.clock.advance(2 * TOMBSTONE_WAIT_MS)
        await capture.table.send("d", [{"id": 1}], has_tombstones=False, age_ms=60_000)
        assert await capture.read("SELECT count(*) FROM LATEST") == [(10,)]
        capture.one.time.clock.advance(TOMBSTONE_WAIT_MS)
        assert "1 of 10 rows" in await capture.fail("SELECT count(*) FROM LATEST")


async def test_a_renamed_column_affects_the_results_that_read_one_of_its_names(tmp_path):
    async with capture_tables(tmp_path) as captures:
        for capture in captures:
            table = capture.table
            table.columns[1] = TOTAL
            table.columns.append(SourceColumn("note"))
            await table.send("u", [{"id": n, "total": 10, "status": "paid", "note": 1} for n in range(3)])
            both = "SELECT sum(coalesce(@total, @amount)), sum(@note), count(@status) FROM LATEST"
            assert await capture.read(both) == [(100, 3, 10)]
            for text in (
                "SELECT sum(@total) FROM LATEST",
                "SELECT sum(@amount) FROM LATEST",
                "SELECT count(*) FROM LATEST WHERE @amount > 0",
                "SELECT sum(coalesce(@total, @id)) FROM LATEST",
                "SELECT sum(coalesce(@note, @total)) FROM LATEST",
                "SELECT @total FROM LATEST WHERE _key = '7'",
            ):
                assert table.format("coalesce(@total, @amount)") in await capture.fail(text), text
            for key in "17":
                assert await capture.read(f"SELECT coalesce(@total, @amount) FROM LATEST WHERE _key = '{key}'") == [
                    (10,)
                ]
            assert await capture.read("SELECT count(*) FROM (SELECT @total, @id FROM LATEST)") == [(10,)]

            await table.send("u", [{"id": n, "total": 10, "status": "paid"} for n in range(3, 10)])
            assert await capture.read(both) == [(100, 3, 10)]
            assert await capture.read("SELECT sum(@total) FROM LATEST") == [(100,)]
            assert len(await capture.read("SELECT * FROM LATEST")) == 10
            await capture.fail("SELECT sum(@amount) FROM LATEST")


async def test_coalesce_is_complete_only_if_it_gets_the_nulls_of_one_row(tmp_path):
    both = "WITH o AS (SELECT @id AS id, @total AS t, @amount AS a, coalesce(@total, 0) AS z FROM LATEST) "
    async with capture_tables(tmp_path, [("json", "stream"), ("avro", "plain")]) as captures:
        for capture in captures:
            capture.table.columns[1] = TOTAL
            await capture.table.send("u", [{"id": 1, "total": 10}])
            for text in (
                "SELECT sum(coalesce(t, a)) FROM o",
                "SELECT sum(coalesce(abs(t)::INT * 1, coalesce(a, 0))) FROM o",
                "SELECT sum(coalesce(y.t, y.a)) FROM o x JOIN o y USING (id)",
                "SELECT sum(coalesce(t, a)) // 2 FROM (FROM o UNION ALL FROM o)",
            ):
                assert await capture.read(both + text) == [(100,)], text
            for text in (
                "SELECT coalesce(sum(t), sum(a)) FROM o",
                "SELECT coalesce((SELECT sum(t) FROM o), (SELECT sum(a) FROM o))",
                "SELECT sum(coalesce(z, a)) FROM o",
                "SELECT sum(coalesce(greatest(t, 0), a)) FROM o",
                "SELECT sum(coalesce(x.t, y.a)) FROM o x JOIN o y ON y.id = (x.id + 1) % 10",
                "SELECT sum(coalesce(t, a)) FROM (SELECT t, a FROM o UNION ALL SELECT t, NULL FROM o)",
            ):
                await capture.fail(both + text)


async def test_coalesce_does_not_complete_rows_that_have_none_of_its_columns(tmp_path):
    async with capture_tables(tmp_path, [("json", "plain")] * 2) as (first, second):
        for capture in (first, second):
            capture.table.columns.append(SourceColumn("weight", default=2))
            await capture.table.send("u", [{"id": 1, "amount": 10, "weight": 2}])
        other = second.table.format("LATEST")
        await first.fail(f"SELECT sum(coalesce(a.@weight, b.@weight)) FROM LATEST a JOIN {other} b USING (_key)")
        first.table.columns[-1] = SourceColumn("mass")
        await first.table.send("u", [{"id": 2, "amount": 10, "mass": 2}])
        await first.fail("SELECT sum(coalesce(@mass, @weight)) FROM LATEST")


async def test_a_star_reports_an_added_column_that_none_of_the_selected_keys_has(tmp_path):
    async with view_node(tmp_path) as one:
        capture = await create_table(one, "json", "stream", columns=[AMOUNT, SourceColumn("weight", default=2)])
        table = capture.table
        weight = table.columns.pop()
        await table.send("r", [{"id": n, "amount": 10} for n in range(3)])
        table.columns.append(weight)
        await table.send("u", [{"id": 1, "amount": 10, "weight": 2}])
        for selected in ("*", "COLUMNS('weight')"):
            assert "'weight'" in await capture.fail(f"SELECT {selected} FROM LATEST WHERE _key = '2'")
            assert len(await capture.read(f"SELECT {selected} FROM LATEST WHERE _key = '1'")) == 1


async def test_a_name_that_passes_to_another_column_affects_both_columns_until_the_rows_are_sent_again(tmp_path):
    async with capture_tables(tmp_path, [("json", "plain"), ("avro", "plain")]) as captures:
        for capture in captures:
            table = capture.table
            table.columns[1:] = [TOTAL, STATUS, SourceColumn("amount")]
            await table.send("u", [{"id": 1, "total": 10, "status": "paid", "amount": 7}])
            for value in ("@amount", "@total", "coalesce(@total, @amount)"):
                assert "belongs to another column" in await capture.fail(f"SELECT sum({value}) FROM LATEST")
            assert await capture.read("SELECT count(@status) FROM LATEST") == [(10,)]
            await table.send("u", [{"id": n, "total": 10} for n in range(10) if n != 1])
            assert await capture.read("SELECT sum(@total), sum(@amount) FROM LATEST") == [(100, 7)]


async def test_a_column_that_is_renamed_beside_a_dropped_one_is_not_mistaken_for_that(tmp_path):
    async with capture_tables(tmp_path, [("json", "plain"), ("avro", "plain")]) as captures:
        for capture in captures:
            table = capture.table
            table.columns[1:] = [SourceColumn("state", "string")]
            await table.send("u", [{"id": 1, "state": "paid"}])
            assert table.format("coalesce(@state, @status)") in await capture.fail("SELECT count(@state) FROM LATEST")
            assert "no longer has" in await capture.fail("SELECT sum(@amount) FROM LATEST")

        capture = await create_table(captures[0].one, "json", "plain", columns=(AMOUNT, SourceColumn("weight")))
        await capture.table.send("r", [{"id": n, "amount": 10, "weight": 1} for n in range(3)])
        capture.table.columns[1:] = [SourceColumn("mass")]
        await capture.table.send("u", [{"id": 1, "mass": 1}])
        assert "coalesce(payload.after.mass, FORMER_NAME)" in await capture.fail("SELECT sum(@mass) FROM LATEST")
        assert await capture.read("SELECT sum(coalesce(@mass, @weight)) FROM LATEST") == [(3,)]


async def test_an_avro_default_in_the_place_of_an_absent_column_never_passes_in_silence(tmp_path):
    async with view_node(tmp_path) as one:
        capture = await create_table(one, "avro", "plain", columns=[SourceColumn("weight", default=2)])
        table = capture.table
        await table.send("r", [{"id": n, "weight": 10} for n in range(3)])
        table.columns[1:] = [SourceColumn("mass", default=2)]
        await table.send("u", [{"id": 1, "mass": None}])
        both = "SELECT sum(coalesce(@mass, @weight)) FROM LATEST"
        assert "Read coalesce" not in await capture.fail(both)
        await table.send("u", [{"id": n, "mass": 10} for n in (0, 2)])
        await capture.fail(both)
        assert await capture.read("SELECT sum(@mass) FROM LATEST") == [(20,)]

        table.columns.append(SourceColumn("note"))
        await table.send("u", [{"id": 0, "note": 5}])
        table.columns[-1] = SourceColumn("note", default=7)
        await table.send("u", [{"id": 1, "note": 5}])
        assert "1 of 3 rows" in await capture.fail("SELECT sum(@note) FROM LATEST")


async def test_a_column_that_is_extracted_from_json_is_checked_too(tmp_path):
    async with capture_tables(tmp_path, [("json", "plain")]) as (capture,):
        capture.table.columns[1] = TOTAL
        await capture.table.send("u", [{"id": 1, "total": 10}])
        await capture.fail("SELECT sum((_value->>'$.payload.after.total')::INT) FROM LATEST")
        await capture.fail("SELECT sum((payload.after->>'total')::INT) FROM LATEST")
        assert await capture.read("SELECT sum((_value->>'$.payload.after.id')::INT) FROM LATEST") == [(45,)]


async def test_an_added_column_is_null_in_silence_only_if_it_is_optional_and_has_no_default(tmp_path):
    added = [SourceColumn("weight", default=2), SourceColumn("rank", is_optional=False), SourceColumn("note")]
    async with capture_tables(tmp_path) as captures:
        for capture in captures:
            capture.table.columns += added
            await capture.table.send("u", [{"id": 1, "amount": 10, "weight": 2, "rank": 1, "note": 5}])
            for name in ("weight", "rank"):
                assert "9 of 10 rows" in await capture.fail(f"SELECT sum(coalesce(@{name}, 0)) FROM LATEST")
            assert await capture.read("SELECT sum(@note), sum(@amount), count(@status) FROM LATEST") == [(5, 100, 9)]
            await capture.table.send("u", [{"id": n, "amount": 10, "rank": 1} for n in range(10) if n != 1])
            assert await capture.read("SELECT sum(@weight), sum(@rank) FROM LATEST") == [(2, 10)]


async def test_a_placeholder_affects_the_results_that_read_it_even_through_a_filter(tmp_path):
    async with capture_tables(tmp_path) as captures:
        for capture in captures:
            await capture.table.send("u", [{"id": 1, "amount": 20, "status": PLACEHOLDER}])
            for text in (
                "SELECT sum(length(@status)) FROM LATEST",
                "SELECT count(*) FROM LATEST WHERE @status = 'placed'",
            ):
                assert "REPLICA IDENTITY FULL" in await capture.fail(text)
            assert await capture.read("SELECT sum(@amount) FROM LATEST") == [(110,)]
            assert await capture.read("SELECT @status FROM LATEST WHERE _key = '2'") == [("placed",)]
            await capture.table.send("u", [{"id": 1, "amount": 20, "status": "placed"}])
            assert await capture.read("SELECT count(*) FROM LATEST WHERE @status = 'placed'") == [(10,)]


async def test_text_that_merely_mentions_the_placeholder_affects_nothing(tmp_path):
    async with capture_tables(tmp_path) as captures:
        for capture in captures:
            count = "SELECT count(@status) FROM LATEST"
            texts = (f"Why {PLACEHOLDER}?", f'The sink has "{PLACEHOLDER}"', f"{PLACEHOLDER} again")
            await capture.table.send("u", [{"id": n, "amount": 1, "status": text} for n, text in enumerate(texts)])
            assert await capture.read(count) == [(10,)]
            hstore = json.dumps({PLACEHOLDER: PLACEHOLDER}, separators=",:")
            await capture.table.send("u", [{"id": 0, "amount": 1, "status": hstore}])
            assert "REPLICA IDENTITY FULL" in await capture.fail(count)


@pytest.mark.parametrize("age_ms", [1, 5_000], ids=["equal", "older"])
async def test_the_log_orders_versions_whose_times_are_not_later_than_the_snapshot(tmp_path, age_ms):
    async with view_node(tmp_path) as one:
        for form in ("json", "flat avro"):
            capture = await create_table(one, form, "plain", form.replace(" ", "_"))
            # The snapshot has its highest offset in the partition that gets no change.
            await capture.table.send("r", [{"id": n, "amount": 10} for n in (0, 2, 1, 3, 5, 7, 9)])
            capture.table.columns = [ID, TOTAL, STATUS, SourceColumn("amount"), SourceColumn("weight")]
            await capture.table.send("u", [{"id": 0, "total": 10, "amount": 1, "weight": 2}], age_ms=age_ms)
            assert "another column" in await capture.fail("SELECT sum(@amount) FROM LATEST")
            assert await capture.read("SELECT sum(@weight) FROM LATEST") == [(2,)]


async def test_only_versions_of_the_same_record_type_are_compared(tmp_path):
    async def send(key, name, payload):
        fields = [SourceColumn(column, is_optional=False).to_connect() for column in payload]
        value = json.dumps({"schema": {"type": "struct", "name": name, "fields": fields}, "payload": payload})
        records = [Record(0, one.node.now_ms(), key, value.encode())]
        await append_with_retry(lambda: one.node.partitions.get(topic, 0), records, one.node.now_ms)

    async with view_node(tmp_path) as one:
        capture = await create_table(one, "flat json", "plain")
        topic = one.node.topics.get("orders")
        await send(b"1", "Placed", {"id": 1, "amount": 5})
        await send(b"2", "Shipped", {"id": 2, "carrier": 7})
        assert await capture.read("SELECT sum(@amount), sum(@carrier) FROM LATEST") == [(5, 7)]
        await send(b"3", "Placed", {"id": 3, "total": 5})
        assert "renamed" in await capture.fail("SELECT sum(@amount) FROM LATEST")
        assert await capture.read("SELECT sum(coalesce(@total, @amount)) FROM LATEST") == [(10,)]


async def test_binary_values_that_seem_to_name_many_schemas_are_not_fetched_one_by_one(tmp_path, monkeypatch):
    fetch, fetched = ChangeInspector._fetch, []
    monkeypatch.setattr(ChangeInspector, "_fetch", lambda self, events: fetched.append(1) or fetch(self, events))
    async with view_node(tmp_path) as one:
        capture = await create_table(one, "json", "plain")
        topic = one.node.topics.get("orders")
        records = [Record(n, one.node.now_ms(), b"%d" % n, (n << 24).to_bytes(8)) for n in range(200)]
        await append_with_retry(lambda: one.node.partitions.get(topic, 0), records, one.node.now_ms)
        assert await capture.read("SELECT sum(octet_length(_value)) FROM LATEST") == [(1_600,)]
        assert len(fetched) < 20


async def test_a_placeholder_for_a_map_or_an_array_affects_their_members(tmp_path):
    columns = [SourceColumn("labels", "map"), SourceColumn("sizes", "array"), AMOUNT]
    async with view_node(tmp_path) as one:
        for form in ("json", "flat json"):
            table = DebeziumTable(one.time, form.replace(" ", "_"), form, columns)
            schema = Schema.of({"size": f"long from {table.root}sizes[0]"})
            await one.node.topic_admin.create_topic(NewTopic(name=table.topic, partitions=1, schema=schema))
            capture, row = Capture(one, table), {"id": 1, "labels": {"color": "red"}, "sizes": [1], "amount": 10}
            await table.send("r", [row, row | {"id": 2}])
            await table.send("u", [row | {"labels": {PLACEHOLDER: PLACEHOLDER}}])
            assert "REPLICA IDENTITY FULL" in await capture.fail("SELECT count(@labels.color) FROM LATEST")
            assert await capture.read("SELECT sum(size), sum(@amount) FROM LATEST") == [(2, 20)]
            await table.send("u", [row | {"sizes": [*PLACEHOLDER.encode()]}])
            assert "REPLICA IDENTITY FULL" in await capture.fail("SELECT sum(size) FROM LATEST")
            assert await capture.read("SELECT count(@labels.color) FROM LATEST") == [(2,)]


async def test_a_time_range_that_ends_before_a_renaming_is_not_affected(tmp_path):
    async with capture_tables(tmp_path, [("json", "stream"), ("avro", "plain")]) as captures:
        for capture in captures:
            capture.table.columns[1] = TOTAL
            await capture.table.send("u", [{"id": 1, "total": 10}])
            renamed_ms = capture.one.node.now_ms()
            await capture.table.send("u", [{"id": 2, "total": 10}])
            text = "SELECT sum(@amount) FROM LATEST WHERE _ts < TIMESTAMPTZ '{}'"
            assert await capture.read(text.format(format_timestamp_ms(renamed_ms))) == [(80,)]
            await capture.fail(text.format(format_timestamp_ms(renamed_ms + 1)))


async def test_a_lookup_by_probe_reports_the_rows_that_lack_its_column(tmp_path, monkeypatch):
    monkeypatch.setattr(PrefixCache, "joined_keys_max", 0)
    async with view_node(tmp_path) as one:
        table = DebeziumTable(one.time, "orders", "flat json", [SourceColumn("code")])
        schema = Schema.of({"number": "long from payload.number"})
        configs = {"cleanup.policy": "compact", "view.enabled": "false"}
        await one.node.topic_admin.create_topic(NewTopic(name="orders", partitions=2, configs=configs, schema=schema))
        await table.send("r", [{"id": n, "code": n} for n in range(10)])
        table.columns[1] = SourceColumn("number")
        await table.send("u", [{"id": n, "number": n} for n in range(10) if n != 2])
        await one.define(table.format("SELECT t._ts, t.n, o.number FROM t LEFT JOIN LATEST o ON o.number = t.n"))
        await one.write((100, {"n": 1}), (200, {"n": 2}))
        await one.close_before(1_000)
        await one.catch_up()
        await Capture(one, table).fail("SELECT n, number FROM v")

        await table.send("u", [{"id": 2, "number": 2}])
        await one.write((1_200, {"n": 2}))
        await one.close_before(2_000)
        await one.catch_up()
        later = f"SELECT number FROM v WHERE _ts >= TIMESTAMPTZ '{format_timestamp_ms(START_MS + 1_000)}'"
        assert await Capture(one, table).read(later) == [(2,)]


async def test_a_lookup_omits_deleted_rows_and_reports_placeholders(tmp_path):
    async with capture_tables(tmp_path, [("flat json", "compacted")]) as (capture,):
        one, table = capture.one, capture.table
        await table.send("d", [{"id": 1}])
        await one.define(table.format("SELECT t._ts, t.n, o.@status AS status FROM t JOIN LATEST o ON o._key = t.s"))
        await one.write((100, {"s": "1", "n": 1}), (200, {"s": "2", "n": 2}))
        await one.close_before(1_000)
        await one.catch_up()
        assert await capture.read("SELECT n, status FROM v") == [(2, "placed")]
        await table.send("u", [{"id": 2, "amount": 1, "status": PLACEHOLDER}])
        await one.write((1_200, {"s": "2", "n": 3}))
        await one.close_before(2_000)
        await one.catch_up()
        await capture.fail("SELECT n, status FROM v")


@pytest.mark.parametrize("seed", sampled(range(4), quick_count=1))
async def test_random_changes_give_the_source_tables_result_or_a_warning(tmp_path, seed):
    rng, source = random.Random(seed), duckdb.connect()
    source.execute("CREATE TABLE t (id INT, amount INT)")
    names = (f"c{number}" for number in range(100))
    passed_count = 0
    async with view_node(tmp_path) as one:
        capture = await create_table(one, FORMS[seed], "plain", columns=[SourceColumn("amount")])
        table = capture.table
        for _ in range(25):
            name, at = next(names), rng.randrange(1, len(table.columns))
            action = rng.choice(["add", "add with default", "rename", "drop", *["write"] * 8])
            if action.startswith("add"):
                default = 2 if action == "add with default" else None
                source.execute(f"ALTER TABLE t ADD {name} INT DEFAULT {default or 'NULL'}")
                table.columns.append(SourceColumn(name, default=default))
            elif action == "rename":
                source.execute(f"ALTER TABLE t RENAME {table.columns[at].name} TO {name}")
                table.columns[at] = replace(table.columns[at], name=name)
            elif action == "drop" and len(table.columns) > 2:
                source.execute(f"ALTER TABLE t DROP {table.columns.pop(at).name}")
            deleted, *written = rng.sample(range(6), rng.randrange(2, 6))
            rows = [
                {column.name: rng.choice([None, 1, 5]) for column in table.columns} | {"id": key} for key in written
            ]
            source.execute("DELETE FROM t WHERE id IN ?", [[deleted, *written]])
            source.executemany(
                f"INSERT INTO t VALUES ({', '.join('?' * len(table.columns))})", [[*row.values()] for row in rows]
            )
            await table.send("d", [{"id": deleted}])
            await table.send("u", rows)
            text = f"SELECT count(*), sum(@{rng.choice(table.columns).name}::INT) FROM LATEST"
            found, faults = await capture.run(text)
            if not faults:
                passed_count += 1
                assert found == source.sql(text.replace("@", "").replace("LATEST", "t")).fetchall(), text
    assert passed_count >= 12
