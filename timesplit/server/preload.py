"""Imports the modules that produce query results, so that the first query does not wait for them."""

from numpy import ma  # `np.unique` imports it at its first call.
from pyarrow import compute, parquet

from store.query import arrow_results

LOADED = (ma, compute, parquet, arrow_results)
