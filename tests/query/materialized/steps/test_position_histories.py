"""Interleaves the transitions of a position with crashes, replacements, restores, losses and late events."""

import random
from copy import copy

import pytest
from msgspec.structs import replace

from query.materialized.steps import positions
from sharding.api.materialized import QueryKind
from tests.query.materialized.steps.position_model import LATENESS_MS, PARTITION_COUNT, StepOptions, World

KINDS = (QueryKind.ROW, QueryKind.DEDUPLICATION, QueryKind.WINDOW)
SMALL_STEP = StepOptions(width_ms=1, straggler_count=1, rows_per_ms_max=1)
STATES = ("partial_offsets", "resumed_offsets", "outdated", "refresh_count")
OPERATIONS = (
    ("step", SMALL_STEP),
    ("step", StepOptions(racing_event=(-4, 0))),
    ("step", StepOptions(racing_event=(-1, 1), crashes=True)),
    ("produce", -4, 1),
    ("close", 3),
    ("expire", 2),
    ("replace_query",),
    ("recreate_source",),
    ("restore",),
)


def draw_operation(rng):
    event = (rng.choice((-7, -3, -1, 0, 0, 0, 1, LATENESS_MS)), rng.randrange(PARTITION_COUNT))
    options = StepOptions(
        width_ms=rng.choice((1, 1, 100)),
        straggler_count=rng.choice((1, 100)),
        rows_per_ms_max=rng.choice((0, 1, 100)),
        racing_event=rng.choice((None, event)),
        crashes=rng.random() < 0.15,
    )
    weights = {
        ("step", options): 12,
        ("produce", *event): 10,
        ("close", rng.choice((1, 2, 5))): 5,
        ("expire", rng.choice((1, 4))): 1,
        ("replace_query",): 1,
        ("recreate_source",): 0.5,
        ("block",): 0.5,
        ("delete", rng.choice((2, 5, 9)), rng.choice((1, 4))): 1,
        ("refresh", rng.choice((2, 5, 9)), rng.choice((1, 4, 9))): 1.5,
        ("back_up",): 1.5,
        ("restore",): 1,
    }
    return rng.choices(list(weights), list(weights.values()))[0]


def apply(world, operation):
    name, *arguments = operation
    getattr(world, name)(*arguments)


def run_seeds(kind, seed_count):
    """Return the states that the histories have reached."""
    reached = set()
    for seed in range(seed_count):
        rng = random.Random(seed)
        world = World(kind)
        for _ in range(40):
            apply(world, draw_operation(rng))
            reached |= {name for name in STATES if getattr(world.position, name)}
            reached |= {name for name in ("gaps", "missed", "incomplete") if getattr(world.position, name).count}
        world.finish()
    return reached


def explore(world, depth):
    """Finish every history of `depth` further operations, and return their number."""
    if not depth:
        world.finish()
        return 1
    history_count = 0
    for operation in OPERATIONS:
        successor = copy(world)
        apply(successor, operation)
        history_count += explore(successor, depth - 1)
    return history_count


@pytest.mark.parametrize("kind", KINDS)
def test_every_short_history_accounts_for_each_event_once(kind):
    world = World(kind)
    for operation in (("produce", -4, 0), ("step", StepOptions()), ("produce", 0, 0), ("produce", 0, 1), ("back_up",)):
        apply(world, operation)
    world.produce(1, 0)
    world.close(3)
    assert explore(world, 3) == len(OPERATIONS) ** 3


@pytest.mark.parametrize("kind", KINDS)
def test_long_random_histories_account_for_each_event_once(kind):
    expected = {"gaps", "missed", "incomplete", "resumed_offsets", "outdated", "refresh_count"}
    if kind is not QueryKind.WINDOW:
        expected.add("partial_offsets")
    assert run_seeds(kind, 150) == expected


@pytest.mark.parametrize(
    ("transition", "faulty", "problem"),
    [
        ("cover_stragglers", lambda position, found: replace(position, offsets=found.offsets), "count of missed"),
        ("cover_part", lambda position, _: replace(position, partial_offsets=()), "will be read again"),
        ("record_losses", lambda position, *_: position, "is lost in silence"),
        ("extend_incomplete", lambda position, *_: position, "restore loses"),
        ("rebind", lambda position, _, ends: replace(position, offsets=ends, complete_before_ms=0), "moves back"),
    ],
)
def test_the_histories_find_a_planted_bug(monkeypatch, transition, faulty, problem):
    monkeypatch.setattr(positions, transition, faulty)
    with pytest.raises(AssertionError, match=problem):
        run_seeds(QueryKind.ROW, 150)
