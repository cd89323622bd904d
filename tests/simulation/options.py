"""The options of a history, drawn from its seed. Each seed enables a different mix of features (swarm testing)."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, fields
from hashlib import blake2b
from random import Random

FAULTS = (
    "kill",
    "power cut",
    "power cut inside a disk call",
    "kill all",
    "power cut of all",
    "stop",
    "pause",
    "isolate",
    "split",
    "one way",
    "bridge",
    "wild network",
    "slow network",
    "break client connections",
    "wall clock jump",
    "slow disk",
    "disk full",
    "failed sync",
    "bit flip",
    "wipe",
    "crowded election",
)
COMPONENT_FAULTS = ("low disk space", "low memory", "scrub", "lone restart")


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The cluster, workloads and faults of one history.

    - `faults`: the relative frequency of each kind of fault.
    - `sick`: the nodes whose disks may be corrupted or replaced.
    - `joiners`: the number of nodes that join later.
    - `move_s`: the mean interval between replica reassignments, or 0 for none.
    - `recreate_s`: the mean lifetime of a topic that is deleted and recreated, or 0 for no such topic.
    - `log_keep_bytes`: the size of the log tail that is not packed, or 0 to disable packing.
    - `has_upgrades`: whether a restarted node may run the next release.
    - `transactors`: the number of transactional producers.
    """

    nodes: int
    seconds: float
    producers: int
    inflight: int
    produce_s: float
    consumers: int
    committers: int
    partitions: int
    topics_created: int
    fault_s: float
    checkpoint_bytes: int
    segment_bytes: int
    append_bytes_max: int
    has_streams: bool = False
    faults: dict[str, float] = field(default_factory=dict[str, float])
    sick: tuple[int, ...] = ()
    joiners: int = 0
    move_s: float = 0.0
    replace_after_ms: int = 300_000
    balance_ms: int = 10_000
    recreate_s: float = 0.0
    log_keep_bytes: int = 0
    has_upgrades: bool = False
    transactors: int = 0

    @property
    def is_changing(self) -> bool:
        """Whether membership is dynamic: nodes bootstrap, join, rejoin with new disks, and exchange shards."""
        return self.joiners > 0 or self.move_s > 0


def draw_options(seed: int, **fixed: object) -> Options:
    """Draw the options of a seed. `fixed` overrides fields and leaves the other draws unchanged.

    With `is_changing=False`, membership is static and no topic is deleted.
    """
    random = Random(f"options {seed}")
    nodes = random.choice([1, 3, 3, 3, 3, 3, 5])
    nodes = fixed.get("nodes", nodes)
    assert isinstance(nodes, int)
    kinds = [kind for kind in FAULTS if random.random() < 0.45]
    faults = {kind: random.choice([0.3, 1.0, 1.0, 3.0]) for kind in kinds}
    # A separate random stream leaves the other draws of each seed unchanged.
    if Random(f"old catalog {seed}").random() < 0.3:
        faults["old catalog"] = 1.0
    faults |= draw_component_faults(seed)
    drawn: dict[str, object] = {
        "nodes": nodes,
        "seconds": random.uniform(2.0, 5.0),
        "producers": random.choice([1, 2, 3]),
        "inflight": random.choice([1, 2, 5]),
        "produce_s": random.choice([0.04, 0.1, 0.2]),
        "consumers": random.choice([1, 2]),
        "committers": random.choice([0, 2, 3]),
        "partitions": random.choice([1, 2, 3]),
        "topics_created": random.choice([0, 1, 3]),
        "fault_s": random.choice([0.2, 0.4, 0.8]),
        "checkpoint_bytes": random.choice([2 << 10, 8 << 10, 64 << 10]),
        "segment_bytes": random.choice([16 << 10, 64 << 10]),
        "append_bytes_max": random.choice([1 << 20, 1 << 20, 300]),
        "has_streams": random.random() < 0.25,
        "faults": faults,
        # At most one node, because a shard has three replicas even in a cluster of five.
        "sick": (random.randrange(1, nodes + 1),) if nodes > 1 else (),
    }
    rng = Random(f"packs {seed}")
    if rng.random() < 0.4:
        drawn |= {"log_keep_bytes": rng.choice([1 << 10, 8 << 10]), "segment_bytes": 8 << 10}
    rng = Random(f"transactions {seed}")
    drawn["transactors"] = rng.choice([1, 2]) if rng.random() < 0.4 else 0
    if fixed.pop("is_changing", True):
        drawn |= _draw_changes(seed, fixed)
    # Upgrades need static membership, because nodes that join after an upgrade would have to run the new release.
    is_static = not (drawn.get("joiners") or drawn.get("move_s") or fixed.get("joiners") or fixed.get("move_s"))
    drawn["has_upgrades"] = is_static and Random(f"upgrades {seed}").random() < 0.4
    return Options(**{**drawn, **fixed})  # pyright: ignore[reportArgumentType] - the values are passed by name


def draw_component_faults(seed: int) -> dict[str, float]:
    """Draw these faults from a separate random stream, so that the other draws stay unchanged."""
    random = Random(f"maintenance {seed}")
    return {kind: 1.0 for kind in COMPONENT_FAULTS if random.random() < 0.25}


def _draw_changes(seed: int, fixed: Mapping[str, object]) -> dict[str, object]:
    """Draw membership changes and topic deletions from a separate random stream, so other draws stay unchanged."""
    random = Random(f"changes {seed}")
    drawn: dict[str, object] = {}
    if random.random() < 0.35:
        nodes = fixed.get("nodes", random.choice([1, 3, 3, 3, 4, 5]))
        assert isinstance(nodes, int)
        drawn = {
            "nodes": nodes,
            "joiners": random.choice([1, 2]) if nodes < 3 else random.choice([0, 1, 1]) if nodes < 5 else 0,
            "move_s": random.choice([0.3, 1.0]),
            "replace_after_ms": random.choice([300_000, 300_000, 2_500]),
            "balance_ms": random.choice([10_000, 500]),
            "sick": (random.randrange(1, nodes + 1),) if nodes > 1 else (),
        }
    if random.random() < 0.35:
        drawn["recreate_s"] = random.choice([0.3, 1.0])
    return drawn


def options_digest() -> str:
    """Return a digest that changes when the options drawn for a seed may have changed."""
    names = [one.name for one in fields(Options)]
    sample = [asdict(draw_options(seed)) for seed in range(20)]
    return blake2b(repr((names, FAULTS, sample)).encode(), digest_size=6).hexdigest()
