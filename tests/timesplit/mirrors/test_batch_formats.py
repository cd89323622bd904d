"""Batches as Kafka's brokers and log cleaner leave them, which no producer sends to a node."""

import asyncio
import re
from itertools import product

import pytest

from gateway.http.admission import Admission
from store.encoding.compression import Compression, compress
from store.model.events import Record
from store.records.batches import BatchHeader, assemble_batch, encode_columns
from tests.support.fake_kafka import FakeBatch

from .test_mirror import COMPACTED, T0, clusters, short_pauses  # noqa: F401 - a fixture

APPEND_TIME, DELETE_HORIZON = 0x08, 0x40


def write_batches(log):
    """The base timestamp is no record's, and the max timestamp is right only with log-append time."""
    flags = (DELETE_HORIZON, APPEND_TIME, DELETE_HORIZON | APPEND_TIME, 0)
    for flag, codec, deltas in product(flags, Compression, ([0, 1, 2, 3], [], [1, 2])):
        base, base_ms = log.end, T0 + 86_400_000
        offsets = [base + one for one in deltas]
        times, keys = [T0 + one for one in offsets], [b"k%d" % (one if one % 2 else 0) for one in offsets]
        values = [b'{"n": %d}' % one for one in offsets]
        body = compress(codec, encode_columns(base, base_ms, offsets, times, keys, values)) if deltas else b""
        max_ms = T0 + base if flag else -1
        header = BatchHeader(base, 0, 99, 2, 0, flag | codec, 3, base_ms, max_ms, 7, 3, 500, len(deltas))
        rows = [*map(Record, offsets, [max_ms] * 4 if flag & APPEND_TIME else times, keys, values)]
        log.batches.append(FakeBatch(range(base, base + 4), bytes(assemble_batch(header, body)), rows))
        log.end += 4


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_cleaned_batches_are_trimmed_queried_sealed_compacted_and_erased(tmp_path, is_compacted):
    async def read():
        return [one[:4] for one in (await nodes.read_log("t", 1))[0][2]]

    async def check_queries():
        for least_ms in T0, T0 + 62, T0 + 190:
            offsets = [one[0] for one in rows if one[1] >= least_ms]
            for name, wanted in ("count", len(offsets)), ("sum(n)", sum(offsets)):
                found = await nodes.http("GET", "/topics/t/aggregate", agg=name, format="json", **{"from": least_ms})
                assert found["rows"][0][name] == wanted

    async with clusters(tmp_path) as (pair, kafka):
        nodes, configs = pair.nodes, COMPACTED | {"max.compaction.lag.ms": "1"} if is_compacted else {}
        kafka.create("t", configs=configs | {"max.message.bytes": "70", "retention.ms": "-1"})
        write_batches(kafka.topics["t"].logs[0])
        kafka.delete_records("t", 0, 1)
        assert await pair.once() == {}
        rows = [one[:4] for one in kafka.records("t", 0)]
        if is_compacted:
            rows = sorted({one[2]: one for one in rows}.values())
            while len(await read()) > len(rows):
                await nodes.compact()
                await asyncio.sleep(0.1)
        else:
            await pair.make_stream("t")
            await check_queries()
            assert await pair.once() == {}
            await pair.until_final("t", rows[-1][1])
            assert (await nodes.http("POST", "/topics/t/splits/seal"))["count"] == len(rows)
            await check_queries()
        assert await read() == rows
        await pair.command("erase", "t", "--key", "k0", "--no-wait")
        rows = [one for one in rows if one[2] != b"k0"]
        assert await read() == rows
        if not is_compacted:
            await check_queries()
        assert await pair.once() == {}


async def test_a_batch_that_is_too_large_for_a_request_stops_only_its_topic(tmp_path, monkeypatch):
    read, limit = Admission._read, 4 << 20
    monkeypatch.setattr(Admission, "_read", lambda self, request, _, **rest: read(self, request, limit, **rest))
    async with clusters(tmp_path, "huge") as (pair, kafka):
        kafka.create("large", 2)
        for name, index, size_mib in ("large", 0, 3), ("large", 1, 3), ("huge", 0, 20):
            kafka.append(name, index, [(T0, None, bytes(size_mib << 20))])
        problems = await pair.once()
        assert [*problems] == ["huge"]
        await pair.assert_equal("large")
        limit = int(re.search(r"http_body_budget_bytes\D+(\d+)", problems["huge"])[1])
        assert await pair.once() == {}
        await pair.assert_equal("huge")
