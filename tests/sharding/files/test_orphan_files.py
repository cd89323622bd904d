"""Files that crashes and failed jobs have left are deleted, and no others."""

from pathlib import Path
from uuid import uuid4

import pytest

from oscompat.folders import find_paths
from sharding.files.registry import Reservation
from sharding.files.temporary_packs import TemporaryPacks
from store.model.queries import EventsQuery
from tests.sharding.streams.test_streams import CONFIGS, Workload, query_events
from tests.support.fake_clock import FakeClock
from tests.support.file_collection import collect_files
from tests.support.time_node import time_node

pytestmark = pytest.mark.virtual_time


def create_files(folder: Path, *names: str) -> list[Path]:
    paths = [folder / name for name in names]
    for path in paths:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"x")
    return paths


async def test_a_running_node_deletes_run_files_that_no_manifest_references(tmp_path: Path) -> None:
    clock, model = FakeClock(), Workload(8)
    async with time_node(tmp_path, clock) as node:
        topic = await node.create(**CONFIGS)
        for _ in range(2):
            await model.append(node, topic)
            await node.seal(topic)
        folder = tmp_path / "topics" / str(topic.topic_id)
        orphans = create_files(folder, "0/main-7.parquet", "1/.main.parquet.abc.part", "x/main.parquet", "main.parquet")
        orphans += create_files(tmp_path / "topics" / str(uuid4()), "0/main.parquet")
        in_progress = create_files(folder, "2/main-3.parquet")
        before = [path for path in find_paths(folder, "**/*.parquet") if path not in orphans]
        node.services.files.reservations.append(Reservation((topic.topic_id.bytes, 2), 1, ["main-3.parquet"]))
        await collect_files(node.services)
        assert not any(path.exists() for path in orphans)
        assert {*before, *in_progress} == {*find_paths(folder, "**/*.parquet")}
        assert await query_events(node, topic, EventsQuery()) == sorted(model.events)


async def test_temporary_packs_stay_while_they_are_reserved_or_belong_to_a_swap(tmp_path):
    temporary = TemporaryPacks()
    create_files(tmp_path, "a.pack", "b.pack.ready", "b.pack.ready.new", "c.pack.part", "d.pack.rows", "e.pack.ready")
    async with temporary.reserve(tmp_path, ["b.pack.ready"]):
        await temporary.collect(tmp_path)
    assert temporary.changed == {tmp_path}
    (intent,) = create_files(tmp_path, "b.pack.swap")
    await temporary.collect(tmp_path)
    intent.unlink()
    assert [one.name for one in find_paths(tmp_path)] == ["a.pack", "b.pack.ready", "b.pack.ready.new"]
    await temporary.collect(tmp_path)
    assert [one.name for one in find_paths(tmp_path)] == ["a.pack"]
