"""A standby rejects every write. The requests are generated from the tables of HTTP routes and Kafka APIs."""

import asyncio
import json
import re
from contextlib import asynccontextmanager
from http.client import HTTPConnection

import confluent_kafka
import kafka
import pytest
from grpc import StatusCode

from gateway.flight.error_map import to_grpc_status
from gateway.http.app import build_app
from gateway.http.problems import STANDBY
from gateway.kafka.dispatch import API_TABLE
from gateway.postgres.errors import describe_error
from gateway.registry.errors import RegistryCode
from gateway.wire.error_codes import ErrorCode
from sharding.access.interfaces import QuotaEntity, QuotaKey
from sharding.errors import StandbyError
from sharding.topics.configs import GUESSED
from tests.gateway.kafka.test_required_acls import find_error_codes, make_requests
from tests.support.fake_node import FakeNode
from tests.support.raw_kafka import RawClient
from tests.support.standby_pair import get_url, read_all, standby_pair
from tests.support.view_node import START_MS, SUMS, serve_views
from tests.timesplit.standbys.test_rounds import REAL_TIME

CAUSE = "this cluster is a standby"
SCHEMA = {"schema": '"string"'}

# A new route or API belongs in one of these lists. If a standby serves it, declare it with `allows_standby`.
REJECTED_ROUTES = """
    POST /write, POST /api/v2/write, POST /api/v3/write_lp, POST /acls, DELETE /acls, PUT /quotas, DELETE /quotas,
    PUT /users/{user:group}, DELETE /users/{user:group}, POST /restore/users,
    POST /restore/transactional-ids, POST /topics/{topic}/restore/takeover, POST /topics, DELETE /topics/{topic},
    POST /topics/{topic}/records, POST /topics/{topic}/producers, POST /topics/{topic}/producers/records,
    POST /topics/{topic}/leases, POST /topics/{topic}/ticks, POST /topics/{topic}/splits/seal,
    POST /topics/{topic}/erasures, POST /topics/{topic}/deletions, POST /topics/{topic}/restore/batches,
    POST /topics/{topic}/restore/ticks, POST /topics/{topic}/restore/start, POST /topics/{topic}/restore/sources,
    POST /topics/{topic}/restore/materialized, POST /topics/{topic}/restore/erasures, PUT /topics/{topic}/mirror,
    POST /topics/{topic}/mirror/promote, POST /topics/{topic}/mirror/problem, POST /mirrors/loads,
    POST /mirrors/offsets, POST /heartbeats, POST /topics/{topic}/sources/{source},
    PUT /topics/{topic}/sources/{source}, DELETE /topics/{topic}/sources/{source}, PUT /topics/{topic}/sync,
    POST /topics/{topic}/sync/resume, POST /topics/{topic}/sync/skip, POST /schema-registry/adopt,
    POST /schema-registry/imports, DELETE /subjects/{subject}, DELETE /subjects/{subject}/versions/{version},
    PUT /config, PUT /config/{subject}, DELETE /config, DELETE /config/{subject}, PUT /mode, PUT /mode/{subject},
    DELETE /mode, DELETE /mode/{subject}
"""
SERVED_ROUTES = """
    POST /login, DELETE /login, POST /iceberg/v1/oauth/tokens, POST /sql, POST /queries, POST /query, POST /preview,
    POST /body-parts, PATCH /topics/{topic}, POST /topics/{topic}/flush, POST /topics/{topic}/splits/rewrite,
    POST /backup/holds,
    POST /backup/cut, POST /backup/users, POST /cluster/nodes/{node:id}/kafka, DELETE /groups/{group:group},
    POST /groups/{group:group}/offsets, PUT /cluster/balance, PUT /cluster/nodes/{node:id}/drain,
    DELETE /cluster/nodes/{node:id}/drain, DELETE /cluster/nodes/{node:id}, POST /cluster/unpin, POST /cluster/prune,
    POST /cluster/grow, PUT /cluster/shards/{shard:id}, POST /cluster/remote/check, POST /cluster/remote/adoption,
    POST /topics/{topic}/sync/wait, POST /topics/{topic}/sync/pause, DELETE /topics/{topic}/sync,
    POST /subjects/{subject}, POST /subjects/{subject}/versions, POST /compatibility/subjects/{subject}/versions,
    POST /compatibility/subjects/{subject}/versions/{version}
"""
REJECTED_APIS = """
    produce, create_topics, delete_topics, delete_records, create_partitions, add_partitions_to_txn, add_offsets_to_txn,
    txn_offset_commit, create_acls, delete_acls, alter_client_quotas, alter_user_scram_credentials
"""
SERVED_APIS = """
    fetch, list_offsets, metadata, offset_commit, offset_fetch, offset_delete, find_coordinator, join_group, heartbeat,
    leave_group, sync_group, describe_groups, list_groups, delete_groups, consumer_group_heartbeat,
    consumer_group_describe, share_group_heartbeat, sasl_handshake, sasl_authenticate, api_versions, init_producer_id,
    end_txn, write_txn_markers, describe_producers, describe_transactions, list_transactions, offset_for_leader_epoch,
    describe_acls, describe_configs, alter_configs, incremental_alter_configs, list_config_resources, describe_log_dirs,
    elect_leaders, alter_partition_reassignments, list_partition_reassignments, describe_client_quotas,
    describe_user_scram_credentials, describe_quorum, update_features, describe_cluster, unregister_broker,
    describe_topic_partitions
"""


def parse_names(text):
    return {name.strip() for name in text.split(",")}


def list_routes():
    """Return the prefix and the declaration of each route that is neither a GET nor for `timesplit standby`."""
    app = build_app(FakeNode(), is_ready=bool, render_metrics=None, now_ms=int)
    return [one for one in app.app.state.declared if not re.match(r"GET |\w+ /standby/", one[1].name)]


async def send(nodes, method, path, body=None):
    def call():
        connection = HTTPConnection(get_url(nodes), timeout=60)
        try:
            connection.request(method, path, json.dumps(body or {}), {"Content-Type": "application/json"})
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    return await asyncio.to_thread(call)


async def read_state(nodes):
    """Return everything that a standby copies, except for group offsets, which its consumers may commit."""
    node = nodes.node(1)
    records = {one.name: one for one in node.catalog.topics.values() if one.name != "__consumer_offsets"}
    erasures = {name: len(node.catalog.get_ledger(one.topic_id)) for name, one in records.items()}
    access = node.access.acls(), node.access.users(), dict(node.access.quotas())
    return await read_all(nodes, sorted(records)), records, erasures, access


@asynccontextmanager
async def filled_pair(folder):
    """Yield a pair whose standby has the stream `t`, the materialized view `v` and a schema."""
    async with standby_pair(folder) as pair:
        async with serve_views(pair.a.node(1), folder / "a", REAL_TIME) as primary:
            await primary.create_source()
            await primary.define(SUMS)
            await primary.write((100, 1), (1_100, 2))
            await primary.close_before(1_000)
            await primary.catch_up()
        assert (await send(pair.a, "POST", "/subjects/t/versions", SCHEMA))[0] == 200
        await pair.check_equal()
        yield pair


def test_every_route_and_api_has_a_decision():
    routes = [route for _, route in list_routes()]
    assert {one.name for one in routes if one.is_rejected_by_standby} == parse_names(REJECTED_ROUTES)
    assert {one.name for one in routes if not one.is_rejected_by_standby} == parse_names(SERVED_ROUTES)
    assert {one.messages for one in API_TABLE.values() if not one.allows_standby} == parse_names(REJECTED_APIS)
    assert {one.messages for one in API_TABLE.values() if one.allows_standby} == parse_names(SERVED_APIS)


async def check_rejected_routes(standby):
    for prefix, route in list_routes():
        if not route.is_rejected_by_standby:
            continue
        method, path = re.sub(r"\{[^}]+\}", "t", route.name).split(" ")
        status, text = await send(standby, method, prefix + path)
        assert CAUSE in text, route.name
        if prefix:
            assert (status, json.loads(text)["title"]) == (STANDBY.status, STANDBY.title)
        elif "write" in path:
            assert status == 503  # Telegraf keeps its points.
        else:
            assert json.loads(text)["error_code"] == RegistryCode.NOT_PERMITTED


async def check_served_routes(standby):
    """Check the routes that a standby serves, but that can also ask for a change."""
    changes = [
        ("PATCH", "/api/v1/topics/t", {"configs": {"retention.ms": 1}}),
        ("PATCH", "/api/v1/topics/t", {"configs": {"retention.ms": 1, "min.insync.replicas": 1}}),
        ("PATCH", "/api/v1/topics/t", {"partitions": 3}),
        ("PATCH", "/api/v1/topics/t", {"schema": {"added": "long"}}),
        ("POST", "/subjects/other/versions", SCHEMA),
    ]
    for method, path, body in changes:
        status, text = await send(standby, method, path, body)
        assert (status // 100, CAUSE in text) == (4, True), (body, text)
    await send(standby, "POST", "/query?q=CREATE+DATABASE+metrics")
    for path in ("/subjects/t/versions", "/subjects/t", "/compatibility/subjects/t/versions"):
        assert (await send(standby, "POST", path, SCHEMA))[0] == 200


async def check_kafka_apis(standby):
    host, port = standby.addresses[1][0].split(":")
    for api in API_TABLE.values():
        if api.is_long_poll:
            continue
        # Later versions name topics only by their ids.
        version = {"produce": 9, "fetch": 12, "offset_commit": 9, "offset_fetch": 9, "txn_offset_commit": 5}
        for request in make_requests(api.messages):
            client = await RawClient.connect((host, int(port)))
            try:
                response = await client.call(api.messages, version.get(api.messages, api.max_version), request)
            finally:
                await client.close()
            codes = {*find_error_codes(response)} - {ErrorCode.NONE}
            if not api.allows_standby:
                assert codes == {ErrorCode.POLICY_VIOLATION}, response
            elif api.messages == "alter_configs":  # It would reset all settings of the topic.
                assert CAUSE in response.responses[0].error_message
            else:
                assert ErrorCode.POLICY_VIOLATION not in codes, response


async def check_statements(standby, folder):
    statements = [
        f"CREATE MATERIALIZED VIEW other AS {SUMS}",
        f"CREATE OR REPLACE MATERIALIZED VIEW v AS {SUMS}",
        "REFRESH MATERIALIZED VIEW v FROM '2023-11-14T00:00:00Z' TO '2023-11-14T00:00:01Z'",
        "DROP MATERIALIZED VIEW v",
    ]
    async with serve_views(standby.node(1), folder, REAL_TIME) as views:
        for statement in statements:
            with pytest.raises(StandbyError) as raised:
                await views.execute(statement)
        assert await views.rows() == [(0, 1)]
    assert describe_error(raised.value)[0] == "25006"  # read_only_sql_transaction
    assert to_grpc_status(raised.value, None)[0] is StatusCode.FAILED_PRECONDITION


async def check_embedded_calls(node):
    """Check the services that an embedded database calls without a listener."""
    topic = node.topics.get("t")
    calls = [
        lambda: node.topic_admin.delete_topic("t"),
        lambda: node.streams.set_lease(topic, "writer", START_MS),
        lambda: node.streams.get("t").tick(START_MS + 5_000),
        lambda: node.erasures.check_may_delete("t"),
        lambda: node.buffers.buffer_batch(topic.topic_id, 0, memoryview(b"")),
        lambda: node.access.change_quotas(QuotaEntity(user="a"), {QuotaKey.PRODUCER_BYTE_RATE: 1_000}),
    ]
    for call in calls:
        with pytest.raises(StandbyError):
            await call()


def check_producers(address):
    settings = {"bootstrap.servers": address, "log_level": 0}
    for is_idempotent in (False, True):
        errors = []
        producer = confluent_kafka.Producer({**settings, "enable.idempotence": is_idempotent})
        producer.produce("t", b"{}", on_delivery=lambda error, _, errors=errors: errors.append(error.code()))
        assert (producer.flush(60), errors) == (0, [ErrorCode.POLICY_VIOLATION])

    producer = confluent_kafka.Producer({**settings, "transactional.id": "app"})
    producer.init_transactions(20)
    producer.begin_transaction()
    producer.produce("t", b"{}")
    with pytest.raises(confluent_kafka.KafkaException, match="Policy violation"):
        producer.commit_transaction(20)

    producer = kafka.KafkaProducer(bootstrap_servers=address)
    try:
        with pytest.raises(kafka.errors.PolicyViolationError, match=CAUSE):
            producer.send("t", b"{}").get(20)
    finally:
        producer.close(5)


async def test_no_request_changes_a_standby(tmp_path):
    async with filled_pair(tmp_path) as pair:
        before = await read_state(pair.b)
        await check_rejected_routes(pair.b)
        await check_served_routes(pair.b)
        await check_kafka_apis(pair.b)
        await check_statements(pair.b, tmp_path / "b")
        await check_embedded_calls(pair.b.node(1))
        await asyncio.to_thread(check_producers, pair.b.addresses[1][0])
        assert await read_state(pair.b) == before
        await pair.check_equal("t", "v", "_schemas")


async def test_a_standby_keeps_its_own_local_settings(tmp_path):
    async with standby_pair(tmp_path) as pair:
        configs = {"event.time.path": "at", "late.policy": "reject", "view.enabled": "true"}
        await pair.a.http("POST", "/topics", {"name": "t", "configs": configs})
        await pair.check_equal()
        await pair.b.http("PATCH", "/topics/t", {"configs": {"min.insync.replicas": 1}})
        await pair.check_equal()
        assert pair.b.node(1).topics.get("t").configs["min.insync.replicas"] == "1"


async def test_a_query_on_a_standby_warns_instead_of_widening_an_attribute(tmp_path):
    async with (
        standby_pair(tmp_path) as pair,
        serve_views(pair.a.node(1), tmp_path / "a", REAL_TIME) as primary,
        serve_views(pair.b.node(1), tmp_path / "b", REAL_TIME) as standby,
    ):
        await primary.create_source(configs={GUESSED: '["n"]'})
        await primary.write((100, 1), (200, 1.5))
        await pair.check_equal()
        query = "SELECT sum(n) FROM t"
        assert await standby.list_problems(query) == [("mistyped", 1)]
        assert await primary.query(query) == [(2.5,)]
        await pair.check_equal()
        assert await standby.query(query) == [(2.5,)]
