"""A view that an earlier release gave a wrong meaning blocks, keeps its rows, and is right after the remedy."""

import os
import subprocess
import sys
from contextlib import contextmanager
from typing import NamedTuple

import pytest
from msgspec.structs import replace

import timesplit
from query.materialized.definition.replacements import follow_widening
from query.materialized.errors import BlockedError
from query.sql.passes import pipeline
from query.sql.passes.json_subscripts import check_subscripts
from query.sql.passes.local_times import resolve_zone_names
from query.sql.passes.numeric_text import keep_fractions, reject_rounded_text
from query.sql.passes.record_texts import convert_record_texts
from store.errors import InvalidQueryError
from store.model.timestamps import format_timestamp_ms
from tests.support.last_release import (
    FORMAT_8_RELEASE,
    FORMAT_9_RELEASE,
    FORMAT_10_RELEASE,
    LAST_RELEASE,
    export_last_release,
)
from tests.support.polling import wait_until
from tests.support.tiers import sampled
from tests.support.view_node import START_MS, view_node

from .test_declarations import produce

ATTRIBUTES = {"s": "string", "n": "long", "tags": "json"}
EVENT = {"s": "Köln", "n": 7, "tags": ["red", "green"]}
CORRECTIONS = {check_subscripts, convert_record_texts, keep_fractions, reject_rounded_text, resolve_zone_names}


class Fault(NamedTuple):
    """`corrected` is the expression of the replacement, if that must differ."""

    expression: str
    wrong: object
    right: object
    cause: str
    corrected: str = ""


JSON_LENGTH = Fault("len(last(tags))", 15, 2, "JSON text", "len(last(tags)::JSON::VARCHAR[])")
JSON_MEMBER = Fault("len(last(tags->'$'))", 15, 2, "JSON text", "len(last(tags->'$')::JSON::VARCHAR[])")
ESCAPES = Fault("last(_key)::VARCHAR", "K\\xC3\\xB6ln", "Köln", "escapes")
ROUNDED_TEXT = Fault("max(n) = '6.5'", True, False, "rounds text")
FAULTS = (
    JSON_LENGTH,
    Fault("last(len(_value->'s'))", 6, 4, "JSON text", "last(len(_value->>'s'))"),
    ESCAPES,
    ROUNDED_TEXT,
    Fault("least(max(n), '6.5')::DOUBLE", 7, 6.5, "would be rounded", "least(max(n), 6.5)::DOUBLE"),
    Fault("minute(max(_ts) AT TIME ZONE 'UTC+05:30')", 0, 30, "time zone"),
    JSON_MEMBER,
    Fault("last('re' IN tags)", True, False, "JSON text", "last('re' IN tags::JSON::VARCHAR[])"),
    Fault("last(s || _key)", "KölnK\\xC3\\xB6ln", "KölnKöln", "escapes"),
    Fault("array_to_string(list(_key), ',')", "K\\xC3\\xB6ln", "Köln", "escapes"),
)
RIGHT_EXPRESSIONS = {
    "sum(n)::BIGINT": 7,
    "max(decode(_key)) || ' concat(_key)'": "Köln concat(_key)",
    "bool_or(_key = 'Bonn')": False,
    "len(max(tags)::JSON::VARCHAR[])": 2,
    "max(tags->>0)": "red",
    "max(len(_value->>'s'))": 4,
    "max(n) > 6.5": True,
}


def make_query(expression):
    return f"SELECT time_bucket(INTERVAL 1 second, _ts) AS began, {expression} AS r FROM j GROUP BY began"


@contextmanager
def without_corrections():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pipeline, "PASSES", [step for step in pipeline.PASSES if step.run not in CORRECTIONS])
        yield


async def define_as_released(one, query, name):
    """Store a view as release 0.2 did, with the rows that it has now."""
    with without_corrections():
        await one.define(query, name)
    released = replace(one.make_context(name).definition, keeps_fractions=False, version=2)
    await one.node.materialized.replace(one.node.topics.get(name).topic_id.bytes, released)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(one.sql.view_faults, "get", lambda _: "")
        await one.catch_up(name)


async def write_second(one, second):
    await one.write((1_000 * second, EVENT), topic="j")
    await one.close_before(1_000 * (second + 1), "j")


@pytest.mark.parametrize("fault", sampled(FAULTS, quick_count=6), ids=lambda fault: fault.expression)
async def test_a_view_with_a_wrong_meaning_computes_nothing_until_it_is_replaced(tmp_path, fault):
    current = 'SELECT r FROM "v.__current"'
    async with view_node(tmp_path) as one:
        await one.create_source("j", ATTRIBUTES)
        await write_second(one, 0)
        await define_as_released(one, make_query(fault.expression), "v")
        with pytest.raises(BlockedError, match=f"{fault.cause}.*OR REPLACE.*REFRESH"):
            await one.catch_up()  # It blocks even while no step is due.

        await write_second(one, 1)
        with pytest.raises(InvalidQueryError, match=fault.cause):
            await one.refresh(0, 1_000)
        assert await one.query(current) == [(fault.wrong,)]
        assert await one.list_problems(current) == [("blocked", 1)]
        if fault.corrected:
            with pytest.raises(InvalidQueryError, match=fault.cause):
                await one.define(make_query(fault.expression))

        await one.define(make_query(fault.corrected or fault.expression))
        await one.catch_up()
        assert await one.rows("r") == [(0, fault.wrong), (1_000, fault.right)]
        await one.refresh(0, 1_000)
        assert await one.rows("r") == [(1_000, fault.right), (0, fault.right)]
        assert await one.list_problems() == []


async def test_a_view_that_no_correction_concerns_keeps_running(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("j", ATTRIBUTES)
        await write_second(one, 0)
        for number, expression in enumerate(RIGHT_EXPRESSIONS):
            await define_as_released(one, make_query(expression), f"v{number}")
        await write_second(one, 1)
        for number, value in enumerate(RIGHT_EXPRESSIONS.values()):
            await one.catch_up(f"v{number}")
            assert await one.rows("r", f"v{number}") == [(0, value), (1_000, value)]


async def test_a_widening_does_not_replace_a_view_with_a_wrong_meaning(tmp_path):
    query = "SELECT _ts, _key, _key::VARCHAR AS id, a FROM p"
    async with view_node(tmp_path) as one:
        await produce(one, {"a": 1})
        with without_corrections():
            await one.define(query, "released")
        await one.define(query, "recent")
        before = dict(one.node.materialized.list_definitions())
        await one.write((1, {"a": 0.5}), topic="p")
        assert await one.query("SELECT sum(a) FROM p") == [(1.5,)]
        assert await follow_widening(one.node, one.sql, "recent", before["recent"])
        assert not await follow_widening(one.node, one.sql, "released", before["released"])
        assert one.node.materialized.list_definitions()["released"] == before["released"]


WRITE_VIEWS = """
import sys, time, timesplit
folder, *queries = sys.argv[1:]
with timesplit.open(folder) as database:
    database.create_topic("j", partitions=1, schema={attributes!r}, configs={{"retention.ms": -1, "lateness.ms": 0}})
    for ms in (0, 5_000):  # The second event closes the first window.
        database.insert("j", timesplit.Record(value={event!r}, key="Köln", timestamp={start_ms} + ms))
    for number, query in enumerate(queries):
        database.sql(f"CREATE MATERIALIZED VIEW v{{number}} AS {{query}}")
    while not all(len(database.events(f"v{{number}}")) for number in range(len(queries))):
        time.sleep(0.05)
"""


@pytest.mark.evidence
@pytest.mark.parametrize(
    ("commit", "fault"),
    [
        (FORMAT_8_RELEASE, ROUNDED_TEXT),
        (FORMAT_9_RELEASE, ESCAPES),
        (FORMAT_10_RELEASE, JSON_LENGTH),
        (LAST_RELEASE, JSON_MEMBER),
    ],
    ids=["0.2", "0.3", "0.4", "0.5"],
)
def test_the_remedy_repairs_a_view_that_a_release_has_stored(tmp_path, commit, fault):
    source = export_last_release(commit)
    program = WRITE_VIEWS.format(attributes=ATTRIBUTES, event=EVENT, start_ms=START_MS)
    queries = map(make_query, (fault.expression, *RIGHT_EXPRESSIONS))
    environment = {**os.environ, "PYTHONPATH": str(source), "TIMESPLIT_PURE": "1"}
    command = [sys.executable, "-c", program, tmp_path, *queries]
    subprocess.run(command, cwd=source, env=environment, check=True, timeout=120)

    with timesplit.open(tmp_path) as database:

        def select(text):
            return database.sql(text).column(0).to_pylist()

        def list_errors():
            return select("SELECT error FROM information_schema.materialized_views WHERE state = 'blocked'")

        wait_until(list_errors, what="the blockage")
        database.insert("j", timesplit.Record(value=EVENT, key="Köln", timestamp=START_MS + 10_000))
        for number, value in enumerate(RIGHT_EXPRESSIONS.values(), 1):
            text = f"SELECT r FROM v{number}"
            wait_until(lambda text=text: len(select(text)) >= 2, what="a row of the new release")
            assert set(select(text)) == {value}
        assert select('SELECT r FROM "v0.__current"') == [fault.wrong]
        (error,) = list_errors()
        assert fault.cause in error

        database.sql(f"CREATE OR REPLACE MATERIALIZED VIEW v0 AS {make_query(fault.corrected or fault.expression)}")
        first, end = format_timestamp_ms(START_MS), format_timestamp_ms(START_MS + 1_000)
        database.sql(f"REFRESH MATERIALIZED VIEW v0 FROM '{first}' TO '{end}'")
        assert select('SELECT r FROM "v0.__current"') == [fault.right] * 3
        wait_until(lambda: not list_errors(), what="the end of the blockage")


@pytest.mark.parametrize("name", ["'trace'", "s"])
async def test_a_new_view_that_reads_a_header_is_not_blocked(tmp_path, name):
    async with view_node(tmp_path) as one:
        await one.create_source("j", ATTRIBUTES)
        await write_second(one, 0)
        await one.define(make_query(f"count(*) FILTER (_headers->>{name} IS NULL)"))
        await one.catch_up()
        assert await one.rows("r") == [(0, 1)]


async def test_a_header_does_not_hide_a_key_with_escapes(tmp_path):
    async with view_node(tmp_path) as one:
        await one.create_source("j", ATTRIBUTES)
        await write_second(one, 0)
        await define_as_released(one, make_query("coalesce(last(_headers->>'trace'), last(_key)::VARCHAR)"), "v")
        with pytest.raises(BlockedError, match="escapes"):
            await one.catch_up()
