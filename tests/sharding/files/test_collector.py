"""The registry and the collector, with a scripted catalog."""

import asyncio
import logging
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from sharding.errors import NotLeaderError
from sharding.files import collector, registry
from sharding.files.collector import FileCollector, reserve_for_job
from sharding.files.registry import FileRegistry, Reservation
from sharding.files.rule import SplitListing

TOPIC = b"t" * 16
MAIN = "main-1.parquet"
DROPPED = SplitListing(is_shared=True, has_left=False)
HELD = DROPPED._replace(version=1, run_names=frozenset([MAIN]), is_holder=True)
MOVED = HELD._replace(is_holder=False, is_placed=True, assignment="node 2")


def make_manifest(number):
    return SimpleNamespace(
        topic_id=TOPIC, number=number, version=1, runs=[SimpleNamespace(name=MAIN)], sha256={MAIN: ""}
    )


class Disk:
    """Also implements `RunCatalog`."""

    def __init__(self, folder):
        self.files = FileRegistry(folder / "topics")
        self.collector = FileCollector(self.files, self, logger=logging.getLogger("test"))
        self.collect = self.collector.collect
        self.listings, self.described, self.on_barrier = {}, set(), lambda: None

    async def barrier(self):
        self.on_barrier()

    def describe(self, split):
        self.described.add(split[1])
        return self.listings.get(split[1], DROPPED)

    async def hand_over(self, split):
        with self.files.record_hand_over(make_manifest(split[1]), self.describe(split).assignment):
            await asyncio.sleep(0)

    def close_split(self, split):
        self.files.set_open(TOPIC, {at: one for at, one in self.files.get_open(TOPIC).items() if at != split[1]})

    def write(self, number, name=MAIN):
        (folder := self.files.get_folder(TOPIC, number)).mkdir(parents=True, exist_ok=True)
        (folder / name).touch()
        return folder / name

    def publish(self, number):
        self.listings[number] = HELD
        self.files.add(manifest := make_manifest(number))
        self.files.set_open(TOPIC, {**self.files.get_open(TOPIC), number: manifest})
        return self.write(number)

    def drop(self, number):
        del self.listings[number]
        self.close_split((TOPIC, number))
        self.files.recheck(TOPIC)


@pytest.fixture
def disk(tmp_path):
    return Disk(tmp_path)


async def test_a_change_costs_nothing_for_the_other_splits_and_leaves_no_state(disk):
    paths = [disk.publish(number) for number in range(200)]
    await disk.collector.scan()
    await disk.collect()
    disk.described.clear()
    disk.drop(0)
    await disk.collect()
    assert (disk.described, paths[0].exists()) == ({0}, False)
    for number in range(1, 200):
        disk.drop(number)
    await asyncio.gather(disk.collect(), disk.collect())
    assert not any([*disk.files.topics_folder.iterdir(), disk.files._records, disk.collector._unsettled])


async def test_a_narrowed_pin_keeps_only_the_runs_that_its_reader_can_have_chosen(disk):
    with disk.files.pin(TOPIC) as pin:
        chosen = disk.publish(0)
        pin.narrow()
        later = disk.publish(1)
        disk.drop(0)
        disk.drop(1)
        shared = pin.share()
    await disk.collect()
    assert (chosen.exists(), later.exists()) == (True, False)
    with disk.files.pin(TOPIC):
        shared.release()
        await disk.collect()
    assert not chosen.exists()
    assert not disk.files._pins


async def test_a_pin_expires(disk, monkeypatch):
    monkeypatch.setattr(registry, "PINNED_MAX_S", 0)
    path = disk.publish(0)
    with disk.files.pin(TOPIC):
        disk.drop(0)
        await disk.collect()
    assert not path.exists()


async def test_only_the_catalog_after_a_barrier_decides(disk):
    def fail():
        raise NotLeaderError

    published, orphan = disk.write(0), disk.write(1)
    await disk.collector.scan()
    disk.on_barrier = fail
    with pytest.raises(NotLeaderError):
        await disk.collect()
    assert orphan.exists()
    disk.on_barrier = lambda: disk.listings.update({0: HELD})
    await disk.collect()
    assert (published.exists(), orphan.exists()) == (True, False)


async def test_a_rewrite_from_before_a_restart_stays_until_another_one_is_published(disk):
    disk.publish(0)
    rewrite, seal = disk.write(0, "main-2049.parquet"), disk.write(0, "main-2.parquet")
    await disk.collector.scan()
    await disk.collect()
    assert (rewrite.exists(), seal.exists()) == (True, False)
    disk.listings[0] = HELD._replace(version=2, run_names=frozenset(["main-4097.parquet"]))
    disk.files.recheck(TOPIC)
    await disk.collect()
    assert not rewrite.exists()


async def test_confirming_a_copy_voids_the_confirmations_of_other_nodes(disk):
    path = disk.publish(0)
    disk.listings[0] = MOVED
    with disk.files.record_hand_over(make_manifest(0), MOVED.assignment):
        async with disk.files.reserve(Reservation.from_manifest(make_manifest(0))):
            pass
    await disk.collect()
    assert path.exists()
    await disk.collector.hand_over()
    await disk.collect()
    assert not path.exists()
    assert not disk.files.has_runs(make_manifest(0))


async def test_a_writer_waits_for_a_deletion_that_has_begun_and_for_another_writer_of_its_runs(disk):
    entered, may_end = [], asyncio.Event()

    async def write(name):
        async with disk.files.reserve(Reservation((TOPIC, 0), 1, [MAIN], [name])):
            entered.append(name)
            await may_end.wait()

    with disk.files.record_deletion((TOPIC, 0), []):
        writers = asyncio.gather(write("a"), write("b"))
        await asyncio.sleep(0)
        assert entered == []
    await asyncio.sleep(0)
    assert entered == ["a"]
    may_end.set()
    await writers
    assert entered == ["a", "b"]


async def test_a_job_keeps_its_files_until_it_ends(disk):
    async with reserve_for_job(disk.files, Reservation((TOPIC, 0), 1, [MAIN])):
        run, temporary = disk.write(0), disk.write(0, f"{MAIN}.tmp")
        await disk.collector.scan()
        await disk.collect()
        assert temporary.exists()
    assert (run.exists(), temporary.exists()) == (True, False)


async def test_a_file_that_cannot_be_deleted_delays_no_other(disk, monkeypatch, caplog):
    other, stuck, delete = disk.write(0), disk.write(1), collector.delete_paths

    def fail_for_one(paths, folders):
        if stuck in paths:
            raise PermissionError(stuck)
        delete(paths, folders)

    monkeypatch.setattr(collector, "delete_paths", fail_for_one)
    await disk.collector.scan()
    await disk.collect()
    assert not other.exists()
    assert str(stuck) in caplog.text


async def test_a_barrier_from_before_the_end_of_a_publication_does_not_delete_its_run(disk):
    disk.listings[0] = left = DROPPED._replace(has_left=True)
    publisher = AsyncExitStack()
    await publisher.enter_async_context(disk.files.reserve(Reservation.from_manifest(make_manifest(0))))
    only_copy, orphan = disk.write(0), disk.write(1)
    await disk.collector.scan()
    # The publisher's call fails during the barrier, although the catalog has committed the manifest.
    disk.barrier = publisher.aclose
    await disk.collect()
    del disk.barrier
    disk.on_barrier = lambda: disk.listings.update({0: left._replace(version=1, run_names=HELD.run_names)})
    await disk.collect()
    assert (only_copy.exists(), orphan.exists()) == (True, False)


async def test_an_unreadable_exports_folder_delays_no_deletion(disk, monkeypatch):
    exports = registry.exports_folder(disk.files.topics_folder)

    def deny(function):
        def call(path, *arguments):
            if path.is_relative_to(exports):
                raise PermissionError(path)
            return function(path, *arguments)

        return call

    monkeypatch.setattr(collector, "find_paths", deny(collector.find_paths))
    monkeypatch.setattr(Path, "exists", deny(Path.exists))
    orphan = disk.write(0)
    await disk.collector.scan()
    await disk.collect()
    assert not orphan.exists()


async def test_a_folder_that_could_not_be_listed_is_visited_again(disk, monkeypatch):
    path = disk.publish(0)
    disk.drop(0)
    with monkeypatch.context() as patch:
        patch.setattr(collector, "find_paths", Mock(side_effect=OSError("Too many open files")))
        await disk.collect()
    disk.files.recheck(TOPIC)
    await disk.collect()
    assert not path.exists()
