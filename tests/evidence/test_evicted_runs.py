"""Every query interface of a real node gives the same results from runs in a real object store, or fails clearly."""

import json
from random import Random

import adbc_driver_flightsql.dbapi as adbc
import httpx
import pytest

from tests.support.polling import wait_until
from tests.support.ports import free_ports
from tests.support.s3_proxy import S3Proxy
from tests.support.server_process import NodeProcess

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(900)]

SPLIT_COUNT = 6
SPLIT_EVENTS = 20_000
SPLIT_MS = 3_600_000
START_MS = 1_767_571_200_000
HOUR = f"from={START_MS + SPLIT_MS + 600_000}&to={START_MS + SPLIT_MS + 1_800_000}"
READS = [
    "aggregate?agg=count,sum(qty)",
    f"aggregate?agg=mean(qty)&{HOUR}",
    f"events?from={START_MS + SPLIT_MS + 600_000}&limit=100&format=json",
    "events?where=symbol='rare'&format=json",
    "aggregate?agg=count,max(qty),median(qty)&by=symbol",
    "aggregate?agg=sum(qty)&every=10m",
    f"events?order=arrival&limit=50&{HOUR}&format=json",
    f"offsets?{HOUR}",
]
STATEMENTS = [
    "SELECT symbol, sum(qty) FROM t GROUP BY symbol ORDER BY symbol",
    "SELECT count(DISTINCT qty % 7), bit_xor(hash(_offset, _ts, symbol)) FROM t",
    "SELECT max(md5(_value)) FROM t WHERE qty = 3",
]
SEARCHES = [
    {"pattern": [{"step": "a", "where": "symbol = 'rare'"}, {"followed_by": "b", "where": "qty > 90"}], "within": "5m"},
    {"windows": {"session": "1s"}, "where": "qty = 1 and symbol = 's1'", "agg": "count"},
]


def write_history(http):
    random = Random(1)
    schema = {"symbol": "string", "qty": "long"}
    configs = {"remote.storage.enable": "true", "lateness.ms": 10**12}
    spec = {"name": "t", "partitions": 1, "schema": schema, "aggregates": ["qty"], "configs": configs}
    http.post("/topics", json=spec).raise_for_status()
    for number in range(SPLIT_COUNT):
        for first in range(0, SPLIT_EVENTS, 20_000):
            rows = (
                {
                    "at": START_MS + number * SPLIT_MS + at * SPLIT_MS // SPLIT_EVENTS,
                    "symbol": "rare" if at == 777 else f"s{random.randrange(20)}",
                    "qty": random.randrange(100),
                    "note": random.randbytes(32).hex(),
                }
                for at in range(first, first + 20_000)
            )
            body, headers = "\n".join(map(json.dumps, rows)), {"Content-Type": "application/x-ndjson"}
            http.post("/topics/t/records?time=at&positions=false", content=body, headers=headers).raise_for_status()
        http.post("/topics/t/splits/seal").raise_for_status()


def list_requests(http):
    return [
        *(http.build_request("GET", f"/topics/t/{path}", headers={"Accept": "application/json"}) for path in READS),
        *(http.build_request("POST", "/sql", json={"q": one}) for one in STATEMENTS),
        *(http.build_request("POST", "/queries", json={"topic": "t", **one}) for one in SEARCHES),
    ]


def fetch_rows(http, request):
    response = http.send(request)
    assert response.status_code == 200, response.text
    if "ndjson" in response.headers["content-type"]:
        return response.text
    return {name: value for name, value in response.json().items() if name != "meta"}


def query_flight(port):
    with adbc.connect(f"grpc://127.0.0.1:{port}", autocommit=True) as connection, connection.cursor() as cursor:
        cursor.execute(STATEMENTS[1])
        return cursor.fetchall()


def evict(node, http):
    http.patch("/topics/t", json={"configs": {"local.retention.ms": 0}}).raise_for_status()
    wait_until(lambda: len([*node.data.glob("topics/*/*/*.parquet")]) == 1, pause_s=0.1)


def test_results_do_not_change_with_an_eviction_and_an_outage_is_an_error(seaweed_bucket, tmp_path):
    (port,) = free_ports(1)
    with S3Proxy(seaweed_bucket.endpoint) as proxy:
        environment = seaweed_bucket.through(proxy.endpoint).node_environment()
        node = NodeProcess(tmp_path / "data", "--flight", f"127.0.0.1:{port}", environment=environment).start()
        try:
            with httpx.Client(base_url=f"http://{node.http}/api/v1", timeout=120) as http:
                write_history(http)
                requests = list_requests(http)
                expected = [fetch_rows(http, one) for one in requests], query_flight(port)
                evict(node, http)
                splits = http.get("/topics/t/splits?sealed=true").json()["splits"]
                assert [one["storage"] for one in splits[:-1]] == ["remote"] * (SPLIT_COUNT - 1)

                proxy.fail()
                assert fetch_rows(http, requests[0]) == expected[0][0]
                for response in map(http.send, requests[1:]):
                    assert response.status_code == 503, (response.url, response.text)
                    assert "of topic 't' (2026-01-05T" in response.text
                with pytest.raises(adbc.OperationalError, match="only the object store has"):
                    query_flight(port)

                proxy.heal()
                wait_until(lambda: http.send(requests[1]).status_code == 200, pause_s=0.2)
                assert ([fetch_rows(http, one) for one in requests], query_flight(port)) == expected
        finally:
            node.stop()
