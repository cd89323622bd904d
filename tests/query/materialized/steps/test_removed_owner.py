"""What becomes of a materialized view when its owner is removed."""

import pytest

from query.materialized.errors import BlockedError
from sharding.access.interfaces import Mechanism, Operation
from sharding.access.users import derive_credential
from sharding.cluster.access_commands import RemoveCredential
from tests.query.materialized.test_service import ADMIN, ANN, BOB, wait_for_error
from tests.sharding.access.samples import acl
from tests.support.view_node import view_node

pytestmark = pytest.mark.virtual_time


QUERY = "SELECT _ts, n FROM t"


async def test_only_the_removal_of_its_owner_stops_a_view_until_it_is_replaced(tmp_path):
    async with view_node(tmp_path) as one:
        access = one.node.access
        await access.add_acls([ADMIN, acl("User:*", Operation.ALL, "*")])
        for mechanism in Mechanism:
            await access.set_credential("ann", mechanism, derive_credential("secret", mechanism, bytes(16)))
        await one.define(QUERY, "v", ANN)
        await one.define(QUERY, "certified", BOB)
        first, second = Mechanism
        await access.remove_credential("ann", first)
        await one.write((1, 1))
        await one.close_before(2)
        await one.catch_up()
        await access.remove_credential("ann", second)
        await one.write((2, 2))
        await one.close_before(3)
    async with view_node(tmp_path, one.time.clock) as one:
        await one.node.access.set_credential("ann", first, derive_credential("another", first, bytes(16)))
        with pytest.raises(BlockedError, match="User:ann"):
            await one.catch_up()
        await one.catch_up("certified")
        assert (await one.rows(), await one.rows(name="certified")) == ([(1, 1)], [(1, 1), (2, 2)])
        await one.define(QUERY, "v", BOB)
        await one.catch_up()
        assert (await one.rows(), await one.list_problems()) == ([(1, 1), (2, 2)], [])


async def test_a_removal_that_release_0_2_has_logged_stops_no_view_when_it_is_replayed(tmp_path):
    mechanism = Mechanism.SCRAM_SHA_256
    async with view_node(tmp_path) as one:
        await one.node.access.set_credential("ann", mechanism, derive_credential("secret", mechanism, bytes(16)))
        await one.define(QUERY, "v", ANN)
        await one.node.access._change(RemoveCredential("ann", mechanism))
    async with view_node(tmp_path, one.time.clock) as one:
        assert one.node.access.find_credential("ann", mechanism) is None
        await one.write((1, 1))
        await one.close_before(2)
        await one.catch_up()
        assert await one.rows() == [(1, 1)]


async def test_a_running_view_stops_when_its_owner_is_removed(tmp_path):
    async with view_node(tmp_path) as one:
        mechanism = Mechanism.SCRAM_SHA_256
        await one.node.access.set_credential("ann", mechanism, derive_credential("secret", mechanism, bytes(16)))
        await one.define(QUERY, "v", ANN)
        await one.close_before(2)
        one.views.scheduler.start()
        await one.time.until(lambda: one.node.materialized.list_led()["v"].position.has_started)
        await one.node.access.remove_credential("ann", mechanism)
        await wait_for_error(one, "User:ann")
        await one.time.until(lambda: one.node.materialized.list_led()["v"].position.is_blocked)
