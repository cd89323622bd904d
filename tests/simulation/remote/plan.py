"""The plan of one history with an object store, drawn from its seed."""

from dataclasses import dataclass, fields, replace
from random import Random

from ..options import FAULTS, Options, draw_component_faults
from ..scale_out import plan as scale_out
from ..scale_out.schedules import MINIMAL_PLAN as MINIMAL_SCALE_OUT_PLAN
from .bucket import FAULTS as BUCKET_FAULTS
from .bucket import Fate

OPERATIONS = ("toggle_copying", "toggle_storage")
# Pairs of node count and replication factor. Small clusters are drawn most often because they cost the least CPU.
CLUSTERS = ((1, 1), (1, 1), (1, 1), (1, 1), (2, 1), (3, 1), (3, 3), (3, 3), (4, 3), (4, 3))
# The smallest plan. Tests, mutants and schedules switch on only what they need.
MINIMAL_PLAN = MINIMAL_SCALE_OUT_PLAN | {
    "nodes": 1,
    "replication_factor": 1,
    "partitions": 1,
    "seconds": 4.0,
    "bucket_faults": (),
    "operations": (),
    "local_retention_ms": 0,
    "retention_ms": -1,
    "cache_bytes": 1 << 20,
    "has_table": False,
    "copy": None,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan(scale_out.Plan):
    """What happens in a history. `operations` name methods of `operations.RemoteOperations`."""

    bucket_faults: tuple[Fate, ...]
    operations: tuple[str, ...]
    local_retention_ms: int
    # The retention of both topics until the faults end, or -1.
    retention_ms: int
    cache_bytes: int
    # The stream has an Iceberg table.
    has_table: bool
    # A copy of the only node is started: "stale" once the original has moved on, or "twin" at once.
    copy: str | None

    @property
    def is_undisturbed(self) -> bool:
        """Return False, because retired objects are deleted so soon here that a slow query may always miss one."""
        return False

    def options(self) -> Options:
        return replace(scale_out.Plan.options(self), move_s=1.0 if self.nodes > 1 else 0.0)


def draw_plan(seed: int, **fixed: object) -> Plan:
    """Draw the plan of a seed. `fixed` overrides fields and leaves the other draws unchanged."""
    random = Random(f"remote {seed}")
    nodes, replication_factor = random.choice(CLUSTERS)
    possible = ["add_partitions", *["move"] * 3 * (nodes > replication_factor), *scale_out.LOSSES * (nodes == 4)]
    changes = random.sample(possible, 1 if nodes > replication_factor else random.choice([0, 0, 1]))
    excluded = (*scale_out.EXCLUDED_FAULTS, *(scale_out.POWER_FAULTS if {*scale_out.LOSSES} & {*changes} else ()))
    fault_share = random.choice([0.0, 0.15, 0.3])
    drawn = MINIMAL_PLAN | {
        "nodes": nodes,
        "replication_factor": replication_factor,
        "partitions": random.choice([1, 2]),
        "changes": tuple(changes),
        "seconds": random.uniform(4.0, 8.0),
        "faults": {kind: 1.0 for kind in FAULTS if random.random() < fault_share and kind not in excluded}
        | (draw_component_faults(seed) if fault_share else {}),
        "removals": tuple(name for name in ("erase", "delete_records") if random.random() < 0.45),
        "split_ms": random.choice([1_000, 1_000, 2_000]),
        "log_keep_bytes": random.choice([2 << 10, 2 << 10, 1 << 20]),
        "has_transactions": random.random() < 0.3,
        "divides_queries": random.random() < 0.2 and nodes > 1,
        "bucket_faults": tuple(fate for fate in BUCKET_FAULTS if random.random() < 0.5),
        "operations": tuple(name for name in OPERATIONS if random.random() < 0.35),
        "local_retention_ms": random.choice([0, 0, 1_500]),
        "retention_ms": random.choice([-1, -1, -1, 4_000]),
        "cache_bytes": random.choice([0, 64 << 10, 1 << 20]),
        "has_table": random.random() < 0.4,
        "copy": random.choice([None, None, "stale", "twin"]) if nodes == 1 else None,
    }
    assert drawn.keys() == {field.name for field in fields(Plan)}
    return Plan(**drawn | fixed)
