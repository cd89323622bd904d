"""A replica reports search results only for the files that they cover."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from sharding.api.topics import NewTopic
from sharding.erasure.job import list_packs
from sharding.erasure.locations.replicas import Replicas
from sharding.erasure.phases import Phase, Report
from sharding.erasure.status import ResidueLocation
from tests.sharding.erasure.test_erasures import KEY
from tests.sharding.erasure.test_erasures_on_nodes import write
from tests.sharding.erasure.test_former_replicas import move, shard_of
from tests.sharding.packs.test_packer_on_nodes import PackingCluster

pytestmark = pytest.mark.virtual_time


@pytest.fixture(autouse=True)
def endless_erasures(monkeypatch):
    monkeypatch.setattr(Replicas, "end", AsyncMock(return_value=Report()))
    for name in ("POLL_S", "POLL_MAX_S", "RETRY_S"):
        monkeypatch.setattr(f"sharding.erasure.eraser.{name}", 0.03)
    monkeypatch.setattr("sharding.cluster.replicas.cleanup.CHECK_INTERVAL_S", 0.05)


def list_residues(eraser, topic):
    return [one.left for one in eraser.replicas.list_statuses(topic.topic_id.bytes)]


async def erase_on_only_replica(cluster):
    topic = await cluster.node(1).topic_admin.create_topic(NewTopic(name="t", replication_factor=1))
    await write(cluster, topic, 0, 5)
    erasures = cluster.node(shard_of(cluster, topic).replicas[0]).erasures
    await erasures.erase("t", KEY)
    await cluster.until(lambda: list_residues(erasures.eraser, topic) == [()])
    return topic, erasures.eraser


async def test_a_clean_report_does_not_cover_a_new_pack_before_the_pass_has_ended(tmp_path):
    cluster, seen = PackingCluster(1, folder=tmp_path), []
    try:
        await cluster.start(1)
        topic, eraser = await erase_on_only_replica(cluster)
        (job,) = eraser._jobs.values()
        before = {*list_packs(job.shard, job.topic_id)}

        async def report_after_packs(job):
            if job.packed.keys() - before:
                seen.extend(list_residues(eraser, topic))
                await asyncio.Event().wait()
            return Report()

        eraser._visits[Phase.RUNS] = report_after_packs
        await write(cluster, topic, 5, 100)
        await cluster.until(lambda: seen)
        assert seen == [(ResidueLocation.UNSEEN,)]
    finally:
        await cluster.close()


async def test_a_node_forgets_the_search_results_of_a_shard_that_has_left(tmp_path):
    cluster = PackingCluster(2, folder=tmp_path)
    try:
        await cluster.start(1, 2)
        topic, eraser = await erase_on_only_replica(cluster)
        await move(cluster, topic, [3 - shard_of(cluster, topic).replicas[0]])
        await cluster.until(lambda: not eraser._jobs)
    finally:
        await cluster.close()
