"""Switches, promotions and rejoins, and the mistakes that must not harm a primary."""

import pytest

from sharding.api.standbys import FollowMode
from tests.support.standby_pair import get_url, read_all, standby_pair
from timesplit.errors import TimesplitError

from .test_rounds import create, make_rows


async def fill(pair, *names):
    for name in names:
        await create(pair.primary, name)
        await pair.primary.produce(name, 0, make_rows(1, 2))
    await pair.check_equal()


async def test_a_switch_there_and_back_needs_no_new_copy(tmp_path):
    async with standby_pair(tmp_path) as pair:
        await fill(pair, "t")
        ids = [nodes.node(1).topics.get("t").topic_id for nodes in (pair.a, pair.b)]
        for time in (3, 4):
            await pair.primary.produce("t", 0, make_rows(time))
            await pair.switch()
            assert (pair.primary.node(1).standbys.role.is_standby, (await pair.describe()).is_exact) == (False, True)
        assert [nodes.node(1).topics.get("t").topic_id for nodes in (pair.a, pair.b)] == ids
        assert [row.offset for row in (await pair.b.read_log("t", 1))[0][2]] == [0, 1, 2, 3]


async def test_a_rejoin_lists_the_lost_records_and_deletes_them_only_on_request(tmp_path):
    async with standby_pair(tmp_path) as pair:
        await fill(pair, "kept", "ahead")
        await pair.a.produce("ahead", 0, make_rows(3))
        preview = await pair.run_command("promote")
        assert (preview.return_value, pair.b.node(1).standbys.role.is_standby) == (1, True)
        assert "continue exactly once" in (await pair.run_command("promote", "--force")).output
        with pytest.raises(TimesplitError, match="no longer a standby"):
            await pair.carry()
        with pytest.raises(TimesplitError, match="has been promoted"):
            await pair.start()

        pair.swap()
        for name in ("kept", "ahead"):
            await pair.b.produce(name, 0, make_rows(8, 9))
        with pytest.raises(TimesplitError, match="Add --rejoin"):
            await pair.start()
        await pair.start(FollowMode.REJOIN)
        report = await pair.catch_up()
        assert [*report.problems] == ["ahead"]
        assert "offset 2 of partition 0" in report.problems["ahead"].text
        assert await read_all(pair.a, ["kept"]) == await read_all(pair.b, ["kept"])
        assert len((await pair.a.read_log("ahead", 1))[0][2]) == 3
        assert (await pair.run_command("status")).return_value == 1

        await pair.start(discard=["ahead"])
        await pair.check_equal()


@pytest.mark.parametrize("is_following", [False, True])
async def test_swapped_addresses_change_nothing(tmp_path, is_following):
    async with standby_pair(tmp_path) as pair:
        await create(pair.a, "t")
        if is_following:
            await pair.check_equal()
        for words in ["run", "--once"], ["run", "--once", "--rejoin"], ["switch"]:
            # Before the first copy, `switch` cannot know which of two primaries is meant to be the standby.
            step = "standby run" if words == ["switch"] and not is_following else "order of the addresses"
            with pytest.raises(TimesplitError, match=step):
                await pair.run_command(*words, get_url(pair.b), http=pair.a)
            assert not pair.a.node(1).standbys.role.is_standby
            await pair.a.produce("t", 0, make_rows(1))
