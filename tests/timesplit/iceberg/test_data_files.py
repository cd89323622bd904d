"""An Iceberg table has files of its own, appends each row once, and keeps nothing that was erased."""

import errno
import os
from pathlib import Path
from random import Random
from uuid import uuid4

import fastavro
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyiceberg.manifest import ManifestContent, ManifestEntryStatus

from oscompat.folders import find_paths
from sharding.files.registry import exports_folder
from sharding.streams.runs.exported_files import ExportedName, files_to_search
from store.model.schema import Schema
from store.runs.timestamp_units import microsecond_columns
from tests.sharding.erasure.test_erasures import KEY, wait_for_erasure, write_person
from tests.sharding.packs.test_packer import packing_node
from tests.sharding.streams.test_streams import CONFIGS, Workload
from tests.store.history import SCHEMA
from tests.support.disk_bytes import files_with
from tests.support.fake_clock import FakeClock
from tests.support.file_collection import collect_files
from tests.support.iceberg_runs import EVENTS, NAME, Runs, export_as_format_6
from tests.support.old_runs import writing_old_runs
from tests.support.range_deletions import delete_range
from tests.timesplit.iceberg.test_tables import catalog, matches_runs, on_both_catalogs, server
from timesplit.iceberg import data_files, snapshots
from timesplit.iceberg.catalogs import IcebergError
from timesplit.iceberg.hidden_rows import HiddenRows
from timesplit.iceberg.tables import ExportSource, export

__all__ = ["catalog", "server"]


@pytest.fixture
def runs(tmp_path):
    return Runs(tmp_path)


def data_file_paths(table):
    return [Path(task.file.file_path.removeprefix("file://")) for task in table.scan().plan_files()]


def operations(table):
    return [snapshot.summary.operation.value for snapshot in table.snapshots()]


def appended_offsets(table):
    """Return the offsets that an incremental reader gets from all snapshots."""
    return sorted(
        offset
        for snapshot in table.snapshots()
        if snapshot.summary.operation.value == "append"
        for manifest in snapshot.manifests(table.io)
        for entry in manifest.fetch_manifest_entry(table.io)
        if entry.status == ManifestEntryStatus.ADDED and entry.snapshot_id == snapshot.snapshot_id
        for offset in pq.read_table(entry.data_file.file_path.removeprefix("file://"))["_offset"].to_pylist()
    )


def manifests_with(folder, text):
    """Return the manifests that contain a string. They are compressed, so they must be decoded."""

    def records(path):
        with path.open("rb") as file:
            return repr([*fastavro.reader(file)])

    return [path for path in find_paths(folder, "**/*.avro") if text in records(path)]


def test_new_runs_are_linked_and_old_ones_copied_in_microseconds(catalog, runs):
    old, new = runs.add(SCHEMA.indexed_by(["symbol"]), is_old=True), runs.add()
    runs.export(catalog)
    table = catalog.load_table(NAME)
    copy, link = sorted(data_file_paths(table))
    assert link != new
    assert link.samefile(new)
    footer = pq.read_metadata(copy)
    assert microsecond_columns(footer) == {"_ts", "at"}
    columns = [footer.row_group(0).column(at) for at in range(footer.num_columns)]
    assert [one.path_in_schema for one in columns if one.bloom_filter_offset is not None] == ["symbol"]
    assert pq.read_table(copy).cast(pq.read_schema(old)) == pq.read_table(old)
    assert matches_runs(table, runs)


def test_a_time_beyond_microseconds_is_exported_as_the_greatest_one(catalog, runs):
    runs.add(after_ms=10**18)
    runs.export(catalog)
    rows = catalog.load_table(NAME).scan(row_filter="_ts > '9999-01-01T00:00:00+00:00'").to_arrow()
    assert rows["_ts"].cast(pa.int64()).to_pylist() == [2**63 - 1] * EVENTS


@pytest.mark.parametrize("can_link", [True, False])
def test_neither_the_node_nor_a_purge_deletes_the_files_of_the_other(catalog, runs, monkeypatch, can_link):
    def reject(*_):
        raise OSError(errno.EXDEV, "Invalid cross-device link")

    if not can_link:
        monkeypatch.setattr(os, "link", reject)
    first, second, third = runs.add(), runs.add(), runs.add()
    runs.export(catalog)
    assert third.stat().st_nlink == 1 + can_link
    runs.merge(first, second)
    assert holds_rows(catalog.load_table(NAME), 3 * EVENTS)
    catalog.purge_table(NAME)
    assert all(path.exists() for path in runs.current)
    assert not find_paths(runs.exports, "*/*")


def holds_rows(table, count):
    return sorted(table.scan(selected_fields=("_offset",)).to_arrow()["_offset"].to_pylist()) == [*range(count)]


@on_both_catalogs
def test_new_rows_that_were_merged_with_exported_ones_are_appended(catalog, runs):
    main, late = runs.add(), runs.add(is_late=True)
    runs.export(catalog)
    runs.merge(main, runs.add())
    runs.merge(late, runs.add(is_late=True))
    runs.add()
    runs.export(catalog)
    table = catalog.load_table(NAME)
    assert operations(table) == ["append", "append", "replace"]
    assert appended_offsets(table) == [*range(5 * EVENTS)]
    assert [one.summary["total-records"] for one in table.snapshots()] == [str(n * EVENTS) for n in (2, 5, 5)]
    assert matches_runs(table, runs)


def test_every_row_is_appended_once_whatever_happens_between_exports(catalog, runs, monkeypatch):
    monkeypatch.setattr(snapshots, "MANIFESTS_MAX", 3)
    rng, count = Random(4), 0
    for _ in range(6):
        for _ in range(rng.randint(1, 2)):
            runs.add(is_old=rng.random() < 0.3, is_late=rng.random() < 0.3)
            count += EVENTS
        for kind in ("main", "late"):
            neighbours = sorted((one for one in runs.current if kind in one.name), key=lambda one: int(one.parent.name))
            if neighbours and rng.random() < 0.6:
                runs.merge(*neighbours[-rng.randint(1, 3) :])
        runs.export(catalog)
    table = catalog.load_table(NAME)
    assert {*operations(table)} == {"append", "replace"}
    assert appended_offsets(table) == [*range(count)]
    assert holds_rows(table, count)


def test_dropped_runs_are_deleted_and_rewritten_ones_replaced(catalog, runs):
    first, second = runs.add(), runs.add()
    runs.export(catalog)
    runs.current.remove(first)
    runs.merge(second, without_key=b"k3")
    runs.export(catalog)
    table = catalog.load_table(NAME)
    assert operations(table) == ["append", "delete", "replace"]
    assert matches_runs(table, runs)


@on_both_catalogs
def test_a_table_of_an_older_release_loses_its_bounds_and_the_paths_of_the_node(catalog, runs, tmp_path):
    first, late, _ = runs.add(is_old=True), runs.add(is_old=True, is_late=True), runs.add(is_old=True)
    old = export_as_format_6(catalog, runs.stream(), b"ada@example.org")
    head = old.current_snapshot().snapshot_id
    old.manage_snapshots().create_tag(head, "audit").commit()
    # A commit that failed has left a manifest that no snapshot names.
    manifest = manifests_with(tmp_path, "ada@example.org")[0]
    manifest.with_name(f"{uuid4()}-m0.avro").write_bytes(manifest.read_bytes())
    runs.merge(late, runs.add(is_late=True))
    runs.add()
    runs.export(catalog)
    table = catalog.load_table(NAME)
    assert not manifests_with(tmp_path, "ada@example.org")
    assert not manifests_with(tmp_path, "/topics/")
    assert appended_offsets(table) == [*range(3 * EVENTS, 5 * EVENTS)]
    assert table.snapshots()[0].parent_snapshot_id == head
    assert matches_runs(table, runs)
    assert first.exists()


def read_offsets(table):
    return sorted(table.scan(selected_fields=("_offset",)).to_arrow()["_offset"].to_pylist())


def deleted_below(end):
    return HiddenRows(dict.fromkeys(range(3), end), {})


@pytest.mark.parametrize("is_old", [False, True])
def test_deleted_rows_leave_the_table_and_are_never_appended_again(catalog, runs, is_old):
    _, _, untouched = (runs.add(is_old=is_old) for _ in range(3))
    runs.export(catalog)
    for end in (EVENTS + 10, EVENTS + 20):
        runs.hidden = deleted_below(end)
        changed = runs.export(catalog)
        assert read_offsets(catalog.load_table(NAME)) == [*range(end, 3 * EVENTS)]
        assert runs.export(catalog).metadata == changed.metadata
    table = catalog.load_table(NAME)
    assert operations(table) == ["append", "delete", "replace", "replace"]
    assert appended_offsets(table) == [*range(3 * EVENTS)]
    assert untouched.stat().st_nlink == 2 - is_old


@pytest.mark.parametrize("is_legacy", [False, True])
@pytest.mark.parametrize("hidden", [range(EVENTS + 5), range(EVENTS, 2 * EVENTS), range(EVENTS - 5, EVENTS + 5)])
def test_only_visible_new_rows_of_a_merged_run_are_appended(catalog, runs, hidden, is_legacy):
    first = runs.add(is_old=True)
    if is_legacy:
        export_as_format_6(catalog, runs.stream(), b"A")
    else:
        runs.export(catalog)
    runs.merge(first, runs.add())
    runs.hidden = HiddenRows({}, dict.fromkeys(range(3), hidden))
    changed = runs.export(catalog)
    table, visible = catalog.load_table(NAME), [one for one in range(2 * EVENTS) if one not in hidden]
    assert read_offsets(table) == visible
    assert appended_offsets(table) == [*range(0 if is_legacy else EVENTS), *(one for one in visible if one >= EVENTS)]
    assert runs.export(catalog).metadata == changed.metadata


def test_an_erasure_searches_a_copy_without_deleted_rows(catalog, runs):
    runs.add()
    runs.hidden = deleted_below(10)
    runs.export(catalog)
    assert files_to_search(runs.exports, runs.current) == data_file_paths(catalog.load_table(NAME))


@pytest.mark.parametrize("is_old", [False, True])
def test_the_file_of_a_repaired_run_is_replaced(catalog, runs, is_old):
    run = runs.add(is_old=is_old)
    repaired = run.with_suffix(".part")
    repaired.write_bytes(run.read_bytes())
    runs.export(catalog)
    (exported,) = data_file_paths(catalog.load_table(NAME))
    exported.write_bytes(bytes(exported.stat().st_size))
    os.utime(exported, (0, 0))
    repaired.replace(run)
    changed = runs.export(catalog)
    table = catalog.load_table(NAME)
    assert matches_runs(table, runs)
    assert operations(table) == ["append", "replace"]
    assert runs.export(catalog).metadata == changed.metadata


@pytest.mark.parametrize("new_count", [0, 1])
def test_delete_manifests_of_another_engine_are_removed(catalog, runs, new_count):
    runs.add()
    runs.export(catalog)
    # pyiceberg cannot write delete files, so the manifest list gets a second entry that is marked as one of deletes.
    path = Path(catalog.load_table(NAME).current_snapshot().manifest_list.removeprefix("file://"))
    with path.open("rb") as file:
        reader = fastavro.reader(file)
        (entry,) = reader
    foreign = path.with_name(f"{uuid4()}-m0.avro")
    foreign.write_bytes(Path(entry["manifest_path"].removeprefix("file://")).read_bytes())
    with path.open("wb") as file:
        entries = [entry, {**entry, "content": 1, "manifest_path": f"file://{foreign}"}]
        fastavro.writer(file, reader.writer_schema, entries)
    for _ in range(new_count):
        runs.add()
    changed = runs.export(catalog)
    table = catalog.load_table(NAME)
    assert {one.content for one in table.current_snapshot().manifests(table.io)} == {ManifestContent.DATA}
    assert operations(table) == ["append", "replace", *["append"] * new_count]
    assert matches_runs(table, runs)
    assert runs.export(catalog).metadata == changed.metadata


def test_manifests_have_no_bounds_of_attributes(catalog, runs):
    runs.add()
    runs.export(catalog)
    table = catalog.load_table(NAME)
    (task,) = table.scan().plan_files()
    for bounds in (task.file.lower_bounds, task.file.upper_bounds):
        assert {table.schema().find_column_name(one) for one in bounds} == {"_ts", "kafka_partition", "_offset"}


def test_a_renamed_table_keeps_its_files_when_its_old_name_is_used_again(catalog, runs):
    runs.add()
    runs.export(catalog)
    catalog.rename_table(NAME, ("timesplit", "archive"))
    runs.add()
    runs.export(catalog)
    assert holds_rows(catalog.load_table(("timesplit", "archive")), EVENTS)
    assert matches_runs(catalog.load_table(NAME), runs)


@pytest.mark.parametrize("number", [errno.EROFS, errno.EACCES])
def test_an_export_that_erasure_could_not_reach_is_rejected(catalog, runs, tmp_path, monkeypatch, number):
    make_directory = Path.mkdir

    def mkdir(path, *arguments, **options):
        if path.name == "exports":
            raise OSError(number, os.strerror(number))
        make_directory(path, *arguments, **options)

    monkeypatch.setattr(Path, "mkdir", mkdir)
    run = runs.add()
    with pytest.raises(IcebergError, match="timesplit erase") as raised:
        runs.export(catalog)
    assert str(runs.exports) in str(raised.value)
    assert not catalog.table_exists(NAME)
    assert find_paths(tmp_path, "**/*.parquet") == [run]


def test_a_copy_does_not_survive_an_erasure_that_ends_while_it_is_written(catalog, runs, monkeypatch):
    path, copy = runs.add(is_old=True), data_files.write_copy

    def copy_during_erasure(*arguments):
        copy(*arguments)
        assert files_to_search(runs.exports, [path]) == []
        assert find_paths(runs.exports, "*/*"), "the copy continues while the node has the run"
        path.unlink()
        assert files_to_search(runs.exports, []) == []
        assert not find_paths(runs.exports, "*/*")

    monkeypatch.setattr(data_files, "write_copy", copy_during_erasure)
    with pytest.raises(IcebergError, match=path.name):
        runs.export(catalog)
    assert not find_paths(runs.exports, "*/*")


async def test_an_erasure_and_a_deletion_reach_the_files_of_exports(catalog, tmp_path):
    data, story = tmp_path / "data", Workload(17)
    data.mkdir()
    async with packing_node(data, FakeClock()) as node:
        topic = await node.create(**CONFIGS)
        exports = exports_folder(data / "topics", topic.topic_id.bytes)

        def export_now():
            folder, splits = data / "topics" / str(topic.topic_id), node.node.streams.get("t").splits()
            paths = [folder / str(split.number) / name for split in splits for name in split.files]
            return export(
                catalog, NAME, ExportSource(topic="t", topic_id=str(topic.topic_id), runs=paths, exports=exports)
            )

        await story.append(node, topic, 10)
        await node.seal(topic)
        export_now()
        untouched = find_paths(exports, "*/*")
        # One run in milliseconds, which is copied, and one that is linked.
        with writing_old_runs(unit="ms"):
            gone = await write_person(node, topic, story)
            await node.seal(topic)
        await story.append(node, topic, 10)
        gone |= await write_person(node, topic, story)
        await node.seal(topic)
        assert export_now().rows == len(story.events)
        assert {(exports / name).stat().st_nlink for name in files_with(exports, KEY)} == {1, 2}

        await node.node.erasures.erase("t", KEY)
        await wait_for_erasure(node, topic)
        assert files_with(tmp_path, KEY) == []
        assert all(path.exists() for path in untouched)
        export_now()
        assert catalog.load_table(NAME).scan().to_arrow().num_rows == len(story.events) - len(gone)

        # The node was down when another topic was deleted.
        stale = exports.with_name(str(uuid4())) / "table" / ExportedName("0", "main").file_name(uuid4())
        stale.parent.mkdir(parents=True)
        stale.touch()
        await collect_files(node.services)
        assert not stale.exists()
        assert all(path.exists() for path in untouched)
        await node.node.topic_admin.delete_topic("t")
        await node.until(lambda: not exports.exists(), what="the links of the deleted topic are gone")


@pytest.mark.parametrize(("unit", "is_linked"), [("us", True), ("ns", False)])
def test_precise_timestamps_keep_every_digit(catalog, runs, unit, is_linked):
    run = runs.add(Schema.of({"t.at[0]": f"timestamp({unit}) from qty", "raw": "json from qty", "qty": "long"}))
    runs.export(catalog)
    table = catalog.load_table(NAME)
    assert data_file_paths(table)[0].samefile(run) == is_linked
    rows = table.scan(row_filter="qty > 40").to_arrow()
    assert rows["t.at[0]"].type == (pa.timestamp("us", "UTC") if is_linked else pa.int64())
    assert rows["t.at[0]"].cast(pa.int64()).to_pylist() == rows["qty"].to_pylist() != []
    assert rows["raw"].to_pylist() == [str(qty) for qty in rows["qty"].to_pylist()]


async def test_a_deleted_range_leaves_the_exported_files_and_the_next_export(catalog, tmp_path):
    async with packing_node(tmp_path, FakeClock()) as node:
        topic, times = await node.create(**CONFIGS), []
        exports = exports_folder(tmp_path / "topics", topic.topic_id.bytes)

        def export_now():
            folder, splits = tmp_path / "topics" / str(topic.topic_id), node.node.streams.get("t").splits()
            paths = [folder / str(split.number) / name for split in splits for name in split.files]
            export(catalog, NAME, ExportSource(topic="t", topic_id=str(topic.topic_id), runs=paths, exports=exports))
            return sorted(catalog.load_table(NAME).scan().to_arrow()["_offset"].to_pylist())

        for _ in range(3):
            times.append(node.clock.now_ms())
            await node.append(topic, 0, [times[-1], times[-1] + 1])
            await node.settle(topic)
            await node.seal(topic)
        assert export_now() == [*range(6)]
        await delete_range(node.node, "t", times[0] + 1, times[2])
        await wait_for_erasure(node, topic)
        assert sum(pq.read_metadata(path).num_rows for path in find_paths(exports, "*/*.parquet")) == 2
        assert export_now() == [0, 4, 5]
