"""The same requests get the same responses and store the same records with and without the short paths."""

import asyncio
import json
import re
from collections import Counter
from itertools import chain
from random import Random

import pytest

from gateway.http import lone_record
from gateway.http.routes import topics
from sharding.access.interfaces import Acl, Operation, PatternType, Permission, QuotaEntity, QuotaKey, ResourceType
from sharding.api.partitions import NOTHING_RESOLVED
from sharding.services.partitions import PartitionService
from tests.support.tiers import sampled
from tests.support.time_nodes import time_nodes

TIME_MS = 1_600_000_000_000
DAY_MS = 86_400_000
JSON = "Content-Type: application/json"
ODD_HEADERS = [
    [],
    ["Content-Type: application/json; charset=utf-8"],
    ["Content-Type: application/json; charset=cp1252"],
    ["Content-Type: application/x-ndjson"],
    ["Content-Type: text/csv", JSON],
    [JSON, "Content-Encoding: br"],
    [JSON, "X-Body-Parts: none"],
    [JSON, "X-Long-Query: POST 0"],
    [JSON, "Origin: https://elsewhere.example"],
]
ODD_QUERIES = ["?positions=false", "?key=n", "?other=1"]
ODD_MEMBERS = [
    b'"value":null',
    b'"value":"text","value_format":"text"',
    b'"value":1,"value_format":"text"',
    b'"value":{"n":NaN}',
    b'"value":{"n":\r1}',
    b'"value":"K\xc3\xb6ln"',
    b'"value":"K\xf6ln"',
    b'"value":"%s"' % (b"x" * 400),
    b'"value":"%s"' % (b"x" * lone_record.WHOLE_BODY_BYTES_MAX),
    b'"value":1,"key":"k"',
    b'"value":1,"partition":1',
    b'"value":1,"partition":7',
    b'"value":1,"partition":-1',
    b'"value":1,"headers":{"a":"b","c":null}',
    b'"value":1,"other":1',
]
ODD_BODIES = [
    b'{"records":[R,R]}',
    b'{"records":[]}',
    b'{"records":[R],"other":1}',
    b'{"records":[],"records":[R]}',
    b'\xef\xbb\xbf{"records":[R]}',
    b' {"records": [\nR\n]}\n',
    b'{"records":[R]}\n{"records":[R]}',
    b'{"records":[R]',
    b"",
]


async def post(address, topic, body, *, headers=(JSON,), query=""):
    """Return the status, the names of the headers, and the body."""
    reader, writer = await asyncio.open_connection(*address.split(":"))
    lines = [f"POST /api/v1/topics/{topic}/records{query} HTTP/1.1", "Host: localhost", "Connection: close", *headers]
    writer.write("\r\n".join([*lines, f"Content-Length: {len(body)}", "", ""]).encode() + body)
    head, _, content = (await reader.read()).partition(b"\r\n\r\n")
    content = re.sub(rb"is \d+ ms (ahead|behind)", b"is some time away", content)
    writer.close()
    await writer.wait_closed()
    status, *fields = head.decode().split("\r\n")
    return int(status.split()[1]), sorted(field.partition(":")[0] for field in fields), json.loads(content)


def hide_clock(record):
    """A body that is read as a table gets the time of its arrival."""
    return record.offset, min(record.timestamp_ms, TIME_MS + DAY_MS), record.key, record.value, record.headers


async def tell_story(folder, seed):
    random, log = Random(seed), []

    def draw(usual, others):
        return random.choice(others) if random.random() < 0.25 else usual

    async with time_nodes(folder, 1, has_listeners=True) as nodes:
        # No record is late, because that would depend on the moment of a tick.
        await nodes.create("t", 2, max_message_bytes="400", retention_ms="-1", lateness_ms=str(36_500 * DAY_MS))
        for number in range(150):
            time = draw(b"%d" % (TIME_MS + number), [b"-5", b"99999999999999999", b'"2020-09-14T00:00:00Z"'])
            record = b'{"timestamp":%s,%s}' % (time, draw(b'"value":{"n":%d}' % number, ODD_MEMBERS))
            body = draw(b'{"records":[R]}', ODD_BODIES).replace(b"R", record)
            options = {"headers": draw([JSON], ODD_HEADERS), "query": draw("", ODD_QUERIES)}
            status, names, content = await post(nodes.addresses[1][1], draw("t", ["t", "none"]), body, **options)
            log.append((body, options, status, names, content))
        return log, [[*map(hide_clock, nodes[1].records("t", index))] for index in range(2)]


@pytest.fixture
def peeks(monkeypatch):
    """Count the requests that the short path accepts and declines."""
    counts = Counter()

    def peek(scope):
        record = lone_record.peek_lone_record(scope)
        counts[record is not None] += 1
        return record

    monkeypatch.setattr(topics, "peek_lone_record", peek)
    return counts


@pytest.mark.parametrize("seed", sampled([0, 1], quick_count=1))
async def test_the_short_paths_change_no_response_and_no_record(tmp_path, monkeypatch, peeks, seed):
    short_log, short_records = await tell_story(tmp_path / "short", seed)
    monkeypatch.setattr(topics, "peek_lone_record", lambda _: None)
    monkeypatch.setattr(PartitionService, "get_resolved", lambda _: NOTHING_RESOLVED)
    general_log, general_records = await tell_story(tmp_path / "general", seed)
    for short, general in zip(short_log, general_log, strict=True):
        assert short == general
    for short, general in zip(chain(*short_records), chain(*general_records), strict=True):
        assert short == general
    assert min(peeks[True], peeks[False], *map(len, short_records)) > 20


async def test_a_lone_record_is_reported_as_late_and_obeys_quotas_and_acls(tmp_path, peeks):
    async with time_nodes(tmp_path, 1, has_listeners=True) as nodes:
        topic = await nodes.create("t", 1, lateness_ms="0", retention_ms="-1")
        node, address = nodes.node(1), nodes.addresses[1][1]

        async def send(time_ms):
            status, _, content = await post(address, "t", b'{"records":[{"timestamp":%d,"value":{"n":1}}]}' % time_ms)
            return status, content.get("late_count")

        assert await send(TIME_MS) == (200, None)
        await nodes.until(lambda: (node.streams.find_fenced_ms(topic) or 0) > TIME_MS - 1_000)
        assert [await send(TIME_MS - 1_000), await send(TIME_MS + 1)] == [(200, 1), (200, None)]

        await node.access.change_quotas(QuotaEntity(user="ANONYMOUS"), {QuotaKey.PRODUCER_BYTE_RATE: 1})
        assert [await send(TIME_MS + 2), await send(TIME_MS + 3)] == [(200, None), (429, None)]

        acl = Acl(ResourceType.TOPIC, "t", PatternType.LITERAL, "User:*", "*", Operation.READ, Permission.ALLOW)
        await node.access.add_acls([acl])
        assert await send(TIME_MS + 4) == (401, None)
        assert (peeks[True], peeks[False], len(nodes[1].records("t"))) == (4, 0, 4)
