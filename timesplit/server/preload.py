"""Imports the modules that produce query results, so that the first query does not wait for them."""

from pyarrow import compute, parquet

from store.query import arrow_results

LOADED = (compute, parquet, arrow_results)
