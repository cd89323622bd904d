"""Sends random event-time queries to a node process, and compares each result with a brute-force oracle."""

import base64
import http.client
import json
from collections.abc import Sequence
from urllib.parse import urlencode

from store.model.time_arguments import format_time_ms
from tests.support.blocking_kafka import BlockingKafka
from tests.support.out_of_order_stream import (
    AGGREGATES,
    SCHEMA,
    WORDS,
    Event,
    OutOfOrderStream,
    expected_aggregate,
    is_same,
    within,
)
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess

MEASURES = (
    *("count", "count(n)", "count(w)", "sum(n)", "min(n)", "max(n)", "mean(n)", "first(n)", "last(n)", "ohlc(n)"),
    *("sum(x)", "min(x)", "max(x)", "mean(x)", "ohlc(x)", "first(x)", "last(x)"),
)
BATCH_EVENTS = 40


class TopicClient:
    """An HTTP client for the routes of one topic."""

    def __init__(self, node: NodeProcess, topic: str) -> None:
        self.topic = topic
        self._node = node
        self._connection = http.client.HTTPConnection(node.http, timeout=60)

    def get(self, route: str, **parameters: object) -> dict:
        # The generated stream has more faulty values than strays, and the oracle expects their nulls.
        if route in {"events", "aggregate", "latest"}:
            parameters["strict"] = "false"
        # `from` is a Python keyword, so callers write `from_`.
        query = urlencode({name.rstrip("_"): _to_parameter(name, value) for name, value in parameters.items()})
        self._connection.request("GET", f"/api/v1/topics/{self.topic}/{route}?{query}")
        response = self._connection.getresponse()
        body = response.read()
        assert response.status == 200, f"{route}?{query}: {response.status} {body[:500]!r}"
        return json.loads(body)

    def events(self, **parameters: object) -> tuple[list[dict], str | None]:
        """Return the rows and the cursor of one page."""
        response = self.get("events", format="json", **parameters)
        return response["rows"], response.get("cursor")

    def splits(self) -> list[dict]:
        return self.get("splits")["splits"]

    def close(self) -> None:
        self._connection.close()


def create_stream(node: NodeProcess, name: str, stream: OutOfOrderStream, **configs: str) -> None:
    node.post_json(
        "/api/v1/topics",
        {
            "name": name,
            "partitions": stream.partition_count,
            "schema": SCHEMA,
            "aggregates": AGGREGATES,
            "configs": {
                "lateness.ms": str(stream.lateness_ms),
                **{key.replace("_", "."): text for key, text in configs.items()},
            },
        },
    )


def append(node: NodeProcess, topic: str, stream: OutOfOrderStream, count: int) -> None:
    """Append `count` more events, in batches to random partitions."""
    with BlockingKafka(node.kafka) as kafka:
        while count > 0:
            partition = stream.random.randrange(stream.partition_count)
            size = min(count, stream.random.randint(1, 2 * BATCH_EVENTS))
            base = stream.ends[partition]
            assert kafka.append(topic, partition, stream.batch(partition, size)) == base
            count -= size


def seal(node: NodeProcess, topic: str) -> dict:
    return node.post_json(f"/api/v1/topics/{topic}/splits/seal", {})


def wait_historic(node: NodeProcess, topic: str, count: int, *, deadline_s: float = 60) -> None:
    def states() -> list[str]:
        return [split["state"] for split in node.get_json(f"/api/v1/topics/{topic}/splits")["splits"]]

    wait_until(lambda: states().count("historic") >= count, deadline_s=deadline_s, what=f"{count} historic splits")


def matches_as_json(row: dict, event: Event) -> bool:
    """Return whether a JSON row equals the event, byte for byte."""
    headers = [(header["key"], _bytes(header["value"])) for header in row["_headers"]]
    return (
        (row["_ts"], row["_partition"], row["_offset"]) == event.position
        and _bytes(row["_key"]) == event.key
        and _bytes(row["_value"]) == event.value
        and headers == list(event.headers)
        and all(is_same(row[name], event.attributes[name], name) for name in SCHEMA)
    )


def _to_parameter(name: str, value: object) -> object:
    """Format a computed timestamp so that the API accepts it, whatever its digits are."""
    if name.rstrip("_") in {"from", "to", "at", "origin"} and isinstance(value, int):
        return format_time_ms(value)
    return value


def _bytes(value: object) -> bytes | None:
    if isinstance(value, dict):
        return base64.b64decode(value["base64"])
    assert value is None or isinstance(value, str)
    return None if value is None else value.encode()


def _condition(stream: OutOfOrderStream) -> tuple[str, object]:
    """Return a random `where` filter and the equivalent predicate."""
    rng = stream.random
    n, x, w = rng.randint(-1500, 1500), rng.uniform(-1e6, 1e6), rng.choice(WORDS)
    has = Event.attributes.__get__
    choices = (
        (f"n>={n}", lambda e: has(e)["n"] is not None and has(e)["n"] >= n),
        (f"x<{x!r}", lambda e: has(e)["x"] is not None and has(e)["x"] < x),
        (f"w='{w}'", lambda e: has(e)["w"] == w),
        (f"w!='{w}'", lambda e: has(e)["w"] not in {None, w}),
        ("b=true", lambda e: has(e)["b"] is True),
        ("n=null", lambda e: has(e)["n"] is None),
        (f"_partition={n % stream.partition_count}", lambda e: e.partition == n % stream.partition_count),
        (f"n<={n} and b!=null", lambda e: has(e)["n"] is not None and has(e)["n"] <= n and has(e)["b"] is not None),
    )
    return rng.choice(choices)


def check_aggregates(client: TopicClient, stream: OutOfOrderStream, count: int) -> int:
    """Check `count` random aggregate queries, and return the number of rows compared."""
    rng, row_count = stream.random, 0
    for number in range(count):
        first_ms, end_ms = stream.span()
        events = within(stream.ordered, first_ms, end_ms)
        measures = rng.sample(MEASURES, rng.randint(1, 4))
        parameters: dict[str, object] = {"agg": ",".join(measures), "from_": first_ms, "to": end_ms}
        every_ms, by = None, list[str]()
        if rng.random() < 0.3:
            text, keeps = _condition(stream)
            parameters["where"], events = text, [event for event in events if keeps(event)]
        if events and rng.random() < 0.4:
            # Extreme timestamps make a range of 2^62 ms, which needs wide windows.
            width = max(1, (events[-1].timestamp_ms - events[0].timestamp_ms) // rng.randint(1, 50))
            every_ms = min(width, 10**12 - 1)  # 12 digits at most
            parameters["every"] = f"{every_ms}ms"
        if rng.random() < 0.3:
            by = rng.sample(("w", "b", "_partition"), rng.randint(1, 2))
            parameters["by"] = ",".join(by)
        actual = client.get("aggregate", **parameters)["rows"]
        expected = expected_aggregate(events, measures, every_ms=every_ms, by=by)
        where = f"query {number} of seed {stream.seed}: {parameters}"
        assert len(actual) == len(expected), (
            f"{where}: {len(actual)} rows, not {len(expected)}: {actual[:3]} {expected[:3]}"
        )
        for row, expected_row in zip(actual, expected, strict=True):
            wrong = {
                name: (row.get(name), value)
                for name, value in expected_row.items()
                if not is_same(row.get(name), value, name)
            }
            assert not wrong, f"{where}: (actual, expected) is {wrong} in {row}"
        row_count += len(actual)
    return row_count


def check_events(client: TopicClient, stream: OutOfOrderStream, count: int, *, events_max: int = 2_000) -> int:
    """Check `count` random range queries in both orders, byte for byte, and return the number of events compared."""
    rng, event_count = stream.random, 0
    for number in range(count):
        first_ms, end_ms = stream.span(events_max=events_max)
        expected: Sequence[Event] = within(stream.ordered, first_ms, end_ms)[:events_max]
        order = rng.choice(("time", "time", "-time"))
        if order == "-time":
            expected = within(stream.ordered, first_ms, end_ms)[::-1][:events_max]
        rows, _ = client.events(from_=first_ms, to=end_ms, order=order, limit=events_max)
        where = f"range {number} of seed {stream.seed}: [{first_ms}, {end_ms}) {order}"
        assert len(rows) == len(expected), f"{where}: {len(rows)} events, not {len(expected)}"
        for row, event in zip(rows, expected, strict=True):
            assert matches_as_json(row, event), f"{where}: got {row}, expected {event}"
        event_count += len(rows)
    return event_count


def check_offsets(client: TopicClient, kafka: BlockingKafka, stream: OutOfOrderStream, count: int) -> None:
    """Check ListOffsets by timestamp, and the offsets of random time ranges, against the oracle."""
    for _ in range(count):
        first_ms, end_ms = stream.span()
        spans = client.get("offsets", from_=first_ms, to=end_ms)["partitions"]
        for partition in range(stream.partition_count):
            mine = [event for event in stream.partition_events(partition) if first_ms <= event.timestamp_ms < end_ms]
            actual = spans[partition]
            assert actual["count"] == len(mine), f"[{first_ms}, {end_ms}): {actual}, not {len(mine)}"
            if mine:
                assert (actual["first_offset"], actual["end_offset"]) == (mine[0].offset, mine[-1].offset + 1)
            if first_ms >= 0:
                reached = (event for event in stream.partition_events(partition) if event.timestamp_ms >= first_ms)
                expected = next(((event.offset, event.timestamp_ms) for event in reached), (-1, -1))
                assert kafka.offset_at(client.topic, partition, first_ms) == expected, f"{partition} at {first_ms}"
