"""SQL queries over live and historic events, computed by the store or by DuckDB in a worker process.

`service.py` is the entry point, and shows a statement's way through the stages. Each package imports only those below
it in this list:

- `stages/` has one module for each stage.
- `passes/` checks and rewrites a statement's syntax tree, in the order of `passes/pipeline.py`.
- `sources/` has the tables that are more than a topic's attributes: undeclared fields, `__latest`, views and patterns.
- `pushdown/` translates a SELECT into a query of the store, and caches the plans of whole statements.
- `analysis/` says what expressions mean: the table of functions, types, and the lineage of columns.
- `binding/` resolves the names of tables and columns, also those of PostgreSQL's catalog.
- `engine/` runs DuckDB in a worker process, and talks to it.
- `syntax/` reads and builds SQL text and syntax trees.
"""
