"""The operator's view of remote storage: the probe, the cluster's status, /health and the metrics."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from sharding.api.remote import UploadLag
from sharding.api.topics import NewTopic
from sharding.cluster.remote_catalog import RemoteObject, RemotePack
from sharding.cluster.remote_commands import BeginUpload, ReplacePacks
from tests.support.memory_bucket import KINDS, MemoryBucket
from tests.support.node_cluster import NodeCluster
from timesplit.observability.readiness import collect_health_reasons
from timesplit.observability.remote_metrics import collect_remote_metrics

pytestmark = pytest.mark.virtual_time


@asynccontextmanager
async def run_nodes(*buckets, **settings):
    """Start a node for each bucket. None stands for a node without one."""
    cluster = NodeCluster(len(buckets))
    create = cluster._new_instance

    def create_with_bucket(node_id, seed):
        cluster.remote = (bucket := buckets[node_id - 1]) and bucket.settings(**settings)
        return create(node_id, seed)

    cluster._new_instance = create_with_bucket
    await cluster.start(*cluster.disks)
    try:
        yield cluster
    finally:
        for node_id in [*cluster.members]:
            await cluster.stop(node_id)


async def create_topic_with_object(cluster, bucket):
    node = cluster.node(1)
    topic = await node.topic_admin.create_topic(NewTopic(name="secret", configs={"remote.storage.enable": "true"}))
    storage, topic_id = node.remote.storage, topic.topic_id.bytes
    await storage.prepare_write()
    key = storage.records.make_key(topic_id, "token", "a.pack")
    assert await storage.submit(BeginUpload(bucket.url, topic_id, (key,), 0))
    bucket.objects[key] = b"content"
    assert await storage.submit(ReplacePacks(topic_id, (RemotePack(RemoteObject(key, 7, ""), ()),)))
    await cluster.until(lambda: all(one.node.remote.storage.is_listed(key) for one in cluster.running))
    return topic_id


def list_reasons(node):
    return [one.what for one in collect_health_reasons(node, is_ready=True, is_stopping=False) if one.kind == "remote"]


def collect_metrics(node):
    return {(one.name, *(one.labels or {}).values()): one.value for one in collect_remote_metrics(node)}


async def test_a_check_tries_each_kind_of_request_even_after_failures_and_leaves_no_object():
    async with run_nodes(bucket := MemoryBucket()) as cluster:
        remote = cluster.node(1).remote
        for kind in sorted(KINDS):
            bucket.failing = {kind}
            for _ in range(4):  # enough to open the circuit breaker
                result = await remote.check()
            (problem,) = result.nodes[0].problems
            assert (result.is_ok, f"Cannot {kind} " in problem) == (False, True)
        bucket.failing = set()
        assert (await remote.check()).is_ok
        assert not bucket.objects
        assert {key for _, key in bucket.requests} == {"", "c/probes/", "c/probes/1"}


async def test_concurrent_checks_share_their_requests():
    async with run_nodes(bucket := MemoryBucket()) as cluster:
        await asyncio.gather(*(cluster.node(1).remote.check() for _ in range(20)))
        assert [kind for kind, _ in bucket.requests].count("put") == 2


async def test_a_check_reports_versions_and_wrong_content():
    async with run_nodes(bucket := MemoryBucket()) as cluster:
        bucket.is_versioned = True
        bucket.before = lambda kind, key: kind == "read" and bucket.objects.update({key: bytes(60)})
        content, versions = (await cluster.node(1).remote.check()).nodes[0].problems
        assert ("did not return" in content, "keeps versions" in versions) == (True, True)


async def test_a_check_compares_the_nodes_urls_before_any_upload():
    async with run_nodes(MemoryBucket("s3://a"), MemoryBucket("s3://b"), None) as cluster:
        assert not list_reasons(cluster.node(3))
        assert not collect_metrics(cluster.node(3))
        result = await cluster.node(3).remote.check()
        none, (other,), (missing,) = (one.problems for one in result.nodes)
        assert (result.is_ok, none) == (False, [])
        assert "s3://b, but the cluster uses s3://a" in other
        assert "remote_url=s3://a" in missing


async def test_nodes_without_the_cluster_s_objects_report_it_themselves():
    # Node 2 has the right URL, but its endpoint leads to another server.
    async with run_nodes(bucket := MemoryBucket(), MemoryBucket(), None) as cluster:
        await create_topic_with_object(cluster, bucket)
        result = await cluster.node(1).remote.check()
        assert "same server" in result.nodes[1].problems[0]
        assert [list_reasons(one.node) for one in cluster.running[1:]] == [one.problems for one in result.nodes[1:]]
        assert collect_metrics(cluster.node(3))["remote_problems",] == 1


async def test_an_idle_node_notices_an_outage_once_and_its_end():
    async with run_nodes(bucket := MemoryBucket(), probe_ms=1_000) as cluster:
        node = cluster.node(1)
        bucket.failing = set(KINDS)
        await cluster.until(lambda: len(node.remote.storage.client.errors) == 4)
        (reason,) = list_reasons(node)
        assert "is down" in reason
        assert collect_metrics(node)["remote_request_failures", "delete"] >= 1
        bucket.failing = set()
        await cluster.until(lambda: not list_reasons(node))


async def test_the_status_combines_all_nodes_and_marks_one_that_is_down():
    bucket = MemoryBucket()
    async with run_nodes(bucket, bucket, bucket) as cluster:
        topic_id = await create_topic_with_object(cluster, bucket)
        for node_id, age_ms in (1, 1_000), (1, 2_000), (2, 600_000):
            remote = cluster.node(node_id).remote
            lag = UploadLag(100, remote.storage.now_ms() - age_ms, "Cannot upload secret.")
            remote.lag_sources.append(lambda lag=lag: {topic_id: lag})
        status = await cluster.node(3).remote.describe()
        (topic,) = status.topics
        assert (topic.topic, topic.stored_bytes, topic.lag_bytes, len(topic.errors)) == ("secret", 7, 300, 1)
        assert topic.lag_ms >= 600_000
        (reason,) = list_reasons(cluster.node(1))
        assert ("1 topic" in reason, "secret" in reason) == (True, False)
        metrics = [collect_metrics(one.node) for one in cluster.running]
        assert [one["remote_upload_lag_bytes", "secret"] for one in metrics] == [200, 100, 0]
        assert sum(one.get(("remote_stored_bytes", "secret"), 0) for one in metrics) == 7

        await cluster.node(1).topic_admin.delete_topic("secret")
        await cluster.stop(3)
        status = await cluster.node(1).remote.describe()
        assert (status.topics, status.deletions.object_count, status.deletions.size_bytes) == ([], 1, 7)
        assert [one.cache is None for one in status.nodes] == [False, False, True]
        assert not (await cluster.node(1).remote.check()).is_ok


async def test_a_conflict_is_reported_everywhere_until_any_node_adopts():
    bucket = MemoryBucket()
    async with run_nodes(bucket, bucket, bucket, marker_ms=1_000) as cluster:
        await create_topic_with_object(cluster, bucket)
        bucket.objects |= {"c/markers/999-abc": b"", "c/topics/other": b"12"}
        await cluster.until(lambda: all(list_reasons(one.node) for one in cluster.running))
        node = next(one.node for one in cluster.running if not one.node.remote.storage.cluster.catalog_shard.is_leader)
        result = await node.remote.check()
        assert (result.is_ok, list_reasons(node)) == (False, [result.conflict])
        assert collect_metrics(node)["remote_conflict",] == 1
        assert await node.remote.preview_adoption() == (0, 1, 2)
        await node.remote.adopt(deletes_unknown=True)
        await cluster.until(lambda: "c/topics/other" not in bucket.objects)
        assert (await node.remote.check()).is_ok


async def test_a_new_cluster_warns_of_another_journal_at_its_start_and_in_a_check(caplog):
    (bucket := MemoryBucket()).objects = dict.fromkeys(["old/journal/1/000000", "backups/a", "c/journal/1/000000"], b"")
    async with run_nodes(bucket, probe_ms=1_000) as cluster:
        result = await cluster.node(1).remote.check()
        (warning,) = result.warnings
        assert (result.is_ok, "--from-bucket" in warning, "--cluster-id old" in warning) == (True, True, True)
        await asyncio.sleep(3)
        assert caplog.text.count(warning) == 1
