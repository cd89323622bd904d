"""A topic remembers how far it was evicted while a rewrite has retired all of its objects."""

import msgspec
import pytest

from sharding.cluster.catalog import Catalog, ManifestRecord, TopicRecord
from sharding.cluster.remote_catalog import NO_OBJECTS, ObjectRecord, RemoteObject, RemoteSplit
from sharding.topics.configs import REMOTE_STORAGE

TOPIC_ID = b"t" * 16


def upload(catalog, number, version):
    key = f"{number}-{version}"
    catalog.remote.objects[key] = ObjectRecord(topic_id=TOPIC_ID)
    topic = catalog.remote.get_topic(TOPIC_ID)
    splits = {**topic.splits, number: RemoteSplit(version, (RemoteObject(key, 1, ""),))}
    catalog.remote.put_topic(TOPIC_ID, msgspec.structs.replace(topic, splits=splits))


def create_evicted(data_format):
    """Return a catalog whose topic has two splits, of which the first is evicted and the second is not uploaded."""
    catalog = Catalog()
    catalog.upgrade_format(data_format)
    catalog.add_topic(TopicRecord(TOPIC_ID, "t", 1, {REMOTE_STORAGE: "true"}, 0, (0,), split_number=2))
    for number in range(2):
        assert catalog.publish(TOPIC_ID, number, ManifestRecord(1, b""))
    upload(catalog, 0, version=1)
    assert catalog.evict(TOPIC_ID, 0)
    return catalog


def rewrite(catalog):
    assert catalog.replace_runs(TOPIC_ID, 0, 0, [1], b"")
    assert TOPIC_ID not in catalog.remote.topics


def restore(catalog):
    restored = Catalog()
    restored.restore(catalog.snapshot())
    return restored


def test_the_evicted_end_outlasts_a_rewrite_and_a_snapshot():
    catalog = create_evicted(10)
    rewrite(catalog)
    catalog = restore(catalog)
    assert catalog.remote.get_topic(TOPIC_ID).evicted_end == 1
    upload(catalog, 0, version=2)
    assert (catalog.remote.topics[TOPIC_ID].evicted_end, catalog.remote.emptied_topics) == (1, {})


@pytest.mark.parametrize("is_restored", [False, True])
@pytest.mark.parametrize(("is_upgraded", "evicted_end"), [(False, 0), (True, 1)])
def test_the_replay_of_a_log_forgets_it_before_format_10(is_restored, is_upgraded, evicted_end):
    catalog = create_evicted(9)
    if is_restored:
        catalog = restore(catalog)
    if is_upgraded:
        assert catalog.upgrade_format(10)
    rewrite(catalog)
    assert catalog.remote.get_topic(TOPIC_ID).evicted_end == evicted_end


@pytest.mark.parametrize("is_deleted", [False, True])
def test_it_ends_with_the_topic_or_its_remote_storage(is_deleted):
    catalog = create_evicted(10)
    rewrite(catalog)
    if is_deleted:
        catalog.remove_topic(TOPIC_ID)
    else:
        catalog.set_configs(TOPIC_ID, [(REMOTE_STORAGE, None)])
        assert len(catalog.get_manifests(TOPIC_ID)) == 2
    assert catalog.remote.get_topic(TOPIC_ID) is NO_OBJECTS
