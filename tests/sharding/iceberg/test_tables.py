"""A topic's Iceberg table follows its uploaded runs, and its files are deleted when they are no longer needed."""

from dataclasses import replace
from unittest.mock import patch

import msgspec
import pytest

from sharding.cluster.iceberg_commands import CommitTable
from sharding.cluster.remote_catalog import DELETION_DELAY_MS, ObjectState
from sharding.cluster.remote_commands import ExpediteDeletions, ReportConflict
from sharding.errors import InvalidConfigError, UnknownTopicError
from sharding.iceberg import plan
from sharding.iceberg.job_files import COPY_NAME
from sharding.iceberg.sweeper import TableSweeper
from sharding.iceberg.updater import TableUpdater
from sharding.streams.runs.uploader import RunUploader
from store.errors import JobError
from tests.support.iceberg_nodes import (
    build_in_thread,
    iceberg_nodes,
    list_data_files,
    list_operations,
    read_appended,
    read_rows,
)
from tests.support.memory_bucket import MemoryBucket
from tests.support.old_runs import writing_old_runs
from tests.support.services import pause_service
from timesplit.iceberg import table_job
from timesplit.observability.readiness import _remote_reasons
from timesplit.observability.remote_metrics import collect_remote_metrics


def hold_uploads(is_held=lambda _: True):
    original = RunUploader._is_uploadable
    return patch.object(RunUploader, "_is_uploadable", lambda self, one: not is_held(one) and original(self, one))


def list_runs(nodes):
    splits = nodes.records.get_topic(nodes.topic_id).splits.values()
    return {f"{nodes.bucket.url}/{one.key}" for split in splits for one in split.objects}


async def configure(nodes, **configs):
    changes = {name.replace("_", "."): text for name, text in configs.items()}
    await nodes.running[0].node.topic_admin.set_topic_configs("s", changes)


async def replace_lost_table(nodes):
    """Update until the table has a new folder. An update fails while the bucket lacks the newest marker."""
    updater, folder = await nodes.make_updater(), nodes.records.tables[nodes.topic_id].folder

    async def is_replaced():
        await updater.update()
        return nodes.records.tables[nodes.topic_id].folder != folder

    await nodes.wait_for(is_replaced, "the table is created again")


async def test_a_table_lists_the_objects_in_place_and_skips_empty_runs(tmp_path):
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream()
        empty = await nodes.update()
        assert (read_rows(empty), empty.schema().column_names[-1]) == ([], "flag")
        await nodes.add_splits(2, has_late=True)
        await nodes.write("s", 3, 0, 1_000)  # Only late events, so the main run is empty.
        await nodes.seal(nodes.topic("s"))
        await nodes.wait_for_uploads()
        table = await nodes.update()
        assert read_rows(table) == read_appended(table) == nodes.expect_rows()
        assert {*list_data_files(table)} < list_runs(nodes)
        assert len(list_data_files(table)) == 4
        later = table.scan(row_filter="_ts >= '1970-01-01T00:00:02+00:00'")
        assert len(later.plan_files()) == 1
        bounded = {
            table.schema().find_column_name(at) for one in table.scan().plan_files() for at in one.file.lower_bounds
        }
        assert bounded == {"_ts", "kafka_partition", "_offset", "_tick"}
        assert (await nodes.update()).metadata_location == table.metadata_location


async def test_no_snapshot_lacks_or_repeats_rows_while_uploads_and_merges_overtake_each_other(tmp_path, monkeypatch):
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream()
        await nodes.add_splits(2, has_late=True)
        inputs = list_data_files(await nodes.update())
        held = {(1, 2), (3, 1)}
        with hold_uploads(lambda one: one.key in held):
            await nodes.merge(0, 2)
            await nodes.add_splits(3, has_late=True, is_uploaded=False)
            await nodes.until(lambda: nodes.records.get_topic(nodes.topic_id).splits.keys() == {2, 4})
            # The merged split is held, and the next one is appended. Split 3 is a gap.
            table = await nodes.update()
            assert {*inputs} < {*list_data_files(table)}
            assert read_rows(table) == nodes.expect_rows(lambda row: row["_offset"] < 39)
            assert nodes.node(1).iceberg.list_statuses()[0].pending_splits == 2
            # This merge has rows that the table has never had.
            held.add((3, 2))
            await nodes.merge(1, 3)
            assert list_data_files(await nodes.update()) == list_data_files(table)
        await nodes.wait_for_uploads()
        monkeypatch.setattr(plan, "NEW_SPLITS_MAX", 1)
        assert read_rows(await nodes.update()) == nodes.expect_rows(lambda row: row["_offset"] < 52)
        table = await nodes.update()
        assert list_operations(table) == ["append", "append", "append", "replace", "append"]
        for snapshot, end in zip(table.snapshots(), [26, 39, 52, 52, 65], strict=True):
            expected = nodes.expect_rows(lambda row, end=end: row["_offset"] < end)
            assert read_rows(table, snapshot_id=snapshot.snapshot_id) == expected
        assert read_appended(table) == nodes.expect_rows()
        assert {*list_data_files(table)} == list_runs(nodes)
        assert not nodes.records.get_topic(nodes.topic_id).copies

        await nodes.node(1).shard_access.drop_runs(nodes.topic("s").topic_id, 2)
        table = await nodes.update()
        assert list_operations(table)[-1] == "delete"
        assert read_rows(table) == nodes.expect_rows(lambda row: row["_offset"] >= 26)


async def test_runs_in_milliseconds_or_with_deleted_records_are_copied_and_retired_with_their_source(tmp_path):
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream()
        with writing_old_runs(unit="ms"):
            await nodes.add_splits()
        await nodes.add_splits(2)
        table = await nodes.update()
        (converted,) = {*list_data_files(table)} - list_runs(nodes)
        first_half = nodes.expect_rows(lambda row: row["_ts"] < 1_500)
        assert read_rows(table, row_filter="_ts < '1970-01-01T00:00:01.5+00:00'") == first_half

        for index, end in enumerate([13, 10]):
            await nodes[1].partition("s", index).raise_log_start(end)
        table = await nodes.update()
        assert read_rows(table) == nodes.expect_rows(lambda row: row["_offset"] >= [13, 10][row["_partition"]])
        assert list_operations(table) == ["append", "delete", "replace"]
        assert nodes.records.has_state(converted.removeprefix(f"{nodes.bucket.url}/"), ObjectState.RETIRED)
        assert (await nodes.update()).metadata_location == table.metadata_location
        assert not [*tmp_path.glob("node1/remote-cache/*.parquet")]

        # As in an erasure, the run is rewritten and deleted at once, although the table still names its copy.
        (copy,) = nodes.records.get_topic(nodes.topic_id).copies
        await nodes.merge(1, 2)
        await nodes.node(1).remote.storage.submit(ExpediteDeletions(nodes.topic_id))
        await nodes.until(lambda: nodes.bucket.objects.keys().isdisjoint([copy.stored.key, copy.source.key]))
        await nodes.wait_for_uploads()
        assert len(read_rows(await nodes.update())) == 37


async def test_expired_snapshots_and_failed_updates_leave_no_metadata(tmp_path, monkeypatch):
    monkeypatch.setattr(table_job, "KEPT_VERSIONS", 1)
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream()
        await nodes.add_splits()
        await nodes.update()
        await nodes.add_splits()
        updater, bucket = await nodes.make_updater(), nodes.bucket
        bucket.before = lambda kind, key: key.endswith(".json") and kind == "put" and bucket.failing.add(kind)
        await updater.update()
        assert "bucket is down" in updater.error
        bucket.before, bucket.failing = lambda *_: None, set()
        await updater.update()
        assert updater.error is None
        # Two manifests, two manifest lists and the metadata file.
        await nodes.until(lambda: len(bucket.keys("/iceberg/")) == 5)
        expires_ms = nodes.records.tables[nodes.topic_id].expires_ms
        assert expires_ms > (await nodes.load()).current_snapshot().timestamp_ms + DELETION_DELAY_MS
        nodes.node(1).remote.storage.now_ms = lambda: expires_ms
        table = await nodes.update()
        assert len(table.snapshots()) == 1
        await nodes.until(lambda: len(bucket.keys("/iceberg/")) == 4, limit_s=9)
        assert (len(table.snapshots()), read_rows(table)) == (1, nodes.expect_rows())
        assert nodes.records.tables[nodes.topic_id].expires_ms is None


async def test_a_removed_table_is_deleted_but_not_during_a_conflict_and_a_lost_one_is_created_again(tmp_path):
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream()
        await nodes.add_splits()
        first, bucket, remote = await nodes.update(), nodes.bucket, nodes.node(1).remote
        bucket.objects["c/iceberg/notes.txt"] = b"x"
        del bucket.objects[first.metadata_location.removeprefix(f"{bucket.url}/")]
        await replace_lost_table(nodes)
        second = await nodes.update()
        assert (second.location() != first.location(), read_rows(second)) == (True, nodes.expect_rows())
        await nodes.until(lambda: len(bucket.keys("/iceberg/")) == 4)

        while not nodes.records.conflict:
            await remote.storage.submit(ReportConflict(nodes.records.marker, "9-f"))
        await configure(nodes, iceberg_enable=None)
        with pytest.raises(UnknownTopicError, match=r"iceberg\.enable"):
            await nodes.load()
        await TableSweeper(remote).step()
        assert len(bucket.keys("/iceberg/")) == 4
        await remote.ownership.adopt(deletes_unknown=True)
        await nodes.until(lambda: bucket.keys("/iceberg/") == ["c/iceberg/notes.txt"])

        await configure(nodes, iceberg_enable="true")
        assert read_rows(await nodes.update()) == nodes.expect_rows()
        await nodes.node(1).topic_admin.delete_topic("s")
        await nodes.until(lambda: bucket.keys("/iceberg/") == ["c/iceberg/notes.txt"])


async def test_a_table_is_created_again_without_its_snapshot_but_not_by_a_node_with_the_wrong_server(tmp_path):
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream()
        await nodes.add_splits()
        first, bucket = await nodes.update(), nodes.bucket
        record = nodes.records.tables[nodes.topic_id]
        with patch.object(bucket, "head", MemoryBucket().head):
            await (updater := await nodes.make_updater()).update()
        assert nodes.records.tables[nodes.topic_id] == record
        assert "remote check" in updater.error

        # After a rollback, the metadata file may be among the kept versions although its snapshot has expired.
        del bucket.objects[first.current_snapshot().manifest_list.removeprefix(f"{bucket.url}/")]
        await replace_lost_table(nodes)
        assert read_rows(await nodes.update()) == nodes.expect_rows()


@pytest.mark.evidence
async def test_an_erased_key_leaves_the_table_and_its_copies_even_while_copying_is_disabled(tmp_path):
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream()
        with writing_old_runs(unit="ms"):
            await nodes.add_splits()
        await nodes.add_splits()
        before, key = list_data_files(await nodes.update()), nodes.rows["s"][0]["_key"]
        await configure(nodes, remote_log_copy_disable="true")
        await nodes.erase_key("s", key)
        await nodes.wait_until_erased("s")
        await nodes.wait_for_uploads()
        assert read_rows(await nodes.update()) == nodes.expect_rows(lambda row: row["_key"] != key)
        copy = next(one for one in before if COPY_NAME in one)
        assert copy.removeprefix(f"{nodes.bucket.url}/") not in nodes.bucket.objects


@pytest.mark.evidence
async def test_a_merge_of_the_table_s_runs_is_still_uploaded_after_copying_is_disabled(tmp_path):
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream()
        await nodes.add_splits()
        await nodes.update()
        with hold_uploads():
            await nodes.add_splits(2, is_uploaded=False)
            await nodes.merge(0, 2)
            await configure(nodes, remote_log_copy_disable="true")
        await nodes.until(lambda: nodes.records.get_topic(nodes.topic_id).splits)
        assert {*list_data_files(await nodes.update())} == list_runs(nodes)
        assert nodes.node(1).iceberg.list_statuses()[0].pending_splits == 1


async def test_the_times_in_a_table_never_decrease_after_a_leader_whose_clock_was_ahead(tmp_path):
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream()
        await nodes.add_splits()
        first = await nodes.update()
        key, written_ms = (
            first.metadata_location.removeprefix(f"{nodes.bucket.url}/"),
            first.snapshots()[0].timestamp_ms,
        )
        nodes.bucket.objects[key] = nodes.bucket.objects[key].replace(
            b"%d" % written_ms, b"%d" % (written_ms + 600_000)
        )
        await nodes.add_splits()
        metadata = (await nodes.update()).metadata
        older, newer = (one.timestamp_ms for one in metadata.snapshot_log)
        assert written_ms + 600_000 == older < newer <= metadata.last_updated_ms


async def test_a_failing_table_is_reported_and_delays_no_deletion(tmp_path):
    async def fail(*_):
        raise JobError("The worker has crashed.")

    async with iceberg_nodes(tmp_path, is_automatic=True) as nodes:
        await nodes.create_stream()
        await nodes.add_splits()
        node = nodes.node(1)
        await nodes.until(lambda: node.iceberg.list_statuses()[0].rows)
        (named,), settings = list_data_files(await nodes.load()), node.remote.storage.settings
        node.remote.storage.settings = replace(settings, build_table=fail)
        await nodes.merge(0, 1)
        await node.remote.storage.submit(ExpediteDeletions(nodes.topic_id))
        await nodes.until(lambda: named.removeprefix(f"{nodes.bucket.url}/") not in nodes.bucket.objects)
        await nodes.until(lambda: "1 Iceberg table" in str([*_remote_reasons(node)]))
        assert (await node.remote.describe()).tables[0].error == "The worker has crashed."
        assert {one.name: one.value for one in collect_remote_metrics(node)}["remote_iceberg_failing"] == 1
        await nodes.wait_for_uploads()
        node.remote.storage.settings = settings
        await nodes.until(lambda: not [*_remote_reasons(node)])
        assert read_rows(await nodes.update()) == nodes.expect_rows()


async def test_a_slower_job_and_an_older_listing_cannot_commit(tmp_path):
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream()
        await nodes.add_splits()
        storage = nodes.node(1).remote.storage
        settings, faster = storage.settings, []

        async def build_slowly(job, serve):
            result = await build_in_thread(job, serve)
            storage.settings = settings
            await nodes.add_splits()
            faster.append(await nodes.update())
            return result

        storage.settings = replace(settings, build_table=build_slowly)
        table = await nodes.update()
        assert (table.metadata_location, read_rows(table)) == (faster[0].metadata_location, nodes.expect_rows())
        record = nodes.records.tables[nodes.topic_id]
        older = msgspec.structs.replace(record, metadata_name="other", position=record.position - 1)
        assert await storage.submit(CommitTable(nodes.topic_id, record.metadata_name, older)) is False
        assert await storage.submit(CommitTable(nodes.topic_id, "", record)) is True, "a commit may be repeated"


async def test_the_next_leader_continues_the_table_and_every_node_serves_it(tmp_path):
    async with iceberg_nodes(tmp_path, 3, is_automatic=True) as nodes:
        await nodes.create_stream([[1, 2, 3], [2, 3, 1]])

        async def add_split():
            await nodes.add_splits()
            await nodes.until(
                lambda: (one := nodes.records.tables.get(nodes.topic_id)) and one.row_count == len(nodes.rows["s"])
            )

        await add_split()
        await nodes.stop((await nodes.wait_for_leader("s")).node_id)
        await add_split()
        for member in nodes.running:
            assert read_appended(await nodes.load(member.node_id)) == nodes.expect_rows()
        (status,) = [one for member in nodes.running for one in member.node.iceberg.list_statuses()]
        assert (status.rows, status.files, status.pending_splits, status.error) == (40, 2, 0, None)


async def test_a_table_is_updated_at_most_once_per_interval(tmp_path):
    bucket = MemoryBucket()
    async with iceberg_nodes(
        tmp_path, settings=bucket.settings(build_table=build_in_thread), is_automatic=True
    ) as nodes:
        await pause_service("update Iceberg tables")
        await nodes.create_stream()
        await (updater := await nodes.make_updater()).update()
        assert not updater.is_due
        await nodes.add_splits()
        assert updater.is_due, "the first split does not wait"
        await updater.update()
        await nodes.add_splits()
        assert not updater.is_due


async def test_the_setting_needs_remote_storage_runs_and_the_extra(tmp_path):
    async with iceberg_nodes(tmp_path, settings=MemoryBucket().settings()) as nodes:
        for changes, cause in [
            ({"remote_storage_enable": "false"}, r"remote\.storage\.enable"),
            ({"schema": None}, r"runs\.enabled"),
            ({}, "iceberg extra"),
        ]:
            with pytest.raises(InvalidConfigError, match=cause):
                await nodes.create_stream(**changes)


async def test_a_table_follows_an_erasure_without_its_usual_pause(tmp_path):
    is_due = TableUpdater.is_due.fget
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream()
        await nodes.add_splits()
        one, key = await nodes.make_updater(), nodes.rows["s"][0]["_key"]
        one._interval_s = 3_600
        await one.update()
        with hold_uploads():
            await nodes.erase_key("s", key)
            await nodes.wait_until_erased("s")
            await one.update()
        await nodes.wait_for_uploads()
        assert is_due(one)
        await one.update()
        assert read_rows(await nodes.load()) == nodes.expect_rows(lambda row: row["_key"] != key)
        await nodes.add_splits()
        assert not is_due(one)


async def test_after_an_adoption_a_table_expires_only_the_files_that_it_has_written_since(tmp_path, monkeypatch):
    monkeypatch.setattr(table_job, "KEPT_VERSIONS", 1)
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream()
        await nodes.update()
        bucket, remote = nodes.bucket, nodes.node(1).remote
        unknown = {*map(nodes.records.tables[nodes.topic_id].make_key, ["00001-a.metadata.json", "snap-7-0-a.avro"])}
        while not nodes.records.conflict:
            await remote.storage.submit(ReportConflict(nodes.records.marker, "9-f"))
        bucket.objects |= dict.fromkeys(unknown, b"x")
        earlier = {*bucket.keys("/iceberg/")}
        await remote.adopt()
        await nodes.add_splits()
        own = (await nodes.update()).metadata_location.removeprefix(f"{bucket.url}/")
        await nodes.add_splits()
        assert read_rows(await nodes.update()) == nodes.expect_rows()
        await nodes.until(lambda: own not in bucket.objects)
        await configure(nodes, iceberg_enable=None)
        await TableSweeper(remote).step()
        assert unknown <= {*bucket.keys("/iceberg/")} <= earlier
        await remote.adopt(deletes_unknown=True)
        await TableSweeper(remote).step()
        assert not bucket.keys("/iceberg/")


async def test_a_table_reports_a_split_that_missed_an_erasure_and_does_not_pass_a_new_one(tmp_path):
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream()
        await nodes.add_splits(2)
        await (one := await nodes.make_updater()).update()
        await nodes.add_splits(2)
        with patch.object(type(nodes.node(1).catalog), "is_unsearched", lambda _self, _id, key: key[0] in {0, 2}):
            await one.update()
        assert "split 0" in one.error
        assert read_rows(await nodes.load()) == nodes.expect_rows(lambda row: 10 <= row["_offset"] < 20)
        assert read_rows(await nodes.update()) == nodes.expect_rows()


async def test_an_idle_table_of_an_earlier_release_is_updated_once_to_disable_vectorized_reads(tmp_path):
    async with iceberg_nodes(tmp_path) as nodes:
        await nodes.create_stream()
        await nodes.add_splits()
        with (
            patch.object(plan.TablePlan, "compute_digest", return_value=b"earlier"),
            patch.object(table_job, "READER_PROPERTIES", {}),
        ):
            before = await nodes.update()
        table = await nodes.update()
        assert table.properties.items() - before.properties.items() == {("read.parquet.vectorization.enabled", "false")}
        assert table.snapshots() == before.snapshots()
        assert (await nodes.update()).metadata_location == table.metadata_location
