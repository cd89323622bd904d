"""A range is divided into consecutive parts within the limit, however its events are batched."""

from collections import Counter
from itertools import pairwise

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from query.deletions.limits import RangeDivider
from sharding.errors import InvalidRequestError
from store.model.events import TimeRange

SPAN = TimeRange(first_ms=-3, end_ms=20)


def divide(times, cuts, limit):
    divider = RangeDivider(SPAN, limit)
    for batch in np.split(np.array(sorted(times), np.int64), sorted(cuts)):
        divider.add(batch)
    return divider.list_parts()


@given(st.lists(st.integers(-3, 19), min_size=1, max_size=40), st.lists(st.integers(0, 40)), st.integers(1, 8))
def test_the_parts_cover_the_range_unless_one_millisecond_exceeds_the_limit(times, cuts, limit):
    if max(Counter(times).values()) > limit:
        with pytest.raises(InvalidRequestError, match="cannot be divided"):
            divide(times, cuts, limit)
        return
    parts = divide(times, cuts, limit)
    assert (parts[0].span.first_ms, parts[-1].span.end_ms) == (SPAN.first_ms, SPAN.end_ms)
    assert all(earlier.span.end_ms == later.span.first_ms for earlier, later in pairwise(parts))
    assert all(0 < part.event_count == sum(map(part.span.covers, times)) <= limit for part in parts)
