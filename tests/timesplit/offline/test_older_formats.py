"""The offline tools read directories and buckets whose catalog has a data format below any that a node runs with."""

from pathlib import Path

import pytest

from raft.formats import CURRENT_RELEASE
from raft.storage.data_directory import read_node_file
from sharding.recovery.report import TopicOutcome
from tests.released import tiered
from tests.released.contents import PLAIN, STREAM, read_results
from tests.released.samples import FORMATS, extract, extract_directories, list_commits
from tests.support.memory_bucket import MemoryBucket
from tests.support.server_process import NodeProcess
from tests.support.tiers import sampled
from timesplit.offline.check import check_directory
from timesplit.offline.recover import Recovery

# CI takes a catalog that has no erasure ledger, field ids or holders yet. `make evidence` takes the other samples.
SURVIVORS = sorted(list_commits("3-nodes"), key=lambda commit: FORMATS[commit] != 6)


@pytest.mark.parametrize("commit", sampled(SURVIVORS, quick_count=1))
def test_a_survivor_is_checked_and_recovered_into_the_current_format(tmp_path: Path, commit: str) -> None:
    expected = extract_directories(commit, 3, tmp_path)
    data = tmp_path / "node1"
    report = check_directory(data)
    assert (report.node.format, report.is_catalog_known, report.is_damaged) == (FORMATS[commit], True, False)

    with Recovery(data) as recovery:
        assert recovery.plan().lost_nodes == [2, 3]
        recovery.apply()
    assert read_node_file(str(data)).format == CURRENT_RELEASE.highest
    assert not check_directory(data).is_damaged

    node = NodeProcess(data).start()
    try:
        found = read_results(node)
    finally:
        node.kill()
    assert (found[STREAM], found[PLAIN]) == (expected[STREAM], expected[PLAIN])


@pytest.mark.parametrize("commit", sampled(list_commits("tiered"), quick_count=1))
def test_a_cluster_is_rebuilt_from_the_journal_of_an_older_format(tmp_path: Path, commit: str) -> None:
    extract(commit, "tiered", tmp_path)
    bucket, objects, data = MemoryBucket(), tmp_path / "bucket", tmp_path / "rebuilt"
    for path in filter(Path.is_file, objects.rglob("*")):
        bucket.objects[str(path.relative_to(objects))] = path.read_bytes()

    with Recovery(data) as recovery:
        recovery.plan_rebuild(bucket, node_id=1)
        (topic,) = [topic for topic in recovery.apply().topics if topic.name == tiered.TOPIC]
    assert topic.outcome is not TopicOutcome.LOST
    assert topic.sealed_events >= tiered.SPLIT_ENDS[-2]
    report = check_directory(data)
    assert (report.node.format, report.is_catalog_known, report.is_damaged) == (CURRENT_RELEASE.highest, True, False)
