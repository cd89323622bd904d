"""Write the data directories that later versions must be able to open: `python -m tests.released.write NAME`.

Run it on the released commit, with that commit as NAME. It creates `NAME/` beside this file, with the directory of a
single node that has a torn log tail, the directories of a three-node cluster, and the expected read results. Packing
and merging take several minutes.
"""

import json
import shutil
import sys
import tarfile
import tempfile
from pathlib import Path

from tests.support.polling import wait_until
from tests.support.server_cluster import ProcessCluster

from .contents import (
    fill,
    fill_packed,
    fill_secured,
    fill_synced,
    fill_transactions,
    is_maintenance_done,
    read_results,
    tear_tail,
)

HERE = Path(__file__).parent
# The smallest allowed sizes, because most of a segment is zeros.
ENVIRONMENT = {"TIMESPLIT_SEGMENT_BYTES": str(1 << 20), "TIMESPLIT_LOG_KEEP_BYTES": str(4 << 20)}
MAINTENANCE_TIMEOUT_S = 600.0


def write(name: str, node_count: int) -> None:
    with (
        tempfile.TemporaryDirectory() as folder,
        ProcessCluster(Path(folder), count=node_count, environment=ENVIRONMENT) as cluster,
    ):
        cluster.start()
        fill(cluster.nodes[1])
        fill_transactions(cluster.nodes[1])
        fill_packed(cluster.nodes[1])
        fill_synced(cluster.nodes[1], Path(folder) / "edge")
        fill_secured(cluster.nodes[1])
        wait_until(
            lambda: all(map(is_maintenance_done, cluster.nodes.values())),
            deadline_s=MAINTENANCE_TIMEOUT_S,
            what="packs and merged runs",
        )
        expected = read_results(cluster.nodes[1])
        cluster.kill_all()
        if node_count == 1:
            print("torn:", tear_tail(Path(folder) / "node1" / "shards"))
        target = HERE / name / f"{node_count}-nodes"
        target.parent.mkdir(exist_ok=True)
        with tarfile.open(f"{target}.tar.xz", "w:xz", preset=9) as archive:
            for number in cluster.nodes:
                archive.add(Path(folder) / f"node{number}", f"node{number}")
        Path(f"{target}.json").write_text(json.dumps(expected, indent=1, ensure_ascii=False) + "\n")


if __name__ == "__main__":
    shutil.rmtree(HERE / sys.argv[1], ignore_errors=True)
    for count in (1, 3):
        write(sys.argv[1], count)
