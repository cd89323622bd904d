"""Edges are upgraded late and hold unsent records, so those of every release can sync to this one."""

import pytest

from tests.support.last_release import (
    FORMAT_7_RELEASE,
    FORMAT_8_RELEASE,
    FORMAT_9_RELEASE,
    FORMAT_10_RELEASE,
    LAST_RELEASE,
    ROOT,
    export_last_release,
    use_source,
)
from tests.support.polling import wait_until
from tests.support.sync_processes import (
    DEADLINE_S,
    TOPIC,
    TOPIC_PATH,
    Event,
    check_channel,
    read_clock_ms,
    start_cloud,
    start_edge,
)
from tests.support.tiers import sampled

pytestmark = pytest.mark.system

ONE_PARTITION = {"partitions": 1}
RELEASES = (FORMAT_7_RELEASE, FORMAT_8_RELEASE, FORMAT_9_RELEASE, FORMAT_10_RELEASE, LAST_RELEASE)


def write_events(edge, numbers):
    events = [Event(read_clock_ms(), b"sensor", b'{"n": %d}' % number) for number in numbers]
    producer = edge.open_producer()
    for event in events:
        producer.produce(TOPIC, event.value, event.key, timestamp=event.timestamp_ms)
    assert producer.flush(DEADLINE_S) == 0
    return events


def wait_for_delivery(cloud, count):
    def is_delivered():
        return sum(source["delivered_count"] for source in cloud.list_sources()) >= count

    wait_until(is_delivered, what=f"the cloud has {count} records")


@pytest.mark.parametrize("release", sampled(RELEASES, quick_count=1))
def test_an_old_edge_delivers_each_record_once(tmp_path, release):
    with (
        start_cloud(tmp_path, ONE_PARTITION) as cloud,
        start_edge(tmp_path, cloud, ONE_PARTITION, source=export_last_release(release)) as edge,
    ):
        sent = write_events(edge, range(3))
        edge.sync_to(cloud.addresses[0], linger_ms=0)
        wait_for_delivery(cloud, len(sent))
        sent += write_events(edge, range(3, 6))
        wait_for_delivery(cloud, len(sent))
        assert check_channel(cloud.read_records(), sent) == 6


@pytest.mark.evidence
@pytest.mark.parametrize("release", RELEASES)
def test_an_old_edge_delivers_its_unsent_records_after_its_own_upgrade(tmp_path, release):
    with (
        start_cloud(tmp_path, ONE_PARTITION) as cloud,
        start_edge(tmp_path, cloud, ONE_PARTITION, source=export_last_release(release)) as edge,
    ):
        sent = write_events(edge, range(3))
        edge.sync_to(cloud.addresses[0], linger_ms=0)
        wait_for_delivery(cloud, len(sent))

        edge.api.call("POST", f"{TOPIC_PATH}/sync/pause")
        sent += write_events(edge, range(3, 6))
        assert edge.node.stop() == 0
        use_source(edge.node, ROOT)
        edge.node.start()
        edge.api.call("POST", f"{TOPIC_PATH}/sync/resume")
        wait_for_delivery(cloud, len(sent))
        assert check_channel(cloud.read_records(), sent) == 6


@pytest.mark.evidence
def test_a_new_edge_delivers_to_a_cloud_of_the_last_release_without_a_warning(tmp_path):
    with (
        start_cloud(tmp_path, ONE_PARTITION, source=export_last_release()) as cloud,
        start_edge(tmp_path, cloud, ONE_PARTITION, sync_metered="true") as edge,
    ):
        edge.sync_to(cloud.addresses[0], linger_ms=0)
        sent = write_events(edge, range(3))
        wait_for_delivery(cloud, len(sent))
        assert check_channel(cloud.read_records(), sent) == 3
        assert [channel["warning"] for channel in edge.get_status()["channels"]] == [""]
