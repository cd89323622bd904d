"""The edge devices: standalone nodes with a clock of their own, and with disks that can be imaged and cloned."""

import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from raft.configuration import Peer
from raft.interfaces import NodeId

from ..cluster import Cluster
from ..disk import SimDisk
from ..invariant_monitor import InvariantMonitor
from ..network import Network
from ..process import NodeOptions, NodeProcess, Phase
from ..run_files import RunFiles
from .calls import get_true_ms
from .model import Timeline

FIRST_NODE_ID = 11
SEGMENT_BYTES = 8 << 10
# Compaction and retention work on packs, so an edge with either of them packs its log early.
SHORT_LOG_BYTES = 1 << 10
LONG_LOG_BYTES = 64 << 10


class Image(NamedTuple):
    """A copy of a device's disk as a power cut would have left it. `folder` has its packs."""

    disk: SimDisk
    folder: Path
    timeline: Timeline


class Device(NodeProcess):
    """`highest_clock_ms` is the highest time that its clock has shown."""

    def __init__(self, fleet: "Fleet", name: str, node_id: int, timeline: Timeline) -> None:
        cloud, peer = fleet.cloud, Peer(NodeId(node_id), f"disk-{node_id}")
        self._name = name
        self.timeline = timeline
        self.clock_offset_ms = timeline.plan.clock_offset_ms
        self.highest_clock_ms = 0
        raft = replace(cloud.network.settings, segment_bytes=SEGMENT_BYTES)
        keep_bytes = SHORT_LOG_BYTES if timeline.plan.cleanup else LONG_LOG_BYTES
        super().__init__(
            cloud.world,
            peer,
            [peer],
            options=NodeOptions(raft=raft, log_keep_bytes=keep_bytes, pack_check_ms=400),
            network=fleet.network,
            sockets=cloud.sockets,
            monitor=InvariantMonitor(cloud.world),
            folder=fleet.folder,
            files=cloud.files,
            torn_writes=cloud.torn_writes,
        )
        self.random = cloud.world.random(f"device {name}")
        self.run_files = fleet.run_files

    @property
    def host_name(self) -> str:
        return self._name

    def wall_ms(self) -> int:
        now_ms = get_true_ms(self.world) + self.clock_offset_ms
        self.highest_clock_ms = max(self.highest_clock_ms, now_ms)
        return now_ms

    def take_image(self) -> Image:
        folder = self._folder / f"image of {self.host_name}"
        (self._folder / self.host_name).mkdir(exist_ok=True)
        shutil.copytree(self._folder / self.host_name, folder)
        return Image(self.disk.crash(self.random.randrange(1 << 30)), folder, self.timeline.copy())

    def boot_from(self, image: Image) -> None:
        self.crash(is_power_cut=True)
        self.disk, self.timeline = image.disk, image.timeline
        self._watch_disk()
        # The new disk applies other entries at the same indexes.
        self._monitor = InvariantMonitor(self.world)
        shutil.rmtree(self._folder / self.host_name, ignore_errors=True)
        image.folder.rename(self._folder / self.host_name)
        self.run_files.sync_all(self.host_name)
        self.boot()


class Fleet:
    """All devices that are in service, with the part of `Cluster` that a nemesis needs for faults of single nodes."""

    def __init__(self, cloud: Cluster, folder: Path, on_added: Callable[[Device], None]) -> None:
        self.cloud = cloud
        self.world = cloud.world
        self.folder = folder
        self.network = Network(cloud.world, cloud.network.settings)
        self.run_files = RunFiles(folder, lambda host: self.by_name[host].disk)
        self.processes: list[Device] = []
        self.by_name: dict[str, Device] = {}
        self._on_added = on_added

    def add(self, timeline: Timeline) -> Device:
        return self._add(Device(self, timeline.source, FIRST_NODE_ID + len(self.by_name), timeline))

    def clone(self, original: Device, image: Image) -> Device:
        device = self._add(Device(self, f"{original.host_name}-clone", original.node_id, image.timeline))
        device.boot_from(image)
        return device

    def switch_off(self, device: Device) -> None:
        device.crash(is_power_cut=True)
        device.phase = Phase.REFUSED
        self.processes.remove(device)

    def leads_any_shard(self, _device: Device) -> bool:
        return True

    def _add(self, device: Device) -> Device:
        self.processes.append(device)
        self.by_name[device.host_name] = device
        self._on_added(device)
        return device
