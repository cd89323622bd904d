"""Histories in which the nodes fill materialized views, with the real scheduler, steps, SQL service and DuckDB.

The rows depend on when each step ran. Each committed step is therefore taken from the Raft log, and its rows are
computed again in plain Python from the events between its two positions.

| module | job |
|---|---|
| `plan` | draws the cluster, the materialized views, the operations and the faults of a seed |
| `story` | runs the phases of a history; `MaterializedScenario.simulate` is the entry point |
| `views` | the queries, each in SQL and in Python |
| `services` | runs SQL and the scheduler on a simulated node |
| `producers`, `operations` | write late, repeated and transactional events; act as the operator |
| `model`, `checkers` | record what was committed; decide whether it was right |
| `corrections` | deletes random time ranges and refreshes others, and compares whole views with their queries |
| `mutants` | plants bugs, each of which a history must find |
"""
