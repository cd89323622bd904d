import numpy as np
import pytest

from store.encoding.arrow_buffers import find_nulls, from_numpy, to_numpy


@pytest.mark.parametrize("dtype", [np.bool_, np.int16, np.int32, np.int64, np.float64])
@pytest.mark.parametrize("start", [0, 3, 11, 20])
def test_a_slice_converts_back_with_zeros_for_nulls(dtype, start):
    values, is_null = (np.arange(20) % 5).astype(dtype), np.arange(20) % 9 == 1
    array = from_numpy(values, is_null).slice(start)
    assert array.to_pylist() == np.where(is_null, None, values)[start:].tolist()
    assert to_numpy(array).dtype == dtype
    assert to_numpy(array).tolist() == (values * ~is_null)[start:].tolist()
    assert find_nulls(array) is None if start > 19 else find_nulls(array).tolist() == is_null[start:].tolist()
