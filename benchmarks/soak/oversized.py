"""The second user of the soak test, who keeps sending queries that are too large for the nodes' memory."""

import itertools
import random
import time
from collections import Counter

import httpx
from confluent_kafka import Producer

from benchmarks.mix.problems import Problems
from benchmarks.mix.workload import make_settings

from .nodes import Nodes

TOPIC, KEY_COUNT = "accounts", 1_500_000
LOGIN = "analyst", "a password for the soak test"
CONNECTION_COUNT = 2
ROW_COUNTS = {
    f'SELECT * FROM "{TOPIC}.__latest" ORDER BY _key LIMIT 1': 1,
    f"SELECT * FROM \"{TOPIC}.__latest\" WHERE _key = 'account-7'": 1,
    f"SELECT _key, count(*) FROM {TOPIC} GROUP BY _key": KEY_COUNT,
    f"SELECT * FROM {TOPIC} ORDER BY _key DESC": KEY_COUNT,
    f"SELECT len(list(repeat(decode(_key), 100))) FROM {TOPIC}": 1,
    f"SELECT * FROM {TOPIC}": KEY_COUNT,
}
REJECTIONS = frozenset((400, 413, 429, 503, 504))


class OversizedQueries:
    """A statement may be rejected or interrupted with an error, but a result that looks complete must be complete."""

    def __init__(self, servers: str, nodes: Nodes, problems: Problems) -> None:
        self._nodes, self._problems = nodes, problems
        self._statements = itertools.cycle(ROW_COUNTS)
        self.outcomes = Counter[str]()
        api = f"http://{nodes.survivor.http}/api/v1"
        httpx.put(f"{api}/users/{LOGIN[0]}", json={"password": LOGIN[1]}, trust_env=False).raise_for_status()
        nodes.survivor.post_json("/api/v1/topics", {"name": TOPIC, "partitions": 1, "replication_factor": 3})
        settings = {"enable.idempotence": True, "linger.ms": 200, "queue.buffering.max.messages": KEY_COUNT}
        producer = Producer(make_settings(servers) | settings)
        for number in range(KEY_COUNT):
            producer.produce(TOPIC, b"{}", b"account-%d" % number)
        assert not producer.flush(300), "The records for the oversized queries were not acknowledged."

    def send(self) -> None:
        start_s, node, sql = time.monotonic(), random.choice(self._nodes.ready), next(self._statements)
        url, parameters = f"http://{node.http}/api/v1/sql", {"q": sql, "format": "csv"}
        try:
            with httpx.stream("GET", url, params=parameters, auth=LOGIN, timeout=300, trust_env=False) as response:
                line_count, tail = 0, b""
                for chunk in response.iter_bytes():
                    line_count, tail = line_count + chunk.count(b"\n"), (tail + chunk)[-2_000:]
        except httpx.TransportError as error:
            self.outcomes["interrupted"] += 1
            if not self._nodes.has_failed_over_since(start_s) and not isinstance(error, httpx.RemoteProtocolError):
                self._problems.report("oversized query", f"{node.data.name}: {sql}: {error!r}")
            return
        if response.status_code in REJECTIONS or b"\nERROR: " in tail:
            self.outcomes["rejected"] += 1
        elif response.is_success and line_count - 1 == ROW_COUNTS[sql]:
            self.outcomes["complete"] += 1
        else:
            self._problems.report(
                "oversized query", f"{sql}: {response.status_code}, {line_count} lines, {tail[-200:]}"
            )
