"""The order in which channels get their turn."""

import asyncio

import pytest

from sharding.sync.delivery_slots import OVERDUE_S, DeliverySlots

pytestmark = pytest.mark.virtual_time


async def list_turns(waiters, *, held_s=1.0, cancelled=None):
    """Queue (topic, watermark) pairs behind a delivery that holds the only slot, and return them in their turns."""
    slots, turns = DeliverySlots(1, 1), []

    async def deliver(waiter):
        async with slots.hold(*waiter):
            turns.append(waiter)

    async with slots.hold(b"first", 0):
        tasks = [asyncio.create_task(deliver(one)) for one in waiters]
        await asyncio.sleep(held_s)
    if cancelled is not None:
        tasks[cancelled].cancel()
    await asyncio.wait(tasks, timeout=1)
    return turns


async def test_topics_take_turns_and_the_lowest_watermark_of_each_goes_first():
    turns = await list_turns([(b"a", 3), (b"a", 1), (b"a", 2), (b"b", 9), (b"b", 8)])
    assert turns == [(b"a", 1), (b"b", 8), (b"a", 2), (b"b", 9), (b"a", 3)]


async def test_overdue_channels_go_in_the_order_of_their_arrival():
    waiters = [(b"a", 3), (b"a", 1), (b"a", 2)]
    assert await list_turns(waiters, held_s=OVERDUE_S + 1) == waiters


@pytest.mark.parametrize("cancelled", [0, 1], ids=["granted", "waiting"])
async def test_a_cancelled_channel_passes_on_its_turn(cancelled):
    waiters = [(b"a", 1), (b"a", 2), (b"a", 3)]
    assert await list_turns(waiters, cancelled=cancelled) == [*waiters[:cancelled], *waiters[cancelled + 1 :]]
