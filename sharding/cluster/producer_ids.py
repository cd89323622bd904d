"""Producer id allocation. Each start of a node begins at a random id, and counts up (docs/decisions/0173).

A partition takes two producers with one id for a single one, and so drops the batches of one as retries. A producer may
outlive its cluster, so the ids must also differ from those of every other cluster, and of every copy of this one.
"""

from itertools import count
from random import Random
from typing import Final

FIRST_IDS: Final = range(1 << 48, (1 << 53) - (1 << 48))
"""Nodes of data format 11 allocate lower ids. A JSON client that reads numbers as doubles would round higher ones."""


class ProducerIdAllocator:
    """Implements `ProducerIdsApi`."""

    def __init__(self, random: Random) -> None:
        self._ids = count(random.choice(FIRST_IDS))

    def allocate_producer_id(self) -> int:
        return next(self._ids)
