"""Upgrade compatibility: data directories written by released versions return the same data and accept new writes."""

import json
import shutil
import tarfile
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.support.polling import wait_until
from tests.support.s3_servers import S3Server
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess
from timesplit.cli import program

from . import tiered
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

HERE = Path(__file__).parent
RELEASES = sorted(path.name for path in HERE.iterdir() if (path / "1-nodes.json").exists())
TIERED_RELEASES = sorted(path.parent.name for path in HERE.glob("*/tiered.tar.xz"))
OLDEST, NEWEST = "ef58cbe", "3fdef235"
# NEWEST is the last release. `make test` reads a cluster of NEWEST and a single node of the others. It also writes to
# the single nodes of OLDEST and NEWEST and restarts them. `make evidence` does that with all other directories.
WRITTEN = [(OLDEST, 1), (NEWEST, 1)]
READ_ONLY = [(release, 3 if release == NEWEST else 1) for release in RELEASES if release != OLDEST]
DIRECTORIES = [
    pytest.param(release, count, marks=() if (release, count) in WRITTEN else pytest.mark.evidence)
    for release in RELEASES
    for count in (1, 3)
]


def extract(release: str, node_count: int, folder: Path) -> dict:
    """Extract a released directory, and return the results that the release read from it."""
    with tarfile.open(HERE / release / f"{node_count}-nodes.tar.xz") as archive:
        archive.extractall(folder)
    return json.loads((HERE / release / f"{node_count}-nodes.json").read_text())


def test_there_are_released_directories() -> None:
    assert "ef58cbe" in RELEASES
    assert TIERED_RELEASES


@pytest.mark.parametrize(("release", "node_count"), READ_ONLY)
def test_a_released_directory_returns_the_same_data(release: str, node_count: int, tmp_path: Path) -> None:
    expected = extract(release, node_count, tmp_path)
    with ProcessCluster(tmp_path, count=node_count) as cluster:
        for node in cluster.start().nodes.values():
            assert read_results(node) == expected
    shutil.rmtree(tmp_path)


@pytest.mark.parametrize(("release", "node_count"), DIRECTORIES)
def test_a_released_directory_keeps_its_data_and_accepts_writes(release: str, node_count: int, tmp_path: Path) -> None:
    expected = extract(release, node_count, tmp_path)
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


def run_command(*arguments: str) -> None:
    done = CliRunner().invoke(program, arguments, standalone_mode=False, catch_exceptions=False)
    assert (done.return_value or done.exit_code) == 0, done.output


@pytest.mark.parametrize("release", TIERED_RELEASES)
def test_a_released_directory_reads_its_bucket_and_continues_its_materialized_views(
    release: str, moto_server: S3Server, tmp_path: Path
) -> None:
    with tarfile.open(HERE / release / "tiered.tar.xz") as archive:
        archive.extractall(tmp_path)
    bucket, data, objects = tiered.create_bucket(moto_server, release), tmp_path / "data", tmp_path / "bucket"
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
