"""The data formats with which one cluster may become a standby of another."""

import pytest

from raft.formats import CURRENT_RELEASE
from sharding.api.standby_roles import ClusterRole
from sharding.api.standbys import FollowMode, RoleDescription
from sharding.errors import InvalidRequestError
from sharding.standbys.roles import check_may_follow

LOWEST, HIGHEST = CURRENT_RELEASE.lowest, CURRENT_RELEASE.highest


def find_rejection(primary_format: int, standby_format: int) -> str | None:
    primary = RoleDescription("a", primary_format, ClusterRole())
    standby = RoleDescription("b", standby_format, ClusterRole())
    try:
        check_may_follow(standby, primary, FollowMode.RUN, is_empty=True)
    except InvalidRequestError as error:
        return str(error)
    return None


@pytest.mark.parametrize("primary_format", [LOWEST, HIGHEST])
def test_a_new_standby_follows_a_primary_of_every_supported_format(primary_format):
    assert find_rejection(primary_format, HIGHEST) is None


@pytest.mark.parametrize(("primary_format", "standby_format"), [(LOWEST - 1, HIGHEST), (HIGHEST, LOWEST)])
def test_a_primary_that_is_too_old_or_newer_than_its_standby_is_rejected(primary_format, standby_format):
    message = find_rejection(primary_format, standby_format)
    assert f"data format {primary_format}" in message
    assert "Upgrade" in message
