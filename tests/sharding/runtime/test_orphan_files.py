"""The orphan file sweeper deletes files that two consecutive sweeps find unreferenced, and no others."""

import logging
from pathlib import Path, PurePath
from uuid import uuid4

import anyio
import pytest

from oscompat.folders import find_paths
from sharding.errors import NotLeaderError
from sharding.files.registry import Reservation
from sharding.packs.referenced_files import make_pack_filter
from sharding.runtime.orphan_files import OrphanFileSweeper
from store.model.queries import EventsQuery
from tests.sharding.streams.test_streams import CONFIGS, Workload, query_events
from tests.support.fake_clock import FakeClock
from tests.support.file_collection import collect_files
from tests.support.time_node import time_node


def create_files(folder: Path, *names: str) -> list[Path]:
    paths = [folder / name for name in names]
    for path in paths:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"x")
    return paths


def list_paths(folder: Path) -> set[str]:
    return {str(path.relative_to(folder)) for path in find_paths(folder, "**/*")}


async def test_a_file_that_is_unreferenced_in_two_sweeps_is_deleted_with_its_empty_folders(tmp_path: Path) -> None:
    referenced = {PurePath("a/b/kept")}
    barriers: list[set[str]] = []

    async def barrier() -> None:
        barriers.append(list_paths(tmp_path))
        if len(barriers) == 3:
            raise NotLeaderError

    sweep = OrphanFileSweeper(
        tmp_path,
        lambda: referenced.__contains__,
        barrier=barrier,
        limiter=anyio.CapacityLimiter(1),
        logger=logging.getLogger("test"),
    )
    await sweep.sweep()
    create_files(tmp_path, "a/b/kept", "a/b/old", "c/d/old", "c/d/wanted soon")
    await sweep.sweep()
    create_files(tmp_path, "a/b/new")
    with pytest.raises(NotLeaderError):
        await sweep.sweep()
    assert len(list_paths(tmp_path)) == 9, "nothing is deleted if the read barrier fails"
    referenced.add(PurePath("c/d/wanted soon"))
    await sweep.sweep()
    assert list_paths(tmp_path) == {"a", "a/b", "a/b/kept", "a/b/new", "c", "c/d", "c/d/wanted soon"}
    referenced.clear()
    await sweep.sweep()
    await sweep.sweep()
    assert list_paths(tmp_path) == set()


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


def test_packs_of_deleted_topics_and_partial_copies_are_orphans() -> None:
    known, deleted = uuid4(), uuid4()
    is_referenced = make_pack_filter({3}, {known.bytes})
    assert {
        name: is_referenced(PurePath(name))
        for name in (
            f"3/{known}.1-9.0.pack",
            f"3/{deleted}.1-9.0.pack",
            f"3/{known}.1-9.0.pack.part",
            f"4/{deleted}.1-9.0.pack",
            "x",
        )
    } == {
        f"3/{known}.1-9.0.pack": True,
        f"3/{deleted}.1-9.0.pack": False,
        f"3/{known}.1-9.0.pack.part": False,
        f"4/{deleted}.1-9.0.pack": True,
        "x": False,
    }
