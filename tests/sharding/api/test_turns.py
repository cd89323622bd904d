"""A lone user has a whole limit, and cannot close it to others."""

import asyncio

from sharding.api.turns import VIEWS, Places, Turns
from tests.support.polling import until_true


def take_all(places, user):
    return sum(places.try_take(user) for _ in range(200))


def test_a_full_limit_leaves_each_other_user_a_share_up_to_a_bound():
    places = Places(66)
    assert [take_all(places, user) for user in ("greedy", "other", "third")] == [66, 8, 8]
    assert sum(take_all(places, str(number)) for number in range(100)) == 2 * 66 + 2 - 82
    assert take_all(places, VIEWS) == 8


async def test_a_free_turn_goes_to_the_user_who_has_the_fewest():
    turns, running, ends = Turns(1), [], {}

    async def run(user, name):
        async with turns.take(user):
            running.append(name)
            await ends.setdefault(name, asyncio.Event()).wait()

    names = ["a1", "a2", "b1", "c1", "d1", "e1", "f1"]
    tasks = {name: asyncio.create_task(run(name[0], name)) for name in names}
    await until_true(lambda: len(turns.waiting) == 3)
    assert running == ["a1", "b1", "c1", "d1"]
    tasks["e1"].cancel()
    ends["b1"].set()
    await until_true(lambda: len(running) == 5)
    assert (running[-1], [*turns.waiting.values()]) == ("f1", ["a"])
    for task in tasks.values():
        task.cancel()
    await asyncio.wait(tasks.values())
    assert not turns.places.counts
    assert not turns.waiting
