"""The plan of one scale-out history, drawn from its seed."""

from dataclasses import dataclass, fields
from random import Random

from ..options import FAULTS, Options, draw_component_faults

# A clock that jumps makes events late by design. Disks are lost as planned changes instead, one at a time.
EXCLUDED_FAULTS = ("wall clock jump", "bit flip", "wipe")
# A torn log tail is repaired from the other replicas, so together with a lost disk it needs an operator.
POWER_FAULTS = ("power cut", "power cut inside a disk call", "power cut of all", "failed sync")
CHANGES = ("move", "drain", "cancel_drain", "lose_disk", "replace", "suspend", "add_partitions")
LOSSES = ("lose_disk", "replace", "suspend")
# Pairs of initial and final node count. Small clusters are drawn most often because they cost the least CPU.
CLUSTERS = ((3, 5), (3, 5), (4, 5), (5, 5), (5, 5), (5, 6), (5, 7))


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What happens in a history. `changes` name methods of `changes.ClusterChanges`, which run in this order."""

    nodes: int
    replication_factor: int
    shards_per_node: int
    partitions: int
    changes: tuple[str, ...]
    # The time during which faults are injected. The changes continue after it.
    seconds: float
    faults: dict[str, float]
    removals: tuple[str, ...]
    split_ms: int
    log_keep_bytes: int
    has_transactions: bool
    # Retention removes the sealed records of the stream from the log, and only its runs keep them.
    has_retention: bool
    # The load continues after the last change until the partition manager has stopped moving anything.
    awaits_balance: bool
    # The nodes have so little CPU that the partition manager balances by load instead of by partition count.
    is_busy: bool
    # Queries are divided into parts even where one node has the whole topic, as happens while its shards are apart.
    divides_queries: bool
    # The number of nodes that store each sealed split of the stream, or -1 for its home nodes.
    history_replication: int
    # The first seal job and a third of the others take this much longer, so that later splits are sealed in parallel.
    seal_delay_s: float

    @property
    def is_undisturbed(self) -> bool:
        """Whether all nodes stay reachable, so that every query must succeed."""
        return not self.faults and {*self.changes}.isdisjoint((*LOSSES, "upgrade"))

    def options(self) -> Options:
        """Return the options for the cluster and the nemesis. The workloads of the parent package are switched off."""
        return Options(
            nodes=self.nodes,
            joiners=self.changes.count("join"),
            seconds=self.seconds,
            faults=self.faults,
            fault_s=0.7,
            partitions=self.partitions,
            has_streams=True,
            log_keep_bytes=self.log_keep_bytes,
            segment_bytes=8 << 10,
            checkpoint_bytes=8 << 10,
            append_bytes_max=1 << 20,
            move_s=1.0,
            replace_after_ms=1_500 if {"replace", "suspend"} & {*self.changes} else 300_000,
            balance_ms=500,
            producers=0,
            inflight=0,
            produce_s=0.0,
            consumers=0,
            committers=0,
            topics_created=0,
        )


def draw_plan(seed: int, **fixed: object) -> Plan:
    """Draw the plan of a seed. `fixed` overrides fields and leaves the other draws unchanged."""
    random = Random(f"scale-out {seed}")
    nodes, final_nodes = random.choice(CLUSTERS)
    # With at most two of these, three nodes always remain.
    changes = ["join"] * (final_nodes - nodes) + random.sample(CHANGES, random.choice([1, 2]))
    if random.random() < 0.2:
        changes.insert(0, "upgrade")
    excluded = (*EXCLUDED_FAULTS, *(POWER_FAULTS if {*LOSSES} & {*changes} else ()))
    fault_share = random.choice([0.0, 0.15, 0.3, 0.3])
    drawn = {
        "nodes": nodes,
        "replication_factor": 3,
        "shards_per_node": random.choice([1, 1, 2]) if nodes == 3 else 1,
        "partitions": random.choice([1, 2, 3]),
        "changes": tuple(changes),
        "seconds": random.uniform(2.5, 5.0),
        "faults": {kind: 1.0 for kind in FAULTS if random.random() < fault_share and kind not in excluded}
        | (draw_component_faults(seed) if fault_share else {}),
        "removals": tuple(name for name in ("erase", "delete_records") if random.random() < 0.45),
        "split_ms": random.choice([1_000, 2_000]),
        "log_keep_bytes": random.choice([4 << 10, 1 << 20]),
        "has_transactions": random.random() < 0.2,
        "has_retention": random.random() < 0.25,
        "awaits_balance": random.random() < 0.15,
        "is_busy": random.random() < 0.3,
        "divides_queries": random.random() < 0.4,
        # Three copies survive the two losses that a history can have, even before the first is repaired.
        "history_replication": random.choice([-1, -1, 3 if len({*LOSSES} & {*changes}) > 1 else 2]),
        "seal_delay_s": random.choice([0.0, 0.0, 3.5]),
    }
    assert drawn.keys() == {field.name for field in fields(Plan)}
    return Plan(**drawn | fixed)
