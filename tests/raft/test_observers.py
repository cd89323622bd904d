"""Subscriptions."""

from unittest.mock import AsyncMock

from raft.observers import AsyncObservers, Observers


def test_an_observer_that_unsubscribes_during_a_call_does_not_hide_the_next():
    observers, seen = Observers(), []
    unsubscribe = observers.subscribe(lambda number: (seen.append(-number), unsubscribe()))
    observers.subscribe(seen.append)
    observers(1)
    observers(2)
    assert seen == [-1, 1, 2]


async def test_awaited_observers_respond_in_the_order_of_their_subscription():
    observers = AsyncObservers()
    assert (bool(observers), await observers()) == (False, [])
    for result in "ab":
        observers.subscribe(AsyncMock(return_value=result))
    assert (bool(observers), await observers()) == (True, ["a", "b"])
