"""Backups and the commands for topics and mirrors, on a standby and on a promoted one."""

import asyncio
import re

import pytest
from click.testing import CliRunner

import timesplit
from sharding.errors import StandbyError
from tests.support.standby_pair import get_url, read_all, standby_pair
from tests.support.view_node import SUMS, serve_views
from timesplit.backups.restore import restore
from timesplit.commands import mirror, topics
from timesplit.errors import TimesplitError
from timesplit.mirrors.promotion import promote_by_force
from timesplit.mirrors.target import MirrorTarget

from .test_rounds import REAL_TIME, commit, create, list_commits, make_rows


async def run(nodes, command, *words):
    arguments = [*words, "--http", get_url(nodes)]
    # A command keeps the help option of its first call, and other tests call it through the program.
    settings = {"standalone_mode": False, "catch_exceptions": False, "help_option_names": ["-h", "--help"]}
    result = await asyncio.to_thread(CliRunner().invoke, command, arguments, **settings)
    return result.output


@pytest.mark.parametrize("is_promoted", [False, pytest.param(True, marks=pytest.mark.evidence)])
async def test_a_backup_of_a_standby_restores_as_ordinary_topics(tmp_path, is_promoted):
    async with standby_pair(tmp_path) as pair, serve_views(pair.a.node(1), tmp_path / "a", REAL_TIME) as views:
        a, b, names = pair.a, pair.b, ["t", "v"]
        await views.create_source()
        await views.define(SUMS)
        await views.write((100, 1), (1_100, 2))
        await views.close_before(1_000)
        await views.catch_up()
        await commit(a, "g", ("t", 0, 1, ""))
        await pair.check_equal()
        if is_promoted:
            await pair.run_command("promote", "--force")
        await b.backup()
        for name in reversed(names):
            await a.node(1).topic_admin.delete_topic(name)
        await asyncio.to_thread(restore, a.client(), b.backup_storage, names, None, print)
        assert await read_all(a, ["t"]) == await read_all(b, ["t"])
        assert await list_commits(a, "g") == [("t", 0, 1, "")]
        assert [a.node(1).catalog.find_topic(name).mirror for name in names] == [None, None]
        await views.define(SUMS)
        await views.write((1_200, 5))
        await views.close_before(2_000)
        await views.catch_up()
        assert await views.rows() == [(0, 1), (1_000, 7)]


async def test_no_command_takes_a_copy_for_a_mirror_of_kafka(tmp_path):
    async with standby_pair(tmp_path) as pair:
        b = pair.b
        for name in ("t", "other"):
            await create(pair.a, name)
            await pair.a.produce(name, 0, make_rows(1))
        await pair.check_equal()
        assert (await b.http("GET", "/topics/t"))["is_standby"]
        assert (await b.http("GET", "/cluster"))["is_standby"]
        for words in (["list"], ["describe", "t"]):
            output = await run(b, topics.command, *words)
            assert "standby" in output
            assert not re.search("mirror|Kafka|is.standby", output)
        for command, words in [
            (topics.command, ["truncate", "t", "--yes"]),
            (topics.command, ["copy", "t", "other"]),
            (topics.command, ["copy", "t", "new"]),
            (mirror.command, ["promote", "--force", "--topics", "t", b.addresses[1][0]]),
        ]:
            with pytest.raises(TimesplitError, match="this cluster is a standby"):
                await run(b, command, *words)

        def check_connected():
            with timesplit.connect(get_url(b)) as database:
                assert all(topic.is_standby for topic in database.topics())
                with pytest.raises(StandbyError):
                    database.insert("t", [{"n": 1}])
                with pytest.raises(StandbyError):
                    database.create_topic("new")

        await asyncio.to_thread(check_connected)

        await pair.run_command("promote", "--force")
        assert not (await b.http("GET", "/topics/t"))["is_standby"]
        assert not re.search("mirror|Kafka", await run(b, topics.command, "describe", "t"))
        assert await asyncio.to_thread(promote_by_force, MirrorTarget(b.client()), re.compile(".*")) == []
        assert not (await b.http("POST", "/topics/t/erasures", {"key": "k1"})).get("was_mirrored")
