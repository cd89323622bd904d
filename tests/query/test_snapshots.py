"""The retry of a query after a damaged file."""

import pytest

from query.snapshots import retry_after_damage
from sharding.errors import NotReplicatedHereError
from store.errors import DamagedRunError


@pytest.mark.parametrize(("cause", "attempt_count"), [(DamagedRunError("0.parquet"), 2), (None, 1)])
async def test_a_query_is_started_again_once_and_only_after_damage(cause, attempt_count: int) -> None:
    attempts = []

    async def start() -> None:
        attempts.append(cause)
        raise NotReplicatedHereError("an intact file", (2,)) from cause

    with pytest.raises(NotReplicatedHereError):
        await retry_after_damage(start)
    assert len(attempts) == attempt_count
