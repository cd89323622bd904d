"""Clients keep running while their addresses move to a cluster that has taken the place of theirs."""

import subprocess
import sys
import time
from collections import Counter, defaultdict
from contextlib import ExitStack, contextmanager

import pytest

from tests.support.polling import wait_until
from tests.support.server_cluster import ProcessCluster
from tests.support.tcp_relay import TcpRelay

from .kafka_tools import TOOL_RUNNER, start_tool
from .running_clients import CONSUMER_ROLES, LIBRARIES, PARTITIONS

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

# kafka-python may repeat a rejected batch until its delivery timeout of 120 s.
DEADLINE_S = 240
LOST_COUNT = 20


class Clients:
    """Reads the output of `running_clients`."""

    def __init__(self, libraries, outputs):
        self.libraries = libraries
        self._outputs = outputs

    def list_events(self, event):
        """Return the texts of an event, by client."""
        texts = defaultdict(list)
        for output in self._outputs:
            for line in output.read_text().split("\n")[:-1]:
                kind, client, text = line.split(" ", 2)
                if kind == event:
                    texts[client].append(text)
        return texts

    def wait_for_writes(self, after_ms):
        def list_silent():
            done = self.list_events("acked") | self.list_events("committed")
            producers = [f"{library}-{role}" for library in self.libraries for role in ("idempotent", "pairs")]
            return [client for client in producers if not any(get_ms(value) > after_ms for value in done[client])]

        self.wait_until_empty(list_silent)

    def wait_for_reads(self, values, roles=CONSUMER_ROLES):
        def count_unread():
            read = self.list_events("read")
            consumers = [f"{library}-{role}" for library in self.libraries for role in roles]
            return {client: len(unread) for client in consumers if (unread := {*values}.difference(read[client]))}

        self.wait_until_empty(count_unread)

    def wait_until_empty(self, list_missing):
        try:
            wait_until(lambda: not list_missing(), deadline_s=DEADLINE_S, pause_s=0.5)
        except (AssertionError, TimeoutError) as error:
            errors = {client: texts[-2:] for client, texts in self.list_events("error").items()}
            raise AssertionError(f"Missing: {list_missing()}. Errors: {errors}") from error


@contextmanager
def run_clients(folder, address, libraries):
    outputs = [folder / "python.out", folder / "java.out"]
    command = [sys.executable, "-m", "tests.clients.running_clients", address, *({*libraries} - {"java"})]
    with ExitStack() as stack:
        processes = [subprocess.Popen(command, stdout=stack.enter_context(outputs[0].open("wb")))]
        if "java" in libraries:
            processes.append(start_tool(str(TOOL_RUNNER.with_name("RunningClients.java")), address, output=outputs[1]))
        for process in processes:
            stack.enter_context(process)
            stack.callback(process.kill)
        yield Clients(libraries, outputs[: len(processes)])


def get_ms(value):
    return int(value.rpartition("-")[2])


def now_ms():
    return time.time_ns() // 1_000_000


def run_command(node, *words):
    subprocess.run([sys.executable, "-m", "timesplit", *words, "--http", node.http], check=True, timeout=DEADLINE_S)


def write(node, name, count):
    """Write this many records to each partition, and return their values."""
    records = [{"partition": index, "value": f"{name}-{index}-{n}"} for index in PARTITIONS for n in range(count)]
    node.post_json("/api/v1/topics/orders/records", {"records": records})
    return [f'"{record["value"]}"' for record in records]


def read_values(node, topic):
    rows = node.post_json("/api/v1/sql", {"q": f"SELECT decode(_value) AS value FROM {topic}"})["rows"]
    return [row["value"] for row in rows]


def take_over(kind, old, new, clients, folder):
    """Return the cluster that takes the place of the old one. Only a switch loses none of its records."""
    primary, standby = old.nodes[1], new.nodes[1]
    if kind == "recovery":
        assert old.nodes[3].stop() == 0
    elif kind == "restore":
        run_command(primary, "backup", folder / "saved")
    else:
        run_command(standby, "standby", "run", primary.http, "--once")
    clients.wait_for_reads(write(primary, "late", LOST_COUNT))
    if kind == "switch":
        run_command(standby, "standby", "switch", primary.http)
        return new
    old.kill_all()
    if kind == "recovery":
        survivor = old.nodes[3]
        subprocess.run([sys.executable, "-m", "timesplit", "recover", survivor.data, "--accept-data-loss"], check=True)
        survivor.options = ("--node-id", "3", *survivor.options[-2:])
        # The clients reach it only when its address moves.
        survivor.kafka = new.nodes[3].kafka
        return old.start(3)
    run_command(standby, *(("restore", folder / "saved") if kind == "restore" else ("standby", "promote", "--force")))
    return new


ALL = (*LIBRARIES, "java")
KINDS = ("switch", "promotion", "restore", "recovery")


@pytest.mark.parametrize(
    ("kind", "node_count", "libraries"),
    [
        pytest.param("promotion", 1, ("librdkafka", "aiokafka"), id="promotion of one node"),
        *(pytest.param(kind, 3, ALL, marks=pytest.mark.evidence, id=kind) for kind in KINDS),
    ],
)
def test_running_clients_lose_no_new_record_and_split_no_transaction(tmp_path, kind, node_count, libraries):
    with ExitStack() as stack:
        (tmp_path / "old").mkdir()
        (tmp_path / "new").mkdir()
        old, new = (stack.enter_context(ProcessCluster(tmp_path / name, count=node_count)) for name in ("old", "new"))
        relays = {number: stack.enter_context(TcpRelay([node.kafka])) for number, node in old.nodes.items()}
        for cluster in (old,) if kind == "recovery" else (old, new):
            for number, node in cluster.nodes.items():
                node.options = (*node.options, "--advertise", relays[number].address)
            cluster.start()
        for topic in ("orders", "ledger"):
            body = {"name": topic, "partitions": len(PARTITIONS), "replication_factor": node_count}
            old.nodes[1].post_json("/api/v1/topics", body)
        address = ",".join(relay.address for relay in relays.values())
        clients = stack.enter_context(run_clients(tmp_path, address, libraries))
        clients.wait_for_writes(0)
        # Some consumers begin at the latest offset.
        consumer_count = len(CONSUMER_ROLES) * len(libraries)
        wait_until(lambda: len(clients.list_events("read")) == consumer_count, deadline_s=DEADLINE_S, pause_s=0.5)

        survivor = take_over(kind, old, new, clients, tmp_path)
        node = survivor.running[0]
        # There are more new records than lost ones, so the consumers' old positions are valid again.
        new_values = write(node, "new", 100 * LOST_COUNT)
        moved_ms = now_ms()
        for number, relay in relays.items():
            # aiokafka never returns to its bootstrap addresses, so those of lost nodes must lead to a living one.
            relay.move(node.kafka if kind == "recovery" else survivor.nodes[number].kafka)
        clients.wait_for_writes(moved_ms)

        first_ms = 0 if kind == "switch" else moved_ms
        acked, committed = (
            [value for values in clients.list_events(event).values() for value in values if get_ms(value) > first_ms]
            for event in ("acked", "committed")
        )
        orders, checked_ms = Counter(read_values(node, "orders")), now_ms()
        assert {orders[value] for value in acked} == {1}

        def list_incomplete_pairs():
            ledger = Counter(read_values(node, "ledger"))
            return [value for value in {*ledger, *committed} if get_ms(value) < checked_ms and ledger[value] != 2]

        # Until a transaction ends, it hides the later records of its partitions.
        clients.wait_until_empty(list_incomplete_pairs)
        # A switch loses no group, so a member without offsets follows its reset policy, as in any rebalance.
        roles = ("assign", "subscribe") if kind == "switch" else CONSUMER_ROLES
        clients.wait_for_reads([*new_values, *(value for value in acked if get_ms(value) > moved_ms)], roles)
