"""A member that comes from another cluster cannot commit its position without joining."""

import pytest

from gateway.kafka.stale_positions import StalePositions
from sharding.errors import IllegalGenerationError, UnknownMemberError


def test_only_a_member_that_was_never_known_must_join_before_it_commits():
    positions = StalePositions()
    positions.note_group_error("g", 3, IllegalGenerationError())
    positions.note_group_error("g", -1, UnknownMemberError())  # A reset while the group has members.
    positions.check_commit("g", -1)

    positions.note_group_error("g", 3, UnknownMemberError())
    positions.check_commit("another", -1)
    with pytest.raises(UnknownMemberError):
        positions.check_commit("g", -1)

    positions.note_known_member()
    positions.note_group_error("g", 3, UnknownMemberError())  # Its session has expired.
    positions.check_commit("g", -1)
