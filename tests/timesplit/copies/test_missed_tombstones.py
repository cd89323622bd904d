"""A repeated copy deletes the keys whose tombstones the source has already dropped."""

import pytest

from sharding.shards.commands.splits import RaiseLogStart
from store.model.events import Record
from tests.support.backup_nodes import backup_nodes
from timesplit.copies import journal, tombstones
from timesplit.copies.settings import CopyOptions

from .test_topic_copy import T0, copy, read

COMPACTED = {"cleanup.policy": "compact", "max.compaction.lag.ms": "1", "delete.retention.ms": "1"}
KEEPS_ALL = CopyOptions(configs={"cleanup.policy": "delete"})


async def write(nodes, name, **values):
    await nodes.produce(name, 0, [Record(at, T0, key.encode(), one) for at, (key, one) in enumerate(values.items())])


async def delete_unseen(nodes, **deletions):
    await write(nodes, "old", **deletions)
    for _ in range(2):
        await write(nodes, "old", bob=b"2")
        await nodes.compact()
    assert all(row.value for row in (await read(nodes, "old"))[0])


async def read_table(nodes):
    latest = {row.key.decode(): row.value for row in (await read(nodes, "new"))[0]}
    return {key: value for key, value in latest.items() if value is not None}


@pytest.mark.parametrize("keys_max", [2, 100])
async def test_only_the_copied_keys_that_the_source_has_deleted_get_a_tombstone(tmp_path, monkeypatch, keys_max):
    monkeypatch.setattr("timesplit.copies.tombstones.KEYS_MAX", keys_max)
    async with backup_nodes(tmp_path) as nodes:
        await nodes.http("POST", "/topics", {"name": "old", "configs": COMPACTED})
        await write(nodes, "old", ada=b"1", bob=b"1", cy=b"1", dee=b"1", eve=b"1")
        await copy(nodes, KEEPS_ALL)
        await write(nodes, "new", own=b"3", cy=b"3")
        await delete_unseen(nodes, ada=None, cy=None, eve=None)
        notes = (await copy(nodes, KEEPS_ALL)).notes
        assert await read_table(nodes) == {"bob": b"2", "cy": b"3", "dee": b"1", "own": b"3"}
        assert ["2" in one for one in notes] == [True]

        await write(nodes, "old", ada=b"4")
        result = await copy(nodes, KEEPS_ALL)
        assert (result.copied_count, result.notes, (await read_table(nodes))["ada"]) == (1, [], b"4")
        assert sum(row.value is None for row in (await read(nodes, "new"))[0]) == 2


async def test_a_key_that_may_only_have_expired_is_kept_and_reported(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await nodes.http("POST", "/topics", {"name": "old", "configs": COMPACTED})
        await write(nodes, "old", expired=b"1", ada=b"1", bob=b"1")
        await copy(nodes, KEEPS_ALL)
        await delete_unseen(nodes, ada=None)
        topic = nodes.node(1).topics.get("old")
        await nodes.node(1).partitions.get(topic, 0).shard.submit(RaiseLogStart(topic.topic_id.bytes, 0, 1))
        notes = (await copy(nodes, KEEPS_ALL)).notes
        assert await read_table(nodes) == {"expired": b"1", "bob": b"2"}
        assert "may have expired" in notes[-1]


async def test_the_passes_of_a_comparison_depend_on_the_keys_and_not_on_the_records_copied(tmp_path, monkeypatch):
    passes = []

    def find_missing_keys(*arguments):
        passes.extend(found := [*tombstones.find_missing_keys(*arguments)])
        return found

    monkeypatch.setattr(tombstones, "KEYS_MAX", 2)
    monkeypatch.setattr(journal, "find_missing_keys", find_missing_keys)
    async with backup_nodes(tmp_path) as nodes:
        await nodes.http("POST", "/topics", {"name": "old", "configs": COMPACTED})
        for _ in range(3):
            await write(nodes, "old", ada=b"1", bob=b"1")
            await copy(nodes, KEEPS_ALL)
        await delete_unseen(nodes, ada=None)
        passes.clear()
        await copy(nodes, KEEPS_ALL)
        assert [one.deleted for one in passes] == [[b"ada"]]
