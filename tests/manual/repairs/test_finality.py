"""The commands that `timesplit watermark` and the status of a materialized view suggest have the promised effect."""

import re
import shlex
import time

import pytest

from tests.manual.repairs.site import Site
from tests.support.polling import wait_until

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with Site(tmp_path_factory.mktemp("finality"), 1) as one:
        one.start()
        yield one


class Stream:
    def __init__(self, site, name, schema=None, **configs):
        self.site, self.node, self.path = site, site.running[0], f"/api/v1/topics/{name}"
        configs = {"idle.ms": "100", "recovery.ms": "0"} | {key.replace("_", "."): str(n) for key, n in configs.items()}
        self.node.post_json("/api/v1/topics", {"name": name, "schema": schema, "configs": configs})

    def get(self, route):
        return self.node.get_json(f"{self.path}/{route}")

    def send(self, *delays_ms, query=""):
        now_ms = int(1_000 * time.time())
        records = [{"value": {"n": 1}, "timestamp": now_ms - ms} for ms in delays_ms]
        self.node.post_json(f"{self.path}/records{query}", {"records": records})
        return now_ms

    def wait_for(self, watermark_ms):
        wait_until(lambda: (self.get("watermark")["watermark"] or 0) >= watermark_ms)

    def follow(self, text, word):
        (command,) = (one for one in re.findall("`timesplit ([^`]+)`", text) if word in one)
        self.site.run(*shlex.split(command))


def test_the_suggested_lateness_is_accepted_and_restarts_the_histogram(site):
    stream = Stream(site, "delayed", {"n": "long"}, idle_advance_ms=60_000)
    stream.wait_for(stream.send(HOUR_MS) - HOUR_MS)
    stream.send(*[2 * HOUR_MS] * 1_000, query="?ack=buffer")
    found = stream.get("lateness")
    stream.follow(found["advice"], "lateness.ms")
    after = stream.get("lateness")
    assert (found["late_count"], after["event_count"]) == (1_000, 0)
    assert after["lateness_ms"] == found["suggested_lateness_ms"] > 2 * HOUR_MS


def test_the_suggested_idle_time_keeps_the_lateness_of_a_replay(site):
    stream = Stream(site, "replay", lateness_ms=3 * HOUR_MS)
    stream.follow(stream.get("watermark")["reason"], "view.enabled")
    stream.wait_for(stream.send(100 * HOUR_MS) - 100 * HOUR_MS)
    stream.send(101 * HOUR_MS)
    stream.follow(stream.get("lateness")["advice"], "idle.ms")
    sent_ms = stream.send(50 * HOUR_MS)
    stream.wait_for(sent_ms - 53 * HOUR_MS)
    wait_until(lambda: 1_000 * time.time() > sent_ms + 500)
    stream.send(51 * HOUR_MS)
    assert [stream.get("lateness")[one] for one in ("event_count", "late_count")] == [2, 0]


@pytest.mark.parametrize("remedy", ["seal", "old", pytest.param("advance", marks=pytest.mark.evidence)])
def test_the_remedies_for_an_idle_source_close_the_last_window(site, remedy):
    def query(text):
        return stream.node.post_json("/api/v1/sql", {"q": text})["rows"]

    def read_reason():
        return query(f"FROM information_schema.materialized_views WHERE source = '{remedy}'")[0]["waiting_for"] or ""

    stream = Stream(site, remedy, {"n": "long"})
    stream.send(100 * HOUR_MS if remedy == "old" else 200_000)
    select = f"SELECT date_trunc('minute', _ts) AS began, count(*) AS n FROM {remedy} GROUP BY began"
    query(f"CREATE MATERIALIZED VIEW {remedy}_counts AS {select}")
    wait_until(lambda: "is idle" in read_reason())
    assert ("topics alter" in read_reason()) == (remedy != "old")
    stream.follow(read_reason(), "--seal" if remedy != "advance" else "idle.advance.ms")
    wait_until(lambda: query(f"SELECT n FROM {remedy}_counts") == [{"n": 1}], deadline_s=90)
