"""A node that starts only the components for which it gets settings."""

from pathlib import Path

from raft.observers import AsyncObservers
from sharding.cluster.core import ClusterCore
from sharding.maintenance.disk_budget import DiskSettings
from sharding.maintenance.memory_budget import MemorySettings
from sharding.maintenance.scrub import ScrubSettings
from sharding.node import Node, NodeParts
from sharding.packs.packer import PackingSettings
from sharding.streams.runs.sealer import SealingSettings
from sharding.streams.time_services import TimeSettings

UNUSED = Path("/nonexistent")


def make_partial_node(settings, host, *, peers, now_ms, clock, random, logger, **parts) -> Node:
    given = {name: one for name, one in parts.items() if one is not None}
    unused = {
        "time": TimeSettings(sealing=SealingSettings(topics_folder=UNUSED)),
        "packing": PackingSettings(folder=UNUSED),
        "disk": DiskSettings(folder=UNUSED),
        "scrub": ScrubSettings(packs=UNUSED, progress=UNUSED),
        "memory": MemorySettings(bytes_max=0),
        "uplink": None,
    }
    core = ClusterCore(settings, peers=peers, now_ms=now_ms, logger=logger)
    node = Node(core, host, NodeParts(**unused | given, is_embedded=False), clock=clock, random=random, logger=logger)
    owners = {
        "time": ("TimeServices", "Iceberg"),
        "packing": ("Packer", "Eras", "Orphan", "RemotePack"),
        "disk": ("DiskBudget",),
        "scrub": ("Scrubber",),
        "uplink": ("SyncService",),
    }
    skipped = tuple(one for name in owners.keys() - given.keys() for one in owners[name])
    steps = [one for one in node.list_starts() if not getattr(one, "__qualname__", "").startswith(skipped)]
    node.list_starts, node.core = lambda: steps, core
    if "packing" not in given:
        host.on_installing = AsyncObservers()
    return node
