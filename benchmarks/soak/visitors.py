"""The short-lived producers and consumer groups of the soak test, which the nodes must forget."""

import time
from contextlib import closing

from confluent_kafka import Consumer, Producer, TopicPartition

from benchmarks.mix.problems import Problems
from benchmarks.mix.workload import PARTITIONS, make_settings
from sharding.shards.idempotent_producers import PRODUCER_BYTES

from .nodes import Nodes

TOPIC, GROUP_PREFIX = "visits", "visitor-"
EXPIRY_S = 30
# Expiry runs periodically, and pauses after an election.
FORGOTTEN_S = 3 * EXPIRY_S
DEADLINE_S = 60


class Visitors:
    """Each visitor is a new idempotent producer that writes to every partition, and a new group that reads it back."""

    def __init__(self, servers: str, nodes: Nodes, problems: Problems) -> None:
        self._settings, self._nodes, self._problems = make_settings(servers), nodes, problems
        self._ends_s = list[float]()
        nodes.survivor.post_json("/api/v1/topics", {"name": TOPIC, "partitions": PARTITIONS, "replication_factor": 3})

    def visit(self) -> None:
        number = len(self._ends_s)
        name = f"{GROUP_PREFIX}{number}"
        try:
            producer = Producer(self._settings | {"enable.idempotence": True})
            for partition in range(PARTITIONS):
                producer.produce(TOPIC, name, partition=partition)
            assert not producer.flush(DEADLINE_S), f"The records of {name} were not acknowledged."
            with closing(Consumer(self._settings | {"group.id": name, "enable.auto.commit": False})) as consumer:
                consumer.assign([TopicPartition(TOPIC, partition, number) for partition in range(PARTITIONS)])
                values = [one.value() for one in consumer.consume(PARTITIONS, DEADLINE_S)]
                assert values == [name.encode()] * PARTITIONS, f"{name} has read {values}."
                consumer.commit(asynchronous=False)
        finally:
            self._ends_s.append(time.monotonic())

    def check_expiry(self, other_states_max: int) -> None:
        """Check that only recent visitors have a group, and a producer's state in each partition."""
        node, now_s = self._nodes.survivor, time.monotonic()
        recent = {f"{GROUP_PREFIX}{at}" for at, end_s in enumerate(self._ends_s) if end_s > now_s - FORGOTTEN_S}
        groups = {one["group"] for one in node.get_json("/api/v1/groups")["groups"] if GROUP_PREFIX in one["group"]}
        state_count = int(node.metric("timesplit_memory_part_bytes", part="producers")) // PRODUCER_BYTES
        print(f"visitors: {len(self._ends_s):,}; {len(groups)} groups and {state_count:,} states of producers are left")
        if groups - recent:
            self._problems.report("expiry", f"These groups have not expired: {sorted(groups - recent)}")
        if state_count > (states_max := other_states_max + PARTITIONS * len(recent)):
            self._problems.report("expiry", f"{state_count} states of producers are left, instead of {states_max}.")
        if len(self._ends_s) <= len(recent):
            self._problems.report("not verified", "The run was too short for the expiry of producers and groups.")
