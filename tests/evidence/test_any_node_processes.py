"""Each of five nodes, and each of four workers, answers every kind of query for every topic, also during a failure.

The results must equal brute force, and no response may be a redirect or a client error.
"""

import asyncio
import json
import os
import signal
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import adbc_driver_flightsql.dbapi as adbc
import httpx
import pytest
from confluent_kafka import Producer

from tests.support.every_query import (
    API,
    DEADLINE_S,
    JOIN,
    SCHEMA,
    STREAM_CONFIGS,
    STREAMS,
    TOPICS,
    WINDOW_MS,
    KnownEvents,
    QueryChecks,
    make_value,
    pick,
)
from tests.support.polling import until_true
from tests.support.ports import consecutive_ports, free_ports
from tests.support.server_cluster import ProcessCluster
from tests.support.server_workers import SupervisorProcess

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(900)]
STREAM = "trades"


@asynccontextmanager
async def connect(addresses: Sequence[str], kafka: str) -> AsyncIterator[list[QueryChecks]]:
    """Fill the topics, with sealed and open splits, and yield the checks of the nodes, whose ids count from 1."""
    async with AsyncExitStack() as stack:
        known = KnownEvents()
        clients = [httpx.AsyncClient(base_url=f"http://{one}", timeout=DEADLINE_S) for one in addresses]
        nodes = [QueryChecks(await stack.enter_async_context(one), at, known) for at, one in enumerate(clients, 1)]
        # The plain topic comes first, so that it is spread over all shards and not only over those without a stream.
        for name in reversed(TOPICS):
            fields = {"schema": SCHEMA, "aggregates": ["price"], "configs": STREAM_CONFIGS} if name in STREAMS else {}
            created = await clients[0].post(f"{API}/topics", json={"name": name, "partitions": 8, **fields})
            assert created.status_code == 201, created.text
        await asyncio.to_thread(produce, kafka, known, TOPICS, 300)
        await asyncio.gather(*(seal(clients[0], name) for name in STREAMS))
        await asyncio.to_thread(produce, kafka, known, TOPICS, 200)
        yield nodes


async def seal(client: httpx.AsyncClient, name: str) -> None:
    """Seal a stream. The sealing process has a low priority, so this can take minutes on a busy machine."""
    path = f"{API}/topics/{name}/splits/seal"
    while not (response := await client.post(path, follow_redirects=True, timeout=None)).is_success:
        assert response.status_code in {503, 504}, response.text
        await asyncio.sleep(0.05)


async def list_replicas(node: QueryChecks, name: str) -> list[set[int]]:
    partitions = (await node.request(f"/topics/{name}/partitions")).json()["partitions"]
    return [{replica["node_id"] for replica in one["replicas"]} for one in partitions]


async def check_flight(port: int, known: KnownEvents) -> None:
    def run_join() -> list[dict]:
        with adbc.connect(f"grpc://127.0.0.1:{port}", autocommit=True) as connection, connection.cursor() as cursor:
            cursor.execute(JOIN)
            return cursor.fetch_arrow_table().to_pylist()

    deadline = time.monotonic() + DEADLINE_S
    while True:
        try:
            assert await asyncio.to_thread(run_join) == known.join()
        except adbc.OperationalError:  # UNAVAILABLE, which is Flight's 503
            if time.monotonic() > deadline:
                raise
        else:
            return


@asynccontextmanager
async def follow(node: QueryChecks, path: str, **parameters: str) -> AsyncIterator[AsyncIterator[str]]:
    deadline = time.monotonic() + DEADLINE_S
    while True:
        async with node.client.stream("GET", API + path, params={"follow": "true", **parameters}) as response:
            if response.status_code not in {503, 504} or time.monotonic() > deadline:
                assert (response.status_code, response.headers.get("x-served-by")) == (200, str(node.node_id))
                yield response.aiter_lines()
                return


@asynccontextmanager
async def follow_everything(nodes: Sequence[QueryChecks]) -> AsyncIterator[None]:
    """Follow all topics on these nodes, and afterwards check that each event and final window arrived exactly once."""
    known = nodes[0].known
    async with AsyncExitStack() as stack:
        events = [
            (name, await stack.enter_async_context(follow(node, f"/topics/{name}/events", columns="_ts")))
            for node in nodes
            for name in TOPICS
        ]
        windows = [
            await stack.enter_async_context(follow(node, f"/topics/{STREAM}/aggregate", every="1m")) for node in nodes
        ]
        yield
        for name, lines in events:
            found = [json.loads(await anext(lines)) for _ in known.rows[name]]
            assert sorted(pick(found, "_ts")) == pick(known.rows[name], "_ts")
        starts = sorted({one["_ts"] - one["_ts"] % WINDOW_MS for one in known.rows[STREAM]})[:-1]
        for lines in windows:
            assert [json.loads(await anext(lines))["window_start"] for _ in starts] == starts


def produce(kafka: str, known: KnownEvents, names: Sequence[str], count: int) -> None:
    """Add events with an idempotent producer, which stores each once even if leaders change."""
    producer = Producer({"bootstrap.servers": kafka, "enable.idempotence": True, "log_level": 0})
    for name in names:
        rows, reports = known.make_rows(name, count), {}
        for row in rows:
            producer.produce(
                name,
                json.dumps(make_value(row)),
                row["_key"],
                timestamp=row["_ts"],
                on_delivery=lambda error, sent, at=row["_ts"], reports=reports: reports.update({at: (error, sent)}),
            )
        assert producer.flush(DEADLINE_S) == 0
        for row in rows:
            error, sent = reports[row["_ts"]]
            assert error is None
            known.rows[name].append({**row, "_partition": sent.partition(), "_offset": sent.offset()})


async def check_nodes(nodes: Sequence[QueryChecks], flight_ports: Sequence[int]) -> None:
    async with asyncio.TaskGroup() as tasks:
        for node in nodes:
            tasks.create_task(node.check_all())
            tasks.create_task(check_flight(flight_ports[node.node_id - 1], node.known))


async def test_each_of_five_nodes_answers_every_query_also_while_a_node_is_killed(tmp_path: Path) -> None:
    flight_ports = free_ports(5)
    with ProcessCluster(tmp_path, count=5) as cluster:
        for process, port in zip(cluster.nodes.values(), flight_ports, strict=True):
            process.environment["TIMESPLIT_FLIGHT"] = f"127.0.0.1:{port}"
        cluster.start()
        async with connect([one.http for one in cluster.nodes.values()], cluster.kafka) as nodes:
            assert not set.intersection(*await list_replicas(nodes[0], "logs")), "a node has all partitions"
            await check_nodes(nodes, flight_ports)
            partitions = (await nodes[0].request(f"/topics/{STREAM}/partitions")).json()["partitions"]
            victim_id = partitions[0]["leader_id"] or partitions[0]["replicas"][0]["node_id"]
            survivors = [one for one in nodes if one.node_id != victim_id]
            async with follow_everything(survivors):
                checking = asyncio.create_task(check_nodes(survivors, flight_ports))
                count = survivors[0].request_count
                await until_true(lambda: survivors[0].request_count > count + 3 or checking.done())
                cluster.nodes[victim_id].kill()
                await checking
                await asyncio.to_thread(produce, cluster.kafka, nodes[0].known, TOPICS, 100)
            for node in survivors:
                await node.check_several_topics()
            print("requests that were repeated after 503 or 504:", [text for one in nodes for text in one.retried])


async def test_each_of_four_workers_answers_every_query_also_after_one_is_killed(tmp_path: Path) -> None:
    flight_ports = consecutive_ports(4)
    machine = SupervisorProcess(tmp_path / "data", 4, "--flight", f"127.0.0.1:{flight_ports[0]}")
    try:
        machine.start()
        shared_port = int(machine.http.rpartition(":")[2])
        async with connect([f"127.0.0.1:{shared_port + at}" for at in range(1, 5)], machine.kafka) as nodes:
            assert not set.intersection(*await list_replicas(nodes[0], "logs")), "a worker has all partitions"
            await check_nodes(nodes, flight_ports)
            # Partitions have one replica here, so queries get 503 until the supervisor has restarted the worker.
            victim_id = min((await list_replicas(nodes[0], STREAM))[0])
            survivors = [one for one in nodes if one.node_id != victim_id]
            async with follow_everything(survivors):
                os.kill(machine.pid_of(victim_id), signal.SIGKILL)
                for name in TOPICS:
                    await survivors[0].check_records(name)
                await asyncio.to_thread(produce, machine.kafka, nodes[0].known, TOPICS, 100)
            for node in survivors:
                await node.check_several_topics()
    finally:
        machine.stop()
