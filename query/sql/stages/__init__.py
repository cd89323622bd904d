"""The stages through which `service.py` takes a statement, in their order.

| Stage | Module | Result |
|---|---|---|
| Parse the text, and resolve its names | `analysis.py` | `AnalyzedStatement` |
| Let the store compute all of it, if it can | `direct_execution.py` | the result, or `Declined` |
| Find and authorize everything that it reads | `authorization.py` | `AuthorizedStatement` |
| Take the snapshots | `snapshots.py` | `OpenSources` |
| Resolve the undeclared fields | `resolution.py` | `ResolvedStatement` |
| Configure DuckDB's session | `session.py` | `ConfiguredSession` |
| Open a table for each name | `tables.py` | `OpenTables` |
| Run the passes, and start DuckDB | `execution.py` | `StartedStatement` |
| Stream the rows | `results.py` | `BatchedResult` |

A statement that is only described ends in `description.py` instead of the last three, and the query of a new
materialized view in `definition.py`. `explain_path.py` follows the last stage of an EXPLAIN. `retries.py` repeats
the stages for one of four reasons.

Each result is complete and immutable, with one exception: a copy of the syntax tree would need a new binding, so the
fields and the passes rewrite it in place. An `AnalyzedStatement` therefore goes through the later stages only
once.
"""
