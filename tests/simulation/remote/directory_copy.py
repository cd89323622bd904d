"""A copy of a standalone node's data directory, which runs on another machine with the same bucket."""

import shutil
from dataclasses import replace
from pathlib import Path

from ..invariant_monitor import InvariantMonitor
from ..network import Network
from ..process import NodeProcess
from ..run_files import RunFiles


class DirectoryCopy(NodeProcess):
    """The copy is made at once, as a snapshot of the original's disk. Its files are stored in `folder`."""

    def __init__(self, original: NodeProcess, folder: Path) -> None:
        world = original.world
        super().__init__(
            world,
            original.peer,
            [original.peer],
            options=original._options,
            network=Network(world, original._network.settings),
            sockets=original._sockets,
            monitor=InvariantMonitor(world),
            folder=folder,
            files=original._files,
            torn_writes=original._torn_writes,
        )
        self.random = world.random("copy")
        self.disk = original.disk.crash(self.random.randrange(1 << 30))
        self._watch_disk()
        self.run_files = RunFiles(folder, lambda _: self.disk)
        self.remote = replace(original.remote, cache_folder=folder / self.host_name / "remote-cache")
        shutil.copytree(original._folder / original.host_name, folder / self.host_name)

    @property
    def host_name(self) -> str:
        return "copy"
