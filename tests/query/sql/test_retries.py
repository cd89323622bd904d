"""A statement is repeated once for each reason."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, patch

import pytest

from query.sql.engine.extra_threads import ExtraThreads
from query.sql.stages.retries import Retries
from sharding.errors import NotReplicatedHereError
from store.errors import DamagedRunError


def make_damage():
    error = NotReplicatedHereError("t", [2])
    error.__cause__ = DamagedRunError("damaged")
    return error


def make_result(*warnings):
    return SimpleNamespace(meta=SimpleNamespace(warnings=warnings), batches=AsyncMock(), schema=None)


async def run(*outcomes):
    context = SimpleNamespace(node=None, engine=SimpleNamespace(connected={}, extra_threads=ExtraThreads(0)))
    with patch("query.sql.stages.retries.try_widen", AsyncMock(return_value=True)):
        return await Retries(context, None, is_announced=False, is_step=False).run(AsyncMock(side_effect=outcomes))


async def test_the_same_reason_does_not_count_twice():
    with pytest.raises(NotReplicatedHereError):
        await run(make_damage(), make_damage(), make_result())


async def test_a_widened_statement_may_meet_damage_again_but_does_not_widen_again():
    narrow, wide = make_result("mistyped"), make_result("mistyped")
    assert await run(make_damage(), narrow, make_damage(), wide) is wide
    assert (narrow.batches.aclose.await_count, wide.batches.aclose.await_count) == (1, 0)
