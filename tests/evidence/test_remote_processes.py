"""Node processes with SeaweedFS: the benchmarks of remote storage, each at a small size."""

import pytest

from benchmarks import remote_reads, remote_replacement, remote_small_disk
from tests.support.remote_processes import MIB
from tests.support.small_disk import KINDS

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(600)]


@pytest.mark.parametrize("is_stream", [False, True], ids=["plain", "stream"])
def test_a_node_serves_more_than_its_disk_holds(tmp_path, seaweed_bucket, is_stream):
    result = remote_small_disk.measure(tmp_path, seaweed_bucket, 256, 400, KINDS[-1], is_stream=is_stream)
    assert result.peak_bytes <= 256 * MIB
    assert result.stored_bytes > 0


def test_a_short_query_reads_only_a_part_of_an_evicted_split(tmp_path, seaweed_bucket):
    workload = remote_reads.Workload(latency_ms=5, fetch_mib=50, split_mib=20, rounds=1)
    (cost,) = remote_reads.measure(tmp_path, seaweed_bucket, workload).queries["aggregate"]
    assert 0 < cost.read_bytes < 10 * MIB


def test_a_replacement_node_votes_without_copying_evicted_history(tmp_path, seaweed_bucket):
    result = remote_replacement.measure(tmp_path, seaweed_bucket, data_mib=100, local_mib=2, log_mib=8)
    assert result.copied_bytes < result.stored_bytes
