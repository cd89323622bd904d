"""Restore service: a node loads batches and ticks only into a topic that is being restored, and only in order."""

from pathlib import Path

import pytest

from sharding.api.backups import Origin, TickRecord
from sharding.api.topics import NewTopic
from sharding.backups.batches import BATCHES_MAX, cover_offsets
from sharding.errors import InvalidConfigError, InvalidRecordError, InvalidRequestError, OffsetNotAvailableError
from sharding.shards.commands.erase import Erase
from store.errors import CorruptBatchError
from store.index.tick_emission import ViewKind
from store.model.events import Record
from store.records.batches import Producer, build_marker, encode_batch
from store.records.erasures import Erasure
from tests.support.fake_clock import FakeClock
from tests.support.partitions import read_records
from tests.support.time_node import time_node
from timesplit.backups.topic_loader import REQUEST_BYTES

pytestmark = pytest.mark.virtual_time


def batch_at(*offsets: int) -> bytes:
    return encode_batch([Record(offset, 1000 + offset, b"k", b"{}") for offset in offsets], base_offset=offsets[0])


def test_empty_batches_cover_the_offsets_without_records() -> None:
    far = 3 << 30
    batches = cover_offsets(range(2, far + 2), batch_at(3, 5) + batch_at(far))
    spans = [(one.header.base_offset, one.header.last_offset, one.header.record_count) for one in batches]
    assert spans == [
        (2, 2, 0),
        (3, 5, 2),
        (6, (1 << 31) + 4, 0),
        ((1 << 31) + 5, far - 1, 0),
        (far, far, 1),
        (far + 1, far + 1, 0),
    ]


@pytest.mark.parametrize(
    ("offsets", "content", "error"),
    [
        (range(5), batch_at(2) + batch_at(1), InvalidRecordError),
        (range(5), batch_at(4, 5), InvalidRecordError),
        (range(5), build_marker(0, 0, Producer(1, 0), is_commit=True, coordinator_epoch=0), InvalidRecordError),
        (range(5), batch_at(0)[:-1] + b"x", CorruptBatchError),
        (range(5, 5), b"", InvalidRequestError),
        (range(1 << 50), b"", InvalidRequestError),
    ],
)
def test_invalid_batches_are_rejected(offsets: range, content: bytes, error: type[Exception]) -> None:
    with pytest.raises(error):
        cover_offsets(offsets, content)


def test_the_number_of_batches_in_a_request_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    smallest = encode_batch([Record(0, 0, None, None)], base_offset=0)
    assert REQUEST_BYTES // len(smallest) <= BATCHES_MAX, "A restore must stay within the limit."
    monkeypatch.setattr("sharding.backups.batches.BATCHES_MAX", 2)
    assert len(cover_offsets(range(4), batch_at(0) + batch_at(2))) == 4
    with pytest.raises(InvalidRequestError, match="2 batches"):
        cover_offsets(range(4), batch_at(0) + batch_at(2) + batch_at(3))


async def test_a_live_topic_cannot_be_opened_to_the_restore_endpoints(tmp_path: Path) -> None:
    async with time_node(tmp_path, FakeClock()) as served:
        await served.create(partitions=1, restoring="true")
        # A tool that replaces all settings repeats this one.
        await served.node.topic_admin.set_topic_configs("t", {"restoring": "true", "retention.ms": "5"})
        await served.node.topic_admin.set_topic_configs("t", {"restoring": "false"})
        with pytest.raises(InvalidConfigError, match="restoring=true"):
            await served.node.topic_admin.set_topic_configs("t", {"restoring": "TRUE"})


async def test_loads_may_be_repeated_but_not_reordered_and_clients_wait_for_their_end(tmp_path: Path) -> None:
    async with time_node(tmp_path, FakeClock()) as served:
        node, backups = served.node, served.node.backups
        topic = await served.create(partitions=1, restoring="true")
        await backups.load_batches("t", 0, range(2), batch_at(1))
        # The first attempt at a request may have stored all of it, or a prefix.
        for _ in range(2):
            await backups.load_batches("t", 0, range(6), batch_at(1) + batch_at(3, 4))
            await backups.load_ticks("t", [TickRecord(1, 1001, [2]), TickRecord(2, 1004, [6])], ends_split=False)
        with pytest.raises(InvalidRequestError, match="ends at offset 6"):
            await backups.load_batches("t", 0, range(7, 8), batch_at(7))
        for tick in (
            TickRecord(4, 1005, [6]),
            TickRecord(3, 1004, [6]),
            TickRecord(3, 1005, [7]),
            TickRecord(3, 1005, [6, 0]),
        ):
            with pytest.raises(InvalidRequestError, match=f"number={tick.tick}"):
                await backups.load_ticks("t", [tick], ends_split=False)
        for name in "t", "t.__time":
            with pytest.raises(OffsetNotAvailableError, match="being restored"):
                node.partitions.get(node.topics.get(name), 0)

        await node.topic_admin.set_topic_configs("t", {"restoring": None})
        assert [row.offset for row in read_records(node.partitions.get(topic, 0))] == [1, 3, 4]
        assert await served.append(topic, 0, [2000]) == 6
        for load in (
            backups.load_batches("t", 0, range(7, 8), batch_at(7)),
            backups.load_ticks("t", [TickRecord(3, 1005, [6])], ends_split=False),
            backups.load_log_start("t", 0, 1, 1),
        ):
            with pytest.raises(InvalidRequestError, match="not being restored"):
                await load


async def test_an_origin_and_the_erasure_count_survive_a_restart(tmp_path: Path) -> None:
    origin = Origin(TickRecord(40, 900, [7]), [5], [2], [1])
    wanted = NewTopic(name="t", configs={"view.enabled": "true", "restoring": "true"}, first_offsets=[7], origin=origin)
    async with time_node(tmp_path, FakeClock()) as served:
        with pytest.raises(InvalidRequestError, match="restoring=true"):
            await served.node.topic_admin.create_topic(NewTopic(name="t", origin=origin))
        topic = await served.node.topic_admin.create_topic(wanted)
        await served.node.topic_admin.set_topic_configs("t", {"restoring": None})
        await served.node.shard_access.submit(
            served.node.shard_access.find_partition_shard(topic.topic_id.bytes, 0),
            Erase(topic.topic_id.bytes, 0, Erasure.of(b"k", bytes(16)), is_counted=True),
        )
    async with time_node(tmp_path, FakeClock()) as served:
        await served.ready(topic)
        starts = [served.view(topic, kind).log_start for kind in (ViewKind.TIME, ViewKind.LATE, ViewKind.TICKS)]
        assert starts == [6, 2, 40]
        assert (await served.node.backups.read_partition_state("t", 0)).erasure_count == 1
