"""The upgrade guide's repairs correct the materialized views that the real program of release 0.4 stored wrongly."""

import pytest

from store.model.timestamps import format_timestamp_ms
from tests.support.last_release import FORMAT_10_RELEASE, ROOT, export_last_release, use_source
from tests.support.polling import wait_until
from tests.support.server_cluster import ProcessCluster
from tests.timesplit.test_upgrade_from_release import START_MS, call, fetch, restart

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(300)]

MINUTE_MS = 60_000
WINDOWS = "SELECT time_bucket(INTERVAL 1 minute, _ts) AS began, {} FROM bids GROUP BY began"
JOIN = 'SELECT b._ts, a.item FROM bids b JOIN "auctions.__latest" a ON a.id = b.auction'
FAULTY_VIEWS = {
    "bands": WINDOWS.format("sum(price) // 10 AS band, sum(price)::VARCHAR AS label"),
    "tagged": WINDOWS.format("len(last(tags)) AS tag_count"),
    "named": JOIN,
}
REPLACEMENTS = {
    "bands": "AS " + WINDOWS.format("trunc(sum(price) / 10) AS band, CAST(sum(price) AS BIGINT)::VARCHAR AS label"),
    "tagged": "AS " + WINDOWS.format("len(last(tags)::VARCHAR[]) AS tag_count"),
    "named": f"WITH ('lookup.wait' = 'watermark') AS {JOIN}",
}


def test_a_replacement_and_a_refresh_repair_the_views_of_format_10(tmp_path):
    with ProcessCluster(tmp_path, count=1) as cluster:
        node = cluster.nodes[1]

        def query(text):
            return [(*row.values(),) for row in fetch(node, "POST", "sql", {"q": text})["rows"]]

        def write_minute(topic, minute, value):
            record = {"key": "1", "timestamp": START_MS + minute * MINUTE_MS, "value": value}
            fetch(node, "POST", f"topics/{topic}/records", {"records": [record]})

        def close_minutes(topic, count):
            call(node, "POST", f"topics/{topic}/splits/seal", watermark=START_MS + count * MINUTE_MS).raise_for_status()

        def wait_for_views(minute_count):
            end = format_timestamp_ms(START_MS + minute_count * MINUTE_MS)
            done = f"SELECT name FROM information_schema.materialized_views WHERE complete_before >= '{end}'"
            wait_until(lambda: len(query(done)) == len(FAULTY_VIEWS), what="the views have caught up", pause_s=0.2)

        def read_results():
            return (
                query("SELECT band, label FROM bands ORDER BY began DESC LIMIT 1"),
                query("SELECT DISTINCT tag_count FROM tagged"),
                query("SELECT count(item) FROM named"),
            )

        use_source(node, export_last_release(FORMAT_10_RELEASE))
        cluster.start()
        fetch(node, "POST", "topics", {"name": "auctions", "schema": {"id": "long", "item": "string"}})
        fetch(node, "POST", "topics", {"name": "bids", "schema": {"auction": "long", "tags": "json"}})
        bid = {"auction": 1, "tags": ["a", "b"]}
        write_minute("bids", 0, bid | {"price": 21})
        for name, text in FAULTY_VIEWS.items():
            query(f"CREATE MATERIALIZED VIEW {name} AS {text}")
        write_minute("bids", 1, bid | {"price": 22.5})
        write_minute("bids", 2, bid | {"price": 27})
        close_minutes("bids", 3)
        wait_for_views(3)
        write_minute("auctions", 0, {"id": 1, "item": "lamp"})
        close_minutes("auctions", 3)
        wrong = [(2.7, "27.0")], [(len('["a","b"]'),)], [(0,)]
        assert read_results() == wrong

        restart(cluster, 1, ROOT)
        assert read_results() == wrong
        start, end = format_timestamp_ms(START_MS), format_timestamp_ms(START_MS + 3 * MINUTE_MS)
        for name, text in REPLACEMENTS.items():
            query(f"CREATE OR REPLACE MATERIALIZED VIEW {name} {text}")
            query(f"REFRESH MATERIALIZED VIEW {name} FROM '{start}' TO '{end}'")
        assert read_results() == ([(2, "27")], [(2,)], [(3,)])
