"""A command in the catalog's log does what it did at the data format of its time, however much later it is replayed.

The formats are written as numbers here, because a released number must never change.
"""

from collections.abc import Callable

import pytest

from raft.formats import CURRENT_RELEASE
from sharding.cluster.catalog import Catalog, ManifestRecord, NodeRecord, ShardRecord, TopicRecord

TOPIC_ID = b"t" * 16
COMPACTION = [("cleanup.policy", "compact")]


def add_topic(catalog: Catalog, configs: dict[str, str]) -> TopicRecord:
    return catalog.add_topic(TopicRecord(TOPIC_ID, "t", 1, configs, 0, (1,)))


def register(catalog: Catalog, disk_id: bytes) -> None:
    assert catalog.register_node(NodeRecord(1, disk_id, "", "", 0, 0, None, 1, release=CURRENT_RELEASE))


def retires_a_lost_shard(catalog: Catalog) -> bool:
    catalog.add_shard(ShardRecord(1, 1, (1,), is_lost=True))
    return catalog.is_retired(1)


def keeps_a_moved_shard_whose_new_disk_is_replaced(catalog: Catalog) -> bool:
    register(catalog, b"first")
    catalog.add_shard(ShardRecord(1, 1, (1,), version=1))
    register(catalog, b"second")
    return not catalog.shards[1].is_lost


def pins_a_placed_shard(catalog: Catalog) -> bool:
    catalog.add_shard(ShardRecord(1, 1, (1,), is_placed=True))
    return catalog.balancing.pinned == (1,)


def expects_holders(catalog: Catalog) -> bool:
    add_topic(catalog, {"history.replication": "1"})
    return TOPIC_ID in catalog.holders


def rejects_runs_of_a_compacted_topic(catalog: Catalog) -> bool:
    add_topic(catalog, dict(COMPACTION))
    return not catalog.publish(TOPIC_ID, 0, ManifestRecord(1, b""))


def rejects_compaction_with_runs(catalog: Catalog) -> bool:
    add_topic(catalog, {})
    assert catalog.publish(TOPIC_ID, 0, ManifestRecord(1, b""))
    return catalog.set_configs(TOPIC_ID, COMPACTION) is None


def rejects_compaction_with_remote_storage(catalog: Catalog) -> bool:
    add_topic(catalog, {"remote.storage.enable": "true"})
    return catalog.set_configs(TOPIC_ID, COMPACTION) is None


def assigns_field_ids(catalog: Catalog) -> bool:
    return add_topic(catalog, {}).field_ids is not None


def marks_the_newest_split_for_expiry(catalog: Catalog) -> bool:
    add_topic(catalog, {})
    return catalog.set_configs(TOPIC_ID, [("retention.ms", "1000")], now_ms=0).expires_newest_split


def lists_a_deleted_topic(catalog: Catalog) -> bool:
    add_topic(catalog, {})
    catalog.remove_topic(TOPIC_ID)
    return catalog.deleted_topic_ids == [TOPIC_ID]


FIRST_FORMATS = {
    retires_a_lost_shard: 7,
    keeps_a_moved_shard_whose_new_disk_is_replaced: 7,
    pins_a_placed_shard: 7,
    expects_holders: 7,
    rejects_runs_of_a_compacted_topic: 7,
    rejects_compaction_with_runs: 7,
    rejects_compaction_with_remote_storage: 7,
    assigns_field_ids: 8,
    marks_the_newest_split_for_expiry: 11,
    lists_a_deleted_topic: 11,
}


def make_catalog(data_format: int) -> Catalog:
    catalog = Catalog()
    assert catalog.upgrade_format(data_format)
    return catalog


@pytest.mark.parametrize(("follows_rule", "first_format"), FIRST_FORMATS.items())
def test_a_rule_applies_only_from_its_format_on(follows_rule: Callable[[Catalog], bool], first_format: int) -> None:
    assert not follows_rule(make_catalog(first_format - 1))
    assert follows_rule(make_catalog(first_format))
