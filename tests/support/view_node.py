"""Materialized views on a real node, whose steps and source watermarks only the test advances."""

import asyncio
import json
from contextlib import asynccontextmanager

import pyarrow as pa

from query.materialized.definition.statements import parse_view_statement
from query.materialized.steps.step import Step
from query.materialized.steps.step_context import StepContext
from query.patterns.service import CepQueryService
from sharding.access.interfaces import ANONYMOUS, Requester
from sharding.access.principals import parse_principal
from sharding.api.erasures import Deletion
from sharding.api.topics import NewTopic
from store.model.events import TIMESTAMP_MS_MAX, Record, TimeRange
from store.model.schema import Schema
from store.model.timestamps import format_timestamp_ms
from tests.support.fake_clock import FakeClock
from tests.support.partitions import append_with_retry
from tests.support.time_node import time_node
from timesplit.assembly.sql import wire_queries
from timesplit.config.settings import Settings

START_MS = 1_699_920_000_000  # midnight before the fake clock
ANYONE = Requester(ANONYMOUS, "127.0.0.1")
ATTRIBUTES = {"s": "string", "n": "long", "x": "double"}
SUMS = "SELECT time_bucket(INTERVAL 1 second, _ts) AS began, sum(n) AS n FROM t GROUP BY began"


class ViewNode:
    """Times are in milliseconds after `START_MS`. `views.scheduler.start()` makes the steps automatic."""

    def __init__(self, node, sql, time=None, views=None, history=None):
        self.node, self.sql, self.time, self.views = node, sql, time, views
        self.history = history

    async def create_source(self, name="t", attributes=ATTRIBUTES, partitions=2, configs=None):
        configs = {"lateness.ms": str(TIMESTAMP_MS_MAX), **(configs or {})}
        request = NewTopic(name=name, partitions=partitions, configs=configs, schema=Schema.of(attributes))
        await self.node.topic_admin.create_topic(request)

    async def write(self, *events, topic="t", partition=0):
        """An event is a time and either its attributes or only `n`. The key is `s`."""
        values = [(ms, one if isinstance(one, dict) else {"s": "a", "n": one}) for ms, one in events]
        records = [
            Record(at, START_MS + ms, one.get("s", "").encode(), json.dumps(one).encode())
            for at, (ms, one) in enumerate(values)
        ]
        found = self.node.topics.get(topic)
        await append_with_retry(lambda: self.node.partitions.get(found, partition), records, self.node.now_ms)

    async def close_before(self, ms, topic="t"):
        await self.wait(self.node.streams.get(topic).tick(START_MS + ms - 1))

    async def wait(self, work):
        """Advance the clock until a coroutine has returned."""
        task = asyncio.ensure_future(work)
        await self.time.until(task.done)
        return await task

    async def execute(self, text, requester=ANYONE):
        return await self.views.execute(parse_view_statement(text), requester)

    async def define(self, query, name="v", requester=ANYONE):
        return await self.execute(f"CREATE OR REPLACE MATERIALIZED VIEW {name} AS {query}", requester)

    async def delete(self, first_ms, end_ms, topic="t", keys=None):
        found = self.node.topics.get(topic)
        partitions = [(found, index) for index in range(found.partition_count)]
        ends = [offsets[1] for offsets in await self.node.partition_reads.list_offset_ranges(partitions)]
        span = TimeRange(first_ms=START_MS + first_ms, end_ms=START_MS + end_ms)
        deletion = Deletion(topic_id=found.topic_id.bytes, span=span, keys=keys, end_offsets=ends, record_count=1)
        await self.node.erasures.delete_range(topic, deletion)

    async def finish_erasures(self, *topics):
        """Wait until the files of these topics have been rewritten."""

        async def poll():
            for topic in topics:
                while not all(one.is_over for one in await self.node.erasures.list_erasures(topic)):  # noqa: ASYNC110
                    await asyncio.sleep(0.05)

        await self.wait(poll())

    async def refresh(self, first_ms, end_ms, name="v", requester=ANYONE):
        first, end = (format_timestamp_ms(START_MS + ms) for ms in (first_ms, end_ms))
        return await self.execute(f"""REFRESH MATERIALIZED VIEW "{name}" FROM '{first}' TO '{end}'""", requester)

    async def list_warnings(self, table="v", first_ms=None, end_ms=None):
        text = f'SELECT count(*) FROM "{table}"'
        if first_ms is not None:
            first, end = (format_timestamp_ms(START_MS + ms) for ms in (first_ms, end_ms))
            text += f" WHERE _ts >= '{first}' AND _ts < '{end}'"
        found = await self.sql.query(text, (), None)
        await found.batches.aclose()
        return [*found.meta.warnings]

    def make_context(self, name="v"):
        definition = self.node.materialized.list_definitions()[name]
        owner = Requester(parse_principal(definition.owner), definition.owner_host)
        return StepContext(node=self.node, sql=self.sql, turns=asyncio.Lock(), definition=definition, owner=owner)

    def open_step(self, name="v", context=None):
        context = context or self.make_context(name)
        return Step(context, self.node.topics.get(name), self.node.streams.get(context.get_source().name))

    async def catch_up(self, name="v", context=None):
        """Run steps until none is due, and return their number."""
        context = context or self.make_context(name)
        for count in range(1, 500):
            if not await self.open_step(name, context).run():
                return count
        raise AssertionError("The steps do not end.")

    async def position(self, name="v"):
        return (await self.node.materialized.fetch_status(self.node.topics.get(name).topic_id.bytes)).position

    async def query(self, text, requester=None):
        found = await self.sql.query(text, (), requester)
        table = pa.Table.from_batches([batch async for batch in found.batches], found.schema)
        return [tuple(row.values()) for row in table.to_pylist()]

    async def rows(self, columns="n", name="v"):
        return await self.query(f"SELECT epoch_ms(_ts) - {START_MS}, {columns} FROM {name} ORDER BY _offset")

    async def list_problems(self, text="SELECT count(*) FROM v"):
        found = await self.sql.query(text, (), None)
        await found.batches.aclose()
        return [(one.problem, one.count) for one in found.meta.warnings]


@asynccontextmanager
async def serve_views(node, folder, time=None):
    queries = wire_queries(Settings(data=str(folder)), node)
    try:
        yield ViewNode(node, queries.sql, time, queries.views, CepQueryService(node, queries.processes))
    finally:
        await queries.close()


@asynccontextmanager
async def view_node(folder, clock=None, **options):
    """Start a node that has the source `t`."""
    async with time_node(folder, clock or FakeClock(), **options) as time, serve_views(time.node, folder, time) as one:
        if time.node.topics.find("t") is None:
            await one.create_source()
        yield one
