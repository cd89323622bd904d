"""The errors of stopped copies and of unavailable data, and their remedies."""

import json
import re
import shlex
from unittest.mock import patch

import pytest

from sharding.api.topics import NewTopic
from sharding.standbys import catalog_writer
from sharding.standbys.copy_rules import make_loss
from tests.support.backup_nodes import backup_nodes
from tests.support.polling import wait_until
from tests.support.registry_fixtures import avro
from tests.support.schema_registry import Registered, local_registry
from tests.support.server_process import NodeProcess
from tests.support.sql_clients import LISTENERS
from tests.support.standby_pair import standby_pair
from tests.timesplit.mirrors.test_mirror import T0 as MIRRORED_MS
from tests.timesplit.mirrors.test_mirror import clusters, events, short_pauses  # noqa: F401 - a fixture
from tests.timesplit.standbys.test_rounds import STREAM, create, make_rows
from timesplit.clients.node_client import ClientError
from timesplit.errors import UnreliableResultError

from .user import T0, User

pytestmark = pytest.mark.clients

TRADE = {"type": "record", "name": "Trade", "fields": [{"name": "qty", "type": "long"}]}


async def count(nodes, topic, **parameters):
    found = await nodes.http("GET", f"/topics/{topic}/aggregate", format="json", **parameters)
    return found["rows"][0]["count"]


async def provoke(nodes, topic, **parameters):
    """Return the problem with which a count fails."""
    with pytest.raises(ClientError, match="UNRELIABLE_RESULT") as raised:
        await count(nodes, topic, **parameters)
    return raised.value.__cause__.problem


def find_command(problem, start):
    """Return the words after `timesplit` of the last such command in a message."""
    return shlex.split(re.findall(f"`timesplit ({start}[^`]*)`", problem["detail"])[-1])


async def test_mirror_stopped_ends_when_the_mirror_catches_up_or_is_promoted_without_kafka(tmp_path):
    async with clusters(tmp_path, "expired", "my.orders") as (pair, kafka):
        await pair.make_stream("my.orders")
        await pair.once()
        await pair.until_final("my.orders", MIRRORED_MS + 5_000)
        kafka.append("expired", 0, events(range(10, 20)))
        kafka.delete_records("expired", 0, 15)
        kafka.delete("my.orders")
        await pair.once()

        problem = await provoke(pair.nodes, "expired")
        assert problem["code"] == "mirror_stopped"
        await pair.once(*re.search("--accept-loss-of expired", problem["detail"])[0].split())
        assert await count(pair.nodes, "expired", **{"from": MIRRORED_MS + 10_000}) == 5

        assert await count(pair.nodes, "my.orders", to=MIRRORED_MS + 5_000) == 5
        await pair.command(*find_command(await provoke(pair.nodes, "my.orders"), "mirror promote"))
        assert await count(pair.nodes, "my.orders") == 10


async def test_mirror_stopped_ends_when_a_standby_takes_over_and_never_follows_from_a_silent_primary(tmp_path):
    async with standby_pair(tmp_path) as pair:
        for name in ("stopped", "intact"):
            await create(pair.a, name, 1, STREAM)
            await pair.a.produce(name, 0, make_rows(1, 2, 3))
        await pair.catch_up()

        def find_loss(copy, *_):
            return make_loss(copy.name, "Records have expired.") if copy.name == "stopped" else None

        with patch.object(catalog_writer, "find_loss", find_loss):
            await pair.carry()
        pair.b.skipped_ms = 3_600_000
        assert await count(pair.b, "intact") == 3

        problem = await provoke(pair.b, "stopped")
        assert problem["code"] == "mirror_stopped"
        await pair.run_command(*find_command(problem, "standby promote")[1:])
        assert await count(pair.b, "stopped") == 3


async def test_unavailable_partitions_fail_a_query_until_their_node_is_back(tmp_path):
    async with backup_nodes(tmp_path, 3) as nodes:
        await nodes.node(1).topic_admin.create_topic(NewTopic(name="t", replicas=[[1], [3]]))
        await nodes.until(lambda: all(one.node.topics.find("t") for one in nodes.running), what="the topic is known")
        for partition in range(2):
            await nodes.produce("t", partition, make_rows(1))
        await nodes.crash(3)
        assert "partitions are unavailable (1)" in (await provoke(nodes, "t", consistency="eventual"))["detail"]
        assert await count(nodes, "t", consistency="eventual", strict="false") == 1

        await nodes.start(3)
        await nodes.wait_for_leader(nodes.node(1).topics.get("t"), 1)
        assert await count(nodes, "t") == 2


@pytest.mark.filterwarnings("ignore::timesplit.errors.DataWarning")
def test_missing_writer_schemas_concern_only_their_records_and_end_when_they_arrive_or_are_skipped(tmp_path):
    with local_registry() as registry:
        registry.schemas = {7: Registered(json.dumps(TRADE))}
        node = NodeProcess(tmp_path / "data", *LISTENERS, "--schema-registry-url", f"http://{registry.address}").start()
        try:
            with User(node) as user:
                check_missing_schemas(user, registry)
        finally:
            node.stop()


def check_missing_schemas(user, registry):
    def total(topic, **options):
        return user.database.aggregate(topic, "sum(qty)", **options)["sum(qty)"][0].as_py()

    def has_total(topic, expected, **span):
        try:
            return total(topic, **span) == expected
        except UnreliableResultError:
            return False

    for topic, schema_id in ("late", 8), ("lost", 9):
        values = [avro(TRADE, {"qty": qty}, one) for qty, one in ((1, schema_id), (2, 7), (4, schema_id))]
        user.fill(topic, values, schema={"qty": "long"}, configs={"lateness.ms": str(10**15)})
        wait_until(lambda topic=topic: has_total(topic, 2, start=T0 + 1, end=T0 + 2))
        message = user.provoke("missing_writer_schemas", f"SELECT sum(qty) FROM {topic}")
        assert f"({schema_id})" in message
        assert len(user.query(f"SELECT _value FROM {topic}")) == 3

    assert "schema.ids.skipped" in message
    user.database.alter_topic("lost", configs={"schema.ids.skipped": "9"})
    assert total("lost") == 2
    registry.schemas[8] = Registered(json.dumps(TRADE))
    wait_until(lambda: has_total("late", 7))
