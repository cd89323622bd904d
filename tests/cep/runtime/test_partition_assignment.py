"""Assignment of partitions to workers is balanced and sticky."""

import random

from cep.kafka.clients import distribute_partitions


def test_assignments_are_balanced_and_few_partitions_move() -> None:
    rng = random.Random(4)
    had: dict[str, list[int]] = {"a": []}
    for _ in range(300):
        numbers = set(range(rng.choice([1, 3, 8, 30])))
        if len(had) > 1 and rng.random() < 0.4:
            del had[rng.choice(sorted(had))]
        if rng.random() < 0.6:
            had[f"m{rng.randrange(1_000)}"] = []
        found = distribute_partitions(numbers, had)
        assert sorted(number for own in found.values() for number in own) == sorted(numbers)
        counts = [len(own) for own in found.values()]
        assert max(counts) - min(counts) <= 1
        least = len(numbers) // len(found)
        for name, own in had.items():
            still = [number for number in own if number in numbers]
            assert len({*still} & {*found[name]}) >= min(len(still), least), (
                "a worker lost a partition that it could have kept"
            )
        had = found


def test_a_worker_gets_the_partitions_of_its_tables_regardless_of_the_balance() -> None:
    found = distribute_partitions({0, 1, 2, 3, 4}, {"a": [0, 1, 3], "b": [2, 4, ~0, ~1, ~2, ~9]})
    assert {name: sorted(own) for name, own in found.items()} == {"a": [3], "b": [0, 1, 2, 4]}


def test_a_partition_claimed_by_two_workers_goes_to_only_one() -> None:
    assert distribute_partitions({0, 1}, {"a": [0, 1], "b": [0, 1]}) == {"a": [0], "b": [1]}
