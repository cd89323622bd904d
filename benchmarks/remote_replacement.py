"""A node with an empty disk replaces one whose history is evicted: `python -m benchmarks remote_replacement`.

Three nodes store a plain topic and a stream in SeaweedFS, and keep `--local-mib` of each partition. Node 3 loses its
data directory, and is started again. The time runs from that start until it is a voter that has caught up in every
shard. To prove that it votes, node 2 is then killed, and records and a new topic must still be committed. Finally,
every record is read from node 3.
"""

import argparse
import shutil
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from benchmarks.runner.options import option
from tests.support.polling import wait_until
from tests.support.remote_processes import (
    DEADLINE_S,
    MIB,
    PARTITIONS,
    POLL_S,
    TIERED,
    Dataset,
    Feed,
    call,
    check_fetches,
    check_queries,
    count_records,
)
from tests.support.s3_servers import ServedBucket, run_seaweedfs
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess

REPLACED, RACK = 3, "replaced"
QUIET_S = 10.0


class ReplacementResult(NamedTuple):
    stored_bytes: int
    ready_s: float
    voting_s: float
    copied_bytes: int
    count: int


OPTIONS = [
    option("--data-mib", type=int, default=5_120, help="size of each of the two topics"),
    option("--local-mib", type=int, default=64, help="local.retention.bytes"),
    option("--log-mib", type=int, default=256, help="log_keep_bytes, and the size of a split"),
]


def run(args: argparse.Namespace) -> None:
    with tempfile.TemporaryDirectory(prefix="remote-replacement-") as name, run_seaweedfs(Path(name, "s3")) as server:
        result = measure(Path(name), server.create_bucket(), args.data_mib, args.local_mib, args.log_mib)
    print(f"The bucket has {result.stored_bytes / MIB:,.0f} MiB.")
    print(f"The new node was ready after {result.ready_s:.1f} s, and voted after {result.voting_s:.1f} s (target: 60).")
    print(f"Its disk then had {result.copied_bytes / MIB:,.0f} MiB.")
    print(f"It served {result.count:,} records, each at its offset.")


def measure(folder: Path, bucket: ServedBucket, data_mib: int, local_mib: int, log_mib: int) -> ReplacementResult:
    sizes = {"TIMESPLIT_LOG_KEEP_BYTES": str(log_mib * MIB), "TIMESPLIT_SEGMENT_BYTES": str(log_mib * MIB // 4)}
    configs = TIERED | {"local.retention.bytes": local_mib * MIB, "split.bytes": log_mib * MIB}
    with ProcessCluster(folder, environment=bucket.node_environment(marker_ms=2_000) | sizes) as cluster:
        first, replaced = cluster.nodes[1], cluster.nodes[REPLACED]
        replaced.environment["TIMESPLIT_RACK"] = RACK
        cluster.start()
        datasets = [Dataset.create(first, is_stream=one, configs=configs, replicas=3) for one in (False, True)]
        feeds = [Feed(cluster.kafka, one) for one in datasets]
        _send(feeds, count_records(data_mib))
        # The newest records are still in the logs and in the open split.
        waiting_count = count_records((PARTITIONS * 2 + 1) * log_mib)
        sizes_bytes = (one.dataset.compute_least_size_bytes(one.count - waiting_count) for one in feeds)
        stored_bytes = _wait_for_uploads(first, sum(sizes_bytes))
        replaced.kill()
        shutil.rmtree(replaced.data)
        # These commits put the lost replicas behind, so that their last known positions do not count as caught up.
        _commit_everywhere(first, feeds, "before")
        started_s = time.monotonic()
        replaced.start()
        wait_until(lambda: _is_voting(first), deadline_s=10 * DEADLINE_S, what="the new node votes", pause_s=POLL_S)
        voting_s = time.monotonic() - started_s
        copied_bytes = int(replaced.metric("timesplit_disk_bytes"))
        cluster.nodes[2].kill()
        _commit_everywhere(first, feeds, "after")
        for feed in feeds:
            check_fetches(replaced.kafka, feed.dataset, feed.count, rack=RACK)
        check_queries(replaced, datasets[1], feeds[1].count)
    return ReplacementResult(stored_bytes, replaced.ready_s, voting_s, copied_bytes, sum(one.count for one in feeds))


def _send(feeds: list[Feed], count: int) -> None:
    for feed in feeds:
        feed.send(count)
        feed.flush()


def _commit_everywhere(node: NodeProcess, feeds: list[Feed], topic: str) -> None:
    _send(feeds, PARTITIONS)
    call(node, "POST", "/topics", {"name": topic, "partitions": 1, "replication_factor": 3})


def _wait_for_uploads(node: NodeProcess, least_bytes: int) -> int:
    """Wait until the bucket has `least_bytes` and nothing has been uploaded for `QUIET_S`. Return the stored size."""
    sizes = [0]

    def is_quiet() -> bool:
        status = call(node, "GET", "/cluster/remote")
        sizes.append(status["stored_bytes"])
        has_lag = any(one["lag_bytes"] for one in status["topics"])
        return max(0, least_bytes) < sizes[-1] == sizes[-2] and not has_lag

    wait_until(is_quiet, deadline_s=20 * DEADLINE_S, what="the end of the uploads", pause_s=QUIET_S)
    return sizes[-1]


def _is_voting(node: NodeProcess) -> bool:
    return all(
        any(
            one["node_id"] == REPLACED and one["is_voter"] and one["is_live"] and one["match"] >= shard["applied"]
            for one in shard["replicas"]
        )
        for shard in call(node, "GET", "/cluster")["shards"]
    )
