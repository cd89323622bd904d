"""Upgrade compatibility: data directories written by released versions return the same data and accept new writes."""

import shutil
from pathlib import Path

import pytest

from tests.support.polling import wait_until
from tests.support.s3_servers import S3Server
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess
from tests.support.tiers import sampled

from . import tiered
from .clients import run_command
from .contents import (
    DELETED,
    PAID,
    PLAIN,
    STREAM,
    abort_open_transaction,
    produce_trades,
    read_results,
    seal,
    sealed_count,
)
from .samples import FORMATS, HERE, NEWEST, extract, extract_directories, list_cases, list_commits, read_expected
from .write import PARTS

# `make test-system` reads a cluster of the last release, and writes to single nodes of the first and the last release.
# Of each other release, it reads a single node. `make evidence` writes to all other directories.
NEWEST_OF_FORMAT = {FORMATS[commit]: commit for commit in list_commits("1-nodes")}
OLDEST, *BETWEEN, _ = NEWEST_OF_FORMAT.values()
READ_ONLY = [*((commit, 1) for commit in BETWEEN), (NEWEST, 3)]
WRITTEN = [(OLDEST, 1), (NEWEST, 1)]
DIRECTORIES = [
    pytest.param(commit, count, marks=() if (commit, count) in WRITTEN else pytest.mark.evidence)
    for count in (1, 3)
    for commit in list_commits(f"{count}-nodes")
]


def test_every_released_format_has_a_directory_and_the_last_release_has_all_parts() -> None:
    assert {path.parent.name for path in HERE.glob("*/*.tar.xz")} == FORMATS.keys()
    assert NEWEST_OF_FORMAT.keys() == set(FORMATS.values())
    assert [part for part in PARTS if NEWEST not in list_commits(part)] == []


@pytest.mark.parametrize(("commit", "node_count"), READ_ONLY)
def test_a_released_directory_returns_the_same_data(commit: str, node_count: int, tmp_path: Path) -> None:
    expected = extract_directories(commit, node_count, tmp_path)
    with ProcessCluster(tmp_path, count=node_count) as cluster:
        for node in cluster.start().nodes.values():
            assert read_results(node) == expected
    shutil.rmtree(tmp_path)


# The checkpoints of the first release differ most. `make test-system` reads those of the last one in its other parts.
@pytest.mark.parametrize("commit", sampled(list_commits("stopped"), quick_count=1))
def test_a_released_directory_returns_the_same_data_from_its_checkpoints(commit: str, tmp_path: Path) -> None:
    extract(commit, "stopped", tmp_path)
    shards = list((tmp_path / "node1" / "shards").iterdir())
    assert [shard.name for shard in shards if not (shard / "checkpoint").exists()] == []
    with ProcessCluster(tmp_path, count=1) as cluster:
        assert read_results(cluster.start().nodes[1]) == read_expected(commit, "1-nodes")
    shutil.rmtree(tmp_path)


@pytest.mark.parametrize(("commit", "node_count"), DIRECTORIES)
def test_a_released_directory_keeps_its_data_and_accepts_writes(commit: str, node_count: int, tmp_path: Path) -> None:
    expected = extract_directories(commit, node_count, tmp_path)
    with ProcessCluster(tmp_path, count=node_count) as cluster:
        cluster.start()
        for node in cluster.nodes.values():
            assert read_results(node) == expected
        # New writes continue after the old data.
        node = cluster.nodes[1]
        produce_trades(node, STREAM, 500, 50)
        seal(node, STREAM)
        now = read_results(node)
        assert [one["end"] for one in now[STREAM]["log"]] == [295, 295]
        assert sealed_count(node, STREAM) == now[STREAM]["events"] == 590
        assert now[PLAIN] == expected[PLAIN]
        if PAID in expected:
            # Aborting the transaction that was left open unblocks read_committed consumers.
            abort_open_transaction(node)
            now = read_results(node)
            assert now[PAID] == {**expected[PAID], "end": now[PAID]["end"], "stable_end": now[PAID]["end"]}
            assert now[PAID]["end"] > expected[PAID]["end"] > expected[PAID]["stable_end"]
        assert DELETED not in now["topics"]
        assert set(cluster.stop()) == {0}
        # The upgraded directory survives another restart.
        cluster.start()
        assert read_results(node) == now
    shutil.rmtree(tmp_path)


@pytest.mark.parametrize("commit", list_cases("tiered"))
def test_a_released_directory_reads_its_bucket_and_continues_its_materialized_views(
    commit: str, moto_server: S3Server, tmp_path: Path
) -> None:
    extract(commit, "tiered", tmp_path)
    bucket, data, objects = tiered.create_bucket(moto_server, commit), tmp_path / "data", tmp_path / "bucket"
    for path in filter(Path.is_file, objects.rglob("*")):
        bucket.write(str(path.relative_to(objects)), path.read_bytes())
    run_command("check", str(data))
    node = NodeProcess(data, environment=bucket.node_environment()).start()
    try:
        assert tiered.count_evicted_events(node) >= tiered.SPLIT_ENDS[-2]
        assert tiered.count_evicted_records(node) > 0
        tiered.check_views(node, tiered.STORED_COUNT)
        # The first new events complete the window that the release left open.
        count = tiered.STORED_COUNT + 2 * tiered.WINDOW_EVENTS
        tiered.insert_events(node, tiered.STORED_COUNT, count)
        tiered.check_views(node, count)
        tiered.check_source(node, count)
        # The node still owns the bucket, so it continues to evict.
        seal(node, tiered.TOPIC)
        wait_until(lambda: tiered.count_evicted_events(node) >= tiered.SPLIT_ENDS[-1], what="an eviction", pause_s=0.1)
        run_command("remote", "check", "--http", node.http)
        assert node.stop() == 0
    finally:
        node.kill()
    run_command("check", str(data))
    shutil.rmtree(tmp_path)
