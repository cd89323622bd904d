"""`timesplit erase` against a real server with a real S3 endpoint."""

import json

import pytest

from tests.support.disk_bytes import files_with
from tests.support.object_bytes import objects_with
from tests.support.polling import wait_until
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
