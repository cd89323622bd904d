"""Histories of topics whose runs and packs are uploaded to an unreliable object store, and evicted from the nodes.

They extend the histories of `scale_out`, and keep their clients, cluster changes, faults and checkers.

| module | job |
|---|---|
| `plan` | draws the cluster, the topics' settings, the operations and the faults of a seed |
| `story` | runs the phases of a history; `RemoteScenario.simulate` is the entry point |
| `bucket` | the object store and its faults |
| `invariants` | checks after every step that no listed object and no retained record is lost |
| `operations` | changes the topics' settings, erases keys, and fetches |
| `tables` | a small stand-in for the job that writes Iceberg metadata |
| `directory_copy` | starts a copy of a node's data directory |
| `backlog` | describes the uploads and deletions that are still outstanding |
| `patches` | shortens the product's intervals |
| `schedules` | directed histories for failures that a random search would take too long to reach |
| `mutants` | plants bugs, each of which a history must find |
"""
