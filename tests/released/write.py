"""Write the samples that later versions must read: `python -m tests.released.write COMMIT [PART...] [--python PATH]`.

The nodes, commands and workers run the product code of COMMIT, which comes from the repository's history, so the
checkout can be at any later commit. `FORMATS` in `samples.py` must list COMMIT. By default, the command writes all
parts into the folder `COMMIT/` beside this file. Packing and merging take several minutes.

- `1-nodes`: the directory of a single node that has a torn log tail, and the expected read results
- `3-nodes`: the directories of a three-node cluster, and the expected read results
- `stopped`: the directory of `1-nodes` after a start and a clean stop, which saves a checkpoint of every shard
- `tiered`: the directory of a single node with materialized views, and the bucket with its evicted history
- `views`: the directory of a single node with materialized views of each kind
- `backup`: a backup with two generations, and the expected read results
- `cep`: the directory of a single node with the state of a stopped `cep` app, and the rows that the app must publish
"""

import argparse
import sys
import tempfile
from functools import partial
from pathlib import Path

from tests.support.polling import wait_until
from tests.support.s3_servers import run_moto
from tests.support.server_cluster import ProcessCluster

from . import tiered
from .backup import write_backup
from .cep_state import write_cep
from .contents import (
    EDGES_FORMAT,
    fill,
    fill_packed,
    fill_secured,
    fill_synced,
    fill_transactions,
    is_maintenance_done,
    read_results,
    tear_tail,
)
from .samples import FORMATS, SMALL_LOGS, ReleasedCode, extract_directories, write_archive, write_expected
from .views import write_views

MAINTENANCE_TIMEOUT_S = 600.0


def write_directories(code: ReleasedCode, folder: Path, node_count: int) -> None:
    with ProcessCluster(folder, count=node_count, environment=SMALL_LOGS) as cluster:
        for node in cluster.nodes.values():
            code.install(node)
        cluster.start()
        fill(cluster.nodes[1])
        fill_transactions(cluster.nodes[1])
        fill_packed(cluster.nodes[1])
        if code.data_format >= EDGES_FORMAT:
            fill_synced(cluster.nodes[1], code.create_node(folder / "edge"))
        fill_secured(cluster.nodes[1])
        wait_until(
            lambda: all(map(is_maintenance_done, cluster.nodes.values())),
            deadline_s=MAINTENANCE_TIMEOUT_S,
            what="packs and merged runs",
            pause_s=1,
        )
        expected = read_results(cluster.nodes[1])
    # Leaving the cluster has killed its nodes, so the next start replays their logs.
    if node_count == 1:
        print("torn:", tear_tail(folder / "node1" / "shards"))
    write_archive(code.commit, f"{node_count}-nodes", [node.data for node in cluster.nodes.values()])
    write_expected(code.commit, f"{node_count}-nodes", expected)


def write_stopped(code: ReleasedCode, folder: Path) -> None:
    expected = extract_directories(code.commit, 1, folder)
    with ProcessCluster(folder, count=1, environment=SMALL_LOGS) as cluster:
        node = code.install(cluster.nodes[1]).start()
        assert read_results(node) == expected
        assert node.stop() == 0
    write_archive(code.commit, "stopped", [node.data])


def write_tiered(code: ReleasedCode, folder: Path) -> None:
    with run_moto(folder / "moto") as server:
        bucket, objects = tiered.create_bucket(server, code.commit), folder / "bucket"
        node = code.create_node(folder / "data", bucket.node_environment())
        node.options = ("--host", "released")
        try:
            node.start()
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
    write_archive(code.commit, "tiered", [node.data, objects])


PARTS = {
    "1-nodes": partial(write_directories, node_count=1),
    "3-nodes": partial(write_directories, node_count=3),
    "stopped": write_stopped,
    "tiered": write_tiered,
    "views": write_views,
    "backup": write_backup,
    "cep": write_cep,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit", choices=FORMATS)
    parser.add_argument("parts", nargs="*", choices=PARTS)
    parser.add_argument("--python", default=sys.executable, help="an interpreter that has the commit's dependencies")
    arguments = parser.parse_args()
    for part in arguments.parts or PARTS:
        with tempfile.TemporaryDirectory() as folder:
            PARTS[part](ReleasedCode(arguments.commit, arguments.python), Path(folder))


if __name__ == "__main__":
    main()
