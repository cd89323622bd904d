"""Histories about edge sync: standalone edges deliver to a three-node cloud over an unreliable link.

Both sides are real nodes. Only the uplink is simulated, which takes the place of HTTPS.

| module | job |
|---|---|
| `plan` | draws the cloud, the edges and the faults of a seed |
| `story` | runs the phases of a history; `simulate_sync` is the entry point |
| `devices`, `link` | simulate the edges with their clocks and disk images; carry requests and responses |
| `writers`, `operators` | write records at an edge; erase, delete, skip, pause and resume there |
| `cloud`, `calls` | manage and read the cloud's topic; call into the event loop of a node |
| `model`, `checkers` | record what happened; decide whether it was right |
| `mutants` | plants the bugs that the checkers must find |
"""
