"""HTTP reads, `cep` backfill and edge sync give the same results once only the bucket has the records."""

import json
import sys
from typing import NamedTuple

import pytest

from tests.support.disk_bytes import files_with
from tests.support.polling import wait_until
from tests.support.remote_processes import PARTITIONS, TIERED, Dataset, Feed, compute_level
from tests.support.sync_processes import TOPIC, Cloud, Edge, Event, check_channels, start_cloud, start_edge
from tests.timesplit.commands.test_cep import run_cep

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(600)]

SPLIT_COUNT = 3
SPLIT_RECORDS = 400
COUNT = SPLIT_COUNT * SPLIT_RECORDS
BACKFILL_MS = 500
SHORT_LOG = {"shards_per_node": 1, "segment_bytes": 1 << 20, "log_keep_bytes": 4 << 20, "checkpoint_bytes": 1 << 20}
APP = """
import faust
from timesplit import cep

app = faust.App("levels", broker="kafka://{broker}", datadir={folder!r})
events = cep.merge(app, "stream", key={key!r}).group_by("sensor")
events.tumbling("100ms").agg(cep.count(), cep.sum("level")).final().to("levels")
"""


class Site(NamedTuple):
    """An edge with a plain topic and a stream. `before` has their results from before the eviction."""

    edge: Edge
    cloud: Cloud
    datasets: list[Dataset]
    before: dict

    def read_over_http(self, dataset):
        def read(route, **params):
            response = self.edge.api.get(f"{dataset.path}/{route}", params={"format": "json", **params})
            assert response.status_code == 200, response.text
            return response.json()

        span = {"from": dataset.start_ms + 150, "to": dataset.start_ms + 250}
        pages = [read("events", order="arrival", limit=500)]
        while (cursor := pages[-1].get("cursor")) and len(pages) < COUNT // 500 + 2:
            pages.append(read("events", order="arrival", limit=500, cursor=cursor))
        return {
            "pages": [row for page in pages for row in page["rows"]],
            "range": read("events", order="-time", **span)["rows"],
            "key": read("events", key="sensor-42")["rows"],
            "text": read("events", find="SENSOR-42")["rows"],
            "offset": read("events", where="_partition = 1 and _offset = 7")["rows"],
            "latest": read("latest", by="_key", at=span["to"])["rows"],
        }

    def backfill(self, key):
        folder, start_ms = self.edge.node.data.parent, self.datasets[1].start_ms
        app = folder / f"levels_by_{key}.py"
        app.write_text(APP.format(broker=self.edge.node.kafka, folder=str(folder / "app"), key=key))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(sys, "path", [*sys.path])
            output = run_cep("backfill", str(app), "--since", str(start_ms), "--until", str(start_ms + BACKFILL_MS))
        return sorted(one for one in output.splitlines() if one.startswith("{"))


def write_dataset(edge, *, is_stream):
    configs = TIERED | ({"lateness.ms": 10**12} if is_stream else {})
    dataset = Dataset.create(edge.node, is_stream=is_stream, configs=configs)
    feed = Feed(edge.node.kafka, dataset._replace(start_ms=dataset.start_ms // 1_000 * 1_000))
    for _ in range(SPLIT_COUNT):
        feed.send(SPLIT_RECORDS)
        feed.flush()
        if is_stream:
            edge.api.call("POST", f"{dataset.path}/splits/seal")
    return feed.dataset


def evict(edge, datasets):
    """Wait until no file of the node has the last record of each topic's second split."""
    for dataset in datasets:
        edge.api.call("PATCH", dataset.path, {"configs": {"local.retention.ms": 0, "segment.ms": 1_000}})
    # The log keeps its newest records whatever the local retention is, so another topic has to displace them.
    producer = edge.open_producer()
    for _ in range(120):
        producer.produce(TOPIC, bytes(100_000))
    assert producer.flush(60) == 0
    for dataset in datasets:
        needle = dataset.make_record(2 * SPLIT_RECORDS - 1)[2][-100:-2]
        wait_until(lambda one=needle: not files_with(edge.node.data, one), what="the eviction", pause_s=0.5)


@pytest.fixture(scope="module")
def site(tmp_path_factory, moto_server):
    folder, environment = tmp_path_factory.mktemp("evicted"), moto_server.create_bucket().node_environment()
    with (
        start_cloud(folder, {"partitions": 1}) as cloud,
        start_edge(folder, cloud, {"partitions": 1}, environment, **SHORT_LOG) as edge,
    ):
        site = Site(edge, cloud, [write_dataset(edge, is_stream=one) for one in (False, True)], {})
        site.before.update({one.topic: site.read_over_http(one) for one in site.datasets})
        site.before.update({key: site.backfill(key) for key in (None, "sensor")})
        evict(edge, site.datasets)
        yield site


def test_http_reads_return_the_same_records(site):
    for dataset in site.datasets:
        found = site.read_over_http(dataset)
        assert found == site.before[dataset.topic]
        assert [len(rows) for rows in found.values()] == [COUNT, 200, COUNT // 100, COUNT // 100, 1, 100]


def test_a_backfill_computes_the_same_rows_from_the_time_view_and_the_keyed_view(site):
    for key in (None, "sensor"):
        lines = site.backfill(key)
        assert lines == site.before[key]
        total = sum(json.loads(one)["value"]["sum(level)"] for one in lines)
        assert total == sum(map(compute_level, range(BACKFILL_MS * PARTITIONS)))


def test_edge_sync_delivers_every_record_once_and_in_order(site):
    sent = {}
    for dataset in site.datasets:
        destination = {"url": f"https://{site.cloud.addresses[0]}", "source": dataset.topic, "topic": TOPIC}
        site.edge.api.call("PUT", f"{dataset.path}/sync", destination)
        result = site.edge.api.call("POST", f"{dataset.path}/sync/wait", {})
        assert result["is_delivered"], result
        for at in range(PARTITIONS):
            sent[f"{dataset.topic}/{at}"] = [Event(*dataset.make_record(one)) for one in range(at, COUNT, PARTITIONS)]
    assert check_channels(site.cloud.read_records(), sent) == 2 * COUNT
