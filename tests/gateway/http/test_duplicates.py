"""HTTP inserts and InfluxDB writes report the records that `deduplicate.ms` has dropped."""

import json
import random

from sharding.services.inserts import Duplicate, Inserts, Stored
from sharding.topics.batch_builder import NewRecord, RecordColumns
from tests.gateway.http.influx.test_endpoints import NOW_MS, NOW_NS, Agent
from tests.support.faulty_disk import FaultyDisk
from tests.support.node_cluster import node_cluster, opened_node

SETTING = {"deduplicate.ms": "600000"}


async def insert(agent, topic, numbers, query=""):
    body = json.dumps({"records": [{"timestamp": NOW_MS, "value": number} for number in numbers]}).encode()
    path = f"/api/v1/topics/{topic}/records"
    response = await agent.client.request("POST", path, [body], query=query, content_type="application/json")
    assert response.status == 200, response
    return response.json()


async def test_a_response_marks_duplicates_and_counts_them_separately():
    async with opened_node(FaultyDisk()) as member:
        agent = Agent(member)
        await agent.create("t", SETTING)
        await agent.create("plain", {})
        first, second = ({"partition": 0, "offset": offset} for offset in range(2))
        assert await insert(agent, "plain", [1, 1]) == {"ack": "quorum", "records": [first, second]}
        assert await insert(agent, "t", [1, 2]) == {"ack": "quorum", "records": [first, second]}
        assert await insert(agent, "t", [2, 3], "ack=buffer") == {
            "ack": "quorum",
            "records": [second | {"duplicate": True}, {"partition": 0, "offset": 3}],
            "duplicate_count": 1,
        }
        assert (await insert(agent, "t", [1]))["records"] == [first | {"duplicate": True}]
        counted = await insert(agent, "t", [1, 1, 4], "positions=false")
        assert counted == {"ack": "quorum", "count": 1, "duplicate_count": 2}
        assert agent.values("t") == [b"1", b"2", b"3", b"4"]


async def test_keyless_retries_through_any_node_get_the_place_of_their_first_copy():
    generator = random.Random(107)
    async with node_cluster() as cluster:
        await Agent(cluster[1]).create("t", SETTING, partitions=4)
        places = {}
        for turn in range(18):
            member = cluster[1 + turn % 3]
            topic = await member.node.topic_admin.find_topic("t")
            await member.node.leaders.wait_for_leaders([topic])
            values = [b"%d" % generator.randrange(60) for _ in range(generator.choice([1, 20]))]
            records = [NewRecord(value, timestamp_ms=NOW_MS) for value in values]
            if turn % 2:
                records = RecordColumns(values, timestamps=[NOW_MS] * len(values))
            inserts = Inserts(member.node, now_ms=member.now_ms, limiter=None)
            outcomes = await inserts.insert(topic, records, generator.choice(["quorum", "buffer"]))
            for value, outcome in zip(values, outcomes, strict=True):
                assert type(outcome) is (Duplicate if value in places else Stored)
                place = (outcome.partition, outcome.offset)
                assert places.setdefault(value, place) == place
        assert len(set(places.values())) == len(places)
        assert {partition for partition, _ in places.values()} == {0, 1, 2, 3}


async def test_points_that_are_sent_twice_count_once_and_those_a_nanosecond_apart_both_stay():
    async with opened_node(FaultyDisk(), deduplicate_ms=600_000) as member:
        agent = Agent(member)
        points = [b"cpu,host=a v=1 %d" % (NOW_NS + step) for step in range(3)]
        assert (await agent.post("/write?db=t", b"\n".join(points[:2]))).status == 204
        for target in ("/write?db=t", "/api/v2/write?bucket=t", "/api/v3/write_lp?db=t"):
            assert (await agent.post(target, b"\n".join(points))).status == 204
        assert agent.values("t") == points


async def test_the_node_setting_applies_only_to_ordinary_topics_that_are_created_automatically():
    async with opened_node(FaultyDisk(), deduplicate_ms=600_000) as member:
        assert (await member.node.topic_admin.ensure_topic("auto")).configs == SETTING
        for name in ("_schemas", "timesplit.apps", "__consumer_offsets"):
            assert "deduplicate.ms" not in (await member.node.topic_admin.ensure_topic(name)).configs
        await Agent(member).create("explicit", {})
        assert member.node.topics.get("explicit").configs == {}
