"""Rounds leave out the topics and groups that have not changed, and still notice every change on either side."""

from sharding.standbys.cursor_patches import RecentCursors
from sharding.standbys.service import StandbyService
from tests.support.standby_pair import standby_pair
from timesplit.commands import standby_report
from timesplit.standbys.sites import Site

from .test_rounds import STREAM, commit, create, list_commits, make_rows

QUIET_STREAM = {**STREAM, "tick.ms": "3600000"}


async def settle(pair):
    await pair.check_equal()
    for _ in range(4):
        await pair.carry()


async def test_the_bytes_of_a_round_follow_its_changes_and_not_the_size_of_the_cluster(tmp_path, monkeypatch):
    sizes, read_round = [], Site.read_round

    def measure(site, request):
        content = read_round(site, request)
        sizes.append(len(request.cursor) + len(content))
        return content

    async def measure_rounds(first, end):
        """Return the bytes of an idle round, and of one with a record and a commit."""
        for number in range(first, end):
            await create(pair.a, f"t{number}", 4, QUIET_STREAM if number % 2 else {})
            await commit(pair.a, f"g{number}", *((f"t{number}", index, 0, "") for index in range(4)))
        await settle(pair)
        idle_bytes = sizes[-1]
        await pair.a.produce("t0", 0, make_rows(1))
        await commit(pair.a, "g0", ("t0", 0, 1, str(first)))
        assert (await pair.carry()).is_exact
        return idle_bytes, sizes[-1]

    monkeypatch.setattr(Site, "read_round", measure)
    async with standby_pair(tmp_path) as pair:
        few, many = await measure_rounds(0, 2), await measure_rounds(2, 20)
    assert many[0] < 1.1 * few[0]
    assert many[1] < 1.1 * few[1]


async def test_a_settled_topic_or_group_follows_each_change_of_the_primary_and_of_the_standby(tmp_path):
    async with standby_pair(tmp_path) as pair:
        a, b = pair.a, pair.b
        for name in ("t", "gone"):
            await create(a, name, 1, QUIET_STREAM)
            await a.produce(name, 0, make_rows(1, 2))
        await commit(a, "g", ("t", 0, 1, ""))
        await commit(a, "ahead", ("t", 0, 3, ""))
        await commit(a, "deleted", ("t", 0, 1, ""))
        changes = [
            lambda: a.produce("t", 0, make_rows(3)),
            lambda: a.configure("t", {"max.message.bytes": "50000"}),
            lambda: a.seal(a.node(1).topics.get("t")),
            lambda: a.node(1).erasures.erase("t", b"k2"),
            lambda: a.at_leader("t", 0, lambda partition: partition.raise_log_start(1)),
            lambda: a.node(1).topic_admin.create_partitions("t", 2),
            lambda: a.node(1).topic_admin.delete_topic("gone"),
            lambda: commit(a, "g", ("t", 0, 2, "")),
            lambda: a.http("DELETE", "/groups/deleted"),
            lambda: commit(b, "g", ("t", 0, 0, "")),
        ]
        for change in changes:
            await settle(pair)
            await change()
        await pair.check_equal()
        assert b.node(1).topics.get("t").configs["max.message.bytes"] == "50000"
        assert b.node(1).topics.find("gone") is None
        found = [[row[2] for row in await list_commits(b, group)] for group in ("g", "ahead", "deleted")]
        assert found == [[2], [3], []]
        assert (await pair.describe()).is_exact


async def test_a_node_that_lacks_the_previous_cursor_gets_the_whole_one(tmp_path, monkeypatch):
    async with standby_pair(tmp_path) as pair:
        await create(pair.a, "t")
        await settle(pair)
        service: StandbyService = pair.a.node(1).standbys
        monkeypatch.setattr(service._reader, "_cursors", RecentCursors())
        await pair.a.produce("t", 0, make_rows(1))
        report = await pair.carry()
        assert (report.offset_count, report.is_exact) == (1, True)


async def test_status_fails_while_nothing_is_being_copied(tmp_path, monkeypatch):
    async with standby_pair(tmp_path) as pair:
        await pair.start()
        assert (await pair.run_command("status")).return_value == 1
        await pair.check_equal()
        assert (await pair.run_command("status")).return_value == 0
        pair.b.skipped_ms += standby_report.SILENCE_MS
        status = await pair.run_command("status")
        assert (status.return_value, "Nothing is being copied" in status.output) == (1, True)
        assert (await pair.run_command("status", http=pair.a)).return_value == 0
