"""Python objects as the bounds of a time range."""

import numpy as np
import pytest

from timesplit.databases.time_arguments import format_time_argument
from timesplit.errors import InvalidArgumentError


def test_a_missing_numpy_time_is_an_invalid_bound():
    with pytest.raises(InvalidArgumentError, match=r"start.*NaT"):
        format_time_argument("start", np.datetime64("NaT", "ns"))
