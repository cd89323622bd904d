"""The plan of one life cycle history, drawn from its seed."""

from dataclasses import dataclass, fields
from random import Random

from ..options import FAULTS, Options, draw_component_faults

STREAM = "events"
TABLE = "table"
OPERATIONS = ("backup", "erase", "delete_records", "change_schema", "change_late_policy", "compact", "move")
# A clock that jumps makes events late by design. The other two destroy a disk, which may hold the only replica here.
EXCLUDED_FAULTS = ("wall clock jump", "bit flip", "wipe")
# Pairs of node count and replication factor. Small clusters are drawn most often because they cost the least CPU.
CLUSTERS = ((1, 1), (1, 1), (1, 1), (2, 1), (2, 1), (3, 1), (3, 3), (3, 3), (4, 3))


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What happens in a history."""

    nodes: int
    replication_factor: int
    partitions: int
    seconds: float
    faults: dict[str, float]
    operations: tuple[str, ...]
    late_policy: str
    log_keep_bytes: int
    # How all nodes go down while the producers buffer: "kill", "pause" or None.
    outage: str | None
    has_transactions: bool
    # Retention removes the sealed records of the stream from the log, and its runs keep them.
    has_retention: bool
    # A seal of the table is requested shortly before it becomes a compacted topic.
    seals_table: bool
    # A node is replaced while a key is erased, and returns with its old disk.
    replaces_node: bool
    # The restored backup was taken under load and faults, rather than at the end.
    restores_busy_backup: bool
    has_faults_during_restore: bool
    # The stream has `idle.advance.ms` until it has been silent for a while at the end.
    advances_when_idle: bool

    @property
    def recovery_ms(self) -> int:
        return 2_000 if self.outage else 0

    def options(self) -> Options:
        """Return the options for the cluster and the nemesis. The workloads of the parent package are switched off."""
        return Options(
            nodes=self.nodes,
            seconds=self.seconds,
            faults=self.faults,
            fault_s=0.8,
            partitions=self.partitions,
            has_streams=True,
            log_keep_bytes=self.log_keep_bytes,
            segment_bytes=8 << 10,
            checkpoint_bytes=8 << 10,
            append_bytes_max=1 << 20,
            move_s=1.0 if "move" in self.operations or self.replaces_node else 0.0,
            replace_after_ms=1_500 if self.replaces_node else 300_000,
            producers=0,
            inflight=0,
            produce_s=0.0,
            consumers=0,
            committers=0,
            topics_created=0,
        )


def draw_plan(seed: int, **fixed: object) -> Plan:
    """Draw the plan of a seed. `fixed` overrides fields and leaves the other draws unchanged."""
    random = Random(f"lifecycle {seed}")
    nodes, replication_factor = random.choice(CLUSTERS)
    operations = [name for name in OPERATIONS if random.random() < 0.6]
    drawn = {
        "nodes": nodes,
        "replication_factor": replication_factor,
        "partitions": random.choice([1, 2, 2]),
        "seconds": random.uniform(2.0, 3.5),
        "faults": {kind: 1.0 for kind in FAULTS if random.random() < 0.25 and kind not in EXCLUDED_FAULTS}
        | draw_component_faults(seed),
        "operations": tuple(name for name in operations if name != "move" or nodes > replication_factor),
        "late_policy": random.choice(["accept", "side", "reject"]),
        "log_keep_bytes": random.choice([4 << 10, 16 << 10, 1 << 20]),
        "outage": random.choice([None, None, None, None, "kill", "kill", "pause"]),
        "has_transactions": random.random() < 0.3,
        "has_retention": random.random() < 0.2,
        "seals_table": random.random() < 0.4,
        "replaces_node": random.random() < 0.6 and nodes == 4,
        "restores_busy_backup": random.random() < 0.25,
        "has_faults_during_restore": random.random() < 0.25,
        "advances_when_idle": random.random() < 0.3,
    }
    assert drawn.keys() == {field.name for field in fields(Plan)}
    return Plan(**drawn | fixed)
