"""Table join: each event gets the table row that was current at its time, compared with brute force."""

import random
from dataclasses import replace

import pytest

from cep.model.events import Event
from cep.operators.table_join import TableJoin
from tests.support.tiers import sampled

from .laws import check
from .test_interval_join import BY_CAR, events

KEYS = [b"a", b"b", "1", b"\xff", None]


def table_at(rows: list[Event], ms: int) -> dict[object, Event]:
    """Return the latest event of each record key at `ms`. Events without a key are all kept."""
    table: dict[object, Event] = {}
    for row in rows:
        if row[0] <= ms:
            key = row.key.decode(errors="replace") if isinstance(row.key, bytes) else row.key
            table.pop(key, None)
            table[row[3] if key is None else key] = row
    return table


def car_key(event: Event, name: str) -> tuple[type, object] | None:
    car = event.attributes.get(name)
    return (type(car), car) if isinstance(car, str | int) else None


@pytest.mark.parametrize("is_by_key", [True, False])
@pytest.mark.parametrize("seed", sampled(range(12), quick_count=4))
def test_each_event_gets_the_row_that_was_current_at_its_time(is_by_key: bool, seed: int) -> None:
    rng = random.Random(seed)
    lefts = events(rng, 0, "car")
    rows = [
        event._replace(key=rng.choice(KEYS), attributes={} if rng.random() < 0.3 else event.attributes)
        for event in events(rng, 1, "vehicle")
    ]
    expected: list[object] = []
    for left in lefts:
        table, car = table_at(rows, left[0]), car_key(left, "car")
        if is_by_key:
            row = table.get(str(car[1])) if car is not None else None
            expected.append(row.attributes.get("n") if row is not None else None)
        else:
            same = [row for row in rows if row[0] <= left[0] and car is not None and car_key(row, "vehicle") == car]
            is_there = bool(same) and same[-1] in table.values()
            expected.append(same[-1].attributes["n"] if is_there else None)
    pairing = replace(BY_CAR, right_by=()) if is_by_key else BY_CAR
    found = check(lambda: TableJoin(pairing), lefts, rows, seed=seed)
    assert [row.attributes.get("n_right") for row in found] == expected
    found = check(lambda: TableJoin(pairing, keeps_all=False), lefts, rows, seed=seed)
    assert [row.attributes["n_right"] for row in found] == [number for number in expected if number is not None]
