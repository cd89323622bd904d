"""Membership in a sorted array. Unlike `np.isin`, a test does not sort the members again, which may be millions."""

import numpy as np

from .blocks import BoolArray, Int64Array


def mask_members(values: Int64Array, members: Int64Array) -> BoolArray:
    """Return a mask of the values that are among the ascending `members`."""
    if not len(members):
        return np.zeros(len(values), np.bool_)
    return members.take(members.searchsorted(values), mode="clip") == values
