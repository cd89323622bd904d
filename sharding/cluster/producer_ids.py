"""Producer id allocation. Each start of a node begins at a random id, and counts up (docs/decisions/0173).

A partition takes two producers with one id for a single one, and so drops the batches of one as retries. A producer may
outlive its cluster, so the ids must also differ from those of every other cluster, and of every copy of this one.
"""

from itertools import count
from random import Random
from typing import Final

FIRST_IDS: Final = range(1 << 48, (1 << 62) - (1 << 48))
"""Release 0.5 allocates lower ids, and `timesplit topics copy` uses those from 2^62 on."""


class ProducerIdAllocator:
    """Implements `ProducerIdsApi`."""

    def __init__(self, random: Random) -> None:
        self._ids = count(random.choice(FIRST_IDS))

    def allocate_producer_id(self) -> int:
        return next(self._ids)
