"""How closely a timestamp attribute follows the event time in a set of events (docs/decisions/0115). Pure."""

from collections.abc import Iterable
from enum import IntEnum
from typing import Final, NamedTuple

import numpy as np

from .blocks import Block
from .events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN


class Agreement(IntEnum):
    """Each level implies the lower ones. Manifests store the numbers."""

    NONE = 0
    MILLISECOND = 1
    """Every event has a value, which is in the millisecond of its event time."""
    MINUTE = 2
    """No value leaves its minute when it is rounded to microseconds, as SQL's functions do."""
    SECOND = 3
    EXACT = 4


class TimeProfile(NamedTuple):
    """The agreement of an attribute, and inclusive bounds of its values."""

    agreement: Agreement = Agreement.EXACT
    first_ms: int = TIMESTAMP_MS_MAX
    last_ms: int = TIMESTAMP_MS_MIN


NO_TIMES: Final = TimeProfile()


def profile_times(blocks: Iterable[Block], name: str, cells_per_ms: int, known: TimeProfile = NO_TIMES) -> TimeProfile:
    """Add the events of some blocks to the profile of an attribute."""
    agreement, first_ms, last_ms = known
    for block in blocks:
        column = block.columns[name]
        cells = column.values.view(np.int64)
        cells = cells if column.is_null is None else cells[~column.is_null]
        if len(times := cells // cells_per_ms):
            first_ms, last_ms = min(first_ms, int(times.min())), max(last_ms, int(times.max()))
        if not np.array_equal(times, block.timestamps):
            agreement = Agreement.NONE
        elif (rest := cells - times * cells_per_ms).any():
            rounded = times[rest >= cells_per_ms - cells_per_ms // 2_000] + 1
            level = Agreement.MINUTE if (rounded % 60_000).all() else Agreement.MILLISECOND
            agreement = min(agreement, Agreement.SECOND if (rounded % 1_000).all() else level)
    return TimeProfile(agreement, first_ms, last_ms)
