"""Write the data directories that later versions must be able to open: `python -m tests.released.write NAME [PART...]`.

Run it on the released commit, with that commit as NAME. It writes these parts, by default all, into `NAME/` beside this
file. Packing and merging take several minutes.

- `1-nodes`: the directory of a single node that has a torn log tail, and the expected read results
- `3-nodes`: the directories of a three-node cluster, and the expected read results
- `tiered`: the directory of a single node with materialized views, and the bucket with its evicted history
"""

import json
import sys
import tarfile
import tempfile
from collections.abc import Iterable
from functools import partial
from pathlib import Path

from tests.support.polling import wait_until
from tests.support.s3_servers import run_moto
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess

from . import tiered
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
        write_archive(target, [node.data for node in cluster.nodes.values()])
        Path(f"{target}.json").write_text(json.dumps(expected, indent=1, ensure_ascii=False) + "\n")


def write_tiered(name: str) -> None:
    with tempfile.TemporaryDirectory() as folder, run_moto(Path(folder) / "moto") as server:
        bucket, data, objects = tiered.create_bucket(server, name), Path(folder) / "data", Path(folder) / "bucket"
        node = NodeProcess(data, "--host", "released", environment=ENVIRONMENT | bucket.node_environment()).start()
        try:
            tiered.fill_tiered(node)
            tiered.check_views(node, tiered.STORED_COUNT)
            wait_until(
                lambda: (
                    tiered.count_evicted_events(node) == tiered.SPLIT_ENDS[-2] and tiered.count_evicted_records(node)
                ),
                deadline_s=MAINTENANCE_TIMEOUT_S,
                what="the eviction of runs and packs",
                pause_s=1,
            )
            assert node.stop() == 0
        finally:
            node.kill()
        for key in bucket.list_objects():
            (objects / key).parent.mkdir(parents=True, exist_ok=True)
            (objects / key).write_bytes(bucket.read(key))
        for path in filter(Path.is_file, [*data.rglob("*"), *objects.rglob("*")]):
            assert folder.encode() not in path.read_bytes(), f"{path} contains a path of this machine"
        write_archive(HERE / name / "tiered", [data, objects])


def write_archive(target: Path, folders: Iterable[Path]) -> None:
    def remove_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        return member

    target.parent.mkdir(exist_ok=True)
    with tarfile.open(f"{target}.tar.xz", "w:xz", preset=9) as archive:
        for folder in folders:
            archive.add(folder, folder.name, filter=remove_owner)


PARTS = {"1-nodes": partial(write, node_count=1), "3-nodes": partial(write, node_count=3), "tiered": write_tiered}

if __name__ == "__main__":
    for part in sys.argv[2:] or PARTS:
        PARTS[part](sys.argv[1])
