"""The registry on three nodes: forwarding, catching up, and ids under faults."""

import asyncio
import random

import pytest

from gateway.registry import log, service
from gateway.registry.writer_schemas import BuiltInSchemas
from raft.interfaces import NodeId
from sharding.api.topics import NewTopic
from sharding.errors import NotLeaderError
from sharding.topics.schemas_topic import MANAGED_CONFIGS
from store.errors import RegistryAwayError
from tests.gateway.registry.test_key_erasure import Topic
from tests.support.built_in_registry import RegistryClient, record_schema
from tests.support.node_cluster import node_cluster

pytestmark = pytest.mark.virtual_time


def connect(cluster):
    return {node_id: RegistryClient(cluster[node_id].assembly) for node_id in cluster.members}


async def test_any_node_takes_writes_and_reads_what_another_has_acknowledged():
    async with node_cluster(3) as cluster:
        clients = connect(cluster)
        ids = await asyncio.gather(*(clients[n % 3 + 1].register(f"s{n}", record_schema(f"R{n}")) for n in range(6)))
        assert len({*ids}) == 6
        for node_id, client in clients.items():
            await client.call("DELETE", f"/subjects/s{node_id}")
            other = clients[node_id % 3 + 1]
            assert await other.fail("GET", f"/subjects/s{node_id}/versions") == 40401
            assert await other.fail("DELETE", f"/subjects/s{node_id}") == 40404

        # A node that is cut off serves what it has, and never claims that a schema does not exist.
        assert await clients[1].get("/subjects") == ["s0", "s4", "s5"]
        cluster.network.isolate(NodeId(1))
        assert (await clients[1].get(f"/schemas/ids/{ids[0]}"))["subject"] == "s0"
        assert await clients[1].get("/subjects/s0/versions") == [1]
        new_id = await clients[2].register("new", '"int"')
        assert await clients[1].fail("GET", f"/schemas/ids/{new_id}") == 50004
        assert await clients[1].fail("POST", "/subjects/other/versions", {"schema": '"long"'}) == 50004
        cluster.network.rejoin(NodeId(1))
        assert (await clients[1].get(f"/schemas/ids/{new_id}"))["schema"] == '"int"'


async def test_a_change_that_was_planned_before_another_one_is_not_appended():
    async with node_cluster(1) as cluster:
        client = connect(cluster)[1]
        await client.register("a", '"int"')
        await client.get("/subjects")
        schemas = client.service.log
        offset, record = schemas.offset, schemas.state.make_record(schemas.state.get_version("a", 1).key, None)
        await client.register("b", '"long"')
        with pytest.raises(NotLeaderError) as caught:
            await schemas.append(client.node.partitions, schemas.topic, offset, [record])
        assert caught.value.is_rejected
        assert await client.get("/subjects") == ["a", "b"]


async def test_an_old_copy_is_built_again_because_it_may_have_missed_tombstones(monkeypatch):
    monkeypatch.setattr(log, "COPY_AGE_MAX_S", 1)
    async with node_cluster(1) as cluster:
        client = connect(cluster)[1]
        await client.register("a", '"int"')
        await client.register("b", '"long"')
        old_state = client.service.log.state
        assert old_state.list_subjects() == ["a"], "A node reads its own write only when it next catches up."
        await asyncio.sleep(2)
        assert await client.get("/subjects") == ["a", "b"]
        assert client.service.log.state is not old_state
        client.service.log.offset += 5
        assert await client.register("c", '"bytes"'), "A copy that is ahead of the partition is built again too."


@pytest.mark.parametrize("seed", [0, *(pytest.param(one, marks=pytest.mark.evidence) for one in range(1, 12))])
async def test_no_id_is_given_twice_while_leaders_are_cut_off_and_crash(seed, monkeypatch):
    # With so few ids, a leader that did not know all earlier ones would repeat one.
    monkeypatch.setattr(service, "BUILT_IN_IDS", range(1, 201))
    chance, given, is_done = random.Random(seed), {}, False
    async with node_cluster(3, seed=seed) as cluster:
        clients = connect(cluster)
        await clients[1].register("first", '"int"')

        async def keep_registering(node_id):
            for number in range(40):
                schema = record_schema(f"R{node_id}_{number}")
                response = await clients[node_id].send(
                    "POST", f"/subjects/{node_id}.{number}/versions", {"schema": schema}
                )
                if response.status == 200:
                    assert given.setdefault(response.json()["id"], schema) == schema
                else:
                    assert response.status == 500
                if is_done:
                    return
                await asyncio.sleep(chance.uniform(0, 1.5))

        tasks = {node_id: asyncio.create_task(keep_registering(node_id)) for node_id in clients}
        for fault in chance.sample(["isolate", "mute", "crash"], 3):
            leader_id = int((await cluster.wait_for_leader("_schemas")).node_id)
            others = [NodeId(one) for one in clients if one != leader_id]
            await asyncio.sleep(chance.uniform(0, 1))
            if fault == "isolate":
                cluster.network.isolate(NodeId(leader_id))
                await asyncio.sleep(3)
                cluster.network.rejoin(NodeId(leader_id))
            elif fault == "mute":
                # Its appends still reach the others, but it never learns their outcome.
                for other in others:
                    cluster.network.hold(other, NodeId(leader_id))
                await asyncio.sleep(3)
                for other in others:
                    cluster.network.release(other, NodeId(leader_id))
            else:
                tasks[leader_id].cancel()
                await cluster.crash(leader_id)
                await cluster.start(leader_id)
                clients[leader_id] = RegistryClient(cluster[leader_id].assembly)
                tasks[leader_id] = asyncio.create_task(keep_registering(leader_id))
        is_done = True
        await asyncio.gather(*tasks.values())
        assert len(given) > 6
        for client in clients.values():
            await client.service.log.catch_up()
            stored = {one["id"]: one["schema"] for one in await client.get("/schemas")}
            assert given.items() <= stored.items()
            assert client.service.log.state.unreadable_count == 0


async def test_a_node_without_a_replica_registers_and_decodes_and_calls_no_id_foreign_in_an_outage():
    async with node_cluster(3) as cluster:
        clients = connect(cluster)
        topic = NewTopic(name="_schemas", replicas=[[1]], configs=MANAGED_CONFIGS)
        await cluster.node(1).topic_admin.create_topic(topic)
        first, schemas = (
            await clients[2].register("a", '"int"'),
            BuiltInSchemas(clients[3].service.log, clients[3].service.checks),
        )
        assert (await schemas.fetch(first))[1].text == '"int"'
        second = await clients[2].register("b", '"long"')
        await cluster.crash(1)
        with pytest.raises(RegistryAwayError):
            await schemas.make_foreign_test()
        await cluster.start(1)
        await cluster.wait_for_leader("_schemas")
        assert [*map(await schemas.make_foreign_test(), (first, second, 1))] == [False, False, True]


@pytest.mark.virtual_time
@pytest.mark.parametrize(("values", "status"), [([], 200), ([b"{}"], 422)])
async def test_a_topic_that_a_metadata_request_created_is_taken_over_while_it_is_empty(values, status):
    async with Topic(3) as topic:
        await topic.client.node.topic_admin.ensure_topic("_schemas")
        for value in values:
            await topic.nodes.append("_schemas", value)
        assert (await topic.client.send("POST", "/subjects/a/versions", {"schema": '"int"'})).status == status
