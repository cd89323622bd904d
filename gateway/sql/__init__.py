"""SQL queries over live and historic events, executed by DuckDB in a worker process.

`service.py` is the entry point. It applies time pruning (`time_pruning.py`) and push-down to the store (`pushdown/`),
and `execution.py` is the executor. A statement that the store computes entirely never reaches DuckDB
(`direct_queries.py`), and its plan is cached (`plan_cache.py`).
"""
