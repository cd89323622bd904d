"""`timesplit erase` against a real server with a real S3 endpoint."""

import json
from contextlib import suppress
from pathlib import Path

import pyarrow as pa
import pytest
from pyiceberg.catalog.rest import RestCatalog

from tests.support.disk_bytes import files_with
from tests.support.object_bytes import objects_with
from tests.support.polling import wait_until
from tests.support.remote_processes import SENSORS, Dataset, Feed, call
from tests.support.s3_servers import READER_KEYS, REGION
from tests.support.server_process import NodeProcess
from tests.timesplit.commands.test_cluster import alone

__all__ = ["alone"]
CONFIGS = {"remote.storage.enable": "true", "segment.ms": "1", "local.retention.ms": "0"}


@pytest.mark.evidence
def test_an_erasure_cleans_the_bucket_and_names_the_versions_that_it_cannot_delete(alone, moto_bucket, tmp_path):
    def list_objects_with(key):
        objects = {one: moto_bucket.read(one) for one in moto_bucket.list_objects() if "/topics/" in one}
        return objects_with(objects, key.encode(), tmp_path / "scratch")

    def run(*arguments):
        return alone(*arguments, "--http", node.http)

    node = NodeProcess(tmp_path / "data", environment=moto_bucket.node_environment())
    try:
        node.start()
        node.post_json("/api/v1/topics", {"name": "visits", "configs": CONFIGS})
        for key in ("ada@example.org", "bob@example.org", "eve@example.org"):
            assert run("insert", "visits", json.dumps({"user": key}), "--key", key).code == 0
        wait_until(lambda: list_objects_with("eve@example.org"), pause_s=0.2)
        assert list_objects_with("ada@example.org")

        assert run("erase", "visits", "--key", "ada@example.org").code == 0
        assert list_objects_with("ada@example.org") == files_with(tmp_path / "data", b"ada@example.org") == []

        (kept,) = list_objects_with("bob@example.org")
        moto_bucket.enable_versioning()
        shown = run("erase", "visits", "--key", "bob@example.org")
        assert (shown.code, kept in shown.out) == (1, True)
        assert list_objects_with("bob@example.org") == []
        assert list_objects_with("eve@example.org")
    finally:
        node.stop()


@pytest.mark.evidence
@pytest.mark.timeout(600)
def test_an_erasure_removes_only_its_key_from_packs_runs_and_a_table_in_seaweedfs(alone, seaweed_bucket, tmp_path):
    key, count = b"sensor-42", 600
    kept = [one for one in range(count) if one % SENSORS != 42]

    def list_dirty():
        objects = {}
        for name in seaweed_bucket.list_objects():
            with suppress(FileNotFoundError):  # The node replaces its markers and probes.
                objects[name] = seaweed_bucket.read(name)
        return objects_with(objects, key, tmp_path / "scratch")

    def read_table():
        properties = {"s3.endpoint": seaweed_bucket.endpoint, "s3.region": REGION}
        properties |= {"s3.access-key-id": READER_KEYS[0], "s3.secret-access-key": READER_KEYS[1]}
        table = RestCatalog("test", uri=f"http://{node.http}/iceberg", **properties).load_table("timesplit.stream")
        return sorted(table.scan(selected_fields=("n",)).to_arrow()["n"].to_pylist())

    def fetch_status():
        return call(node, "GET", "/cluster/remote")

    def wait_for_table(rows):
        wait_until(lambda: [one["rows"] for one in fetch_status()["tables"]] == [rows], deadline_s=240, pause_s=0.2)

    environment = seaweed_bucket.node_environment() | {"TIMESPLIT_ICEBERG_UPDATE_MS": "1000"}
    node = NodeProcess(tmp_path / "data", environment=environment)
    try:
        node.start()
        plain = Dataset.create(node, is_stream=False, configs=CONFIGS)
        stream = Dataset.create(node, is_stream=True, configs=CONFIGS | {"iceberg.enable": "true"})
        feeds = [Feed(node.kafka, one) for one in (plain, stream)]
        for _ in range(2):
            for feed in feeds:
                feed.send(count // 2)
                feed.flush()
            call(node, "POST", f"{stream.path}/splits/seal")
        wait_for_table(count)
        wait_until(lambda: call(node, "GET", f"{stream.path}/splits")["splits"][0]["storage"] == "remote", pause_s=0.2)
        wait_until(lambda: not any(one["lag_bytes"] for one in fetch_status()["topics"]), pause_s=0.2)
        assert {Path(one).suffix for one in list_dirty()} == {".pack", ".parquet"}

        for dataset in (plain, stream):
            assert alone("erase", dataset.topic, "--key", key.decode(), "--http", node.http).code == 0
        assert list_dirty() == files_with(tmp_path / "data", key) == []
        for dataset in (plain, stream):
            response = pa.ipc.open_stream(node.get(f"/api/v1{dataset.path}/events?columns=_key,_value&format=arrow"))
            assert [(*row.values(),)[:2] for row in response.read_all().to_pylist()] == [
                dataset.make_record(one)[1:] for one in kept
            ]
        wait_for_table(len(kept))
        assert read_table() == kept
        assert list_dirty() == []
    finally:
        node.stop()
