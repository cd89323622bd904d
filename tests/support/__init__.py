"""Guide to the test doubles and fixtures. Use the first row that is enough for what the test claims.

| subject of the test | use | real parts |
|---|---|---|
| rules of the Raft core | `tests/simulation/cores` | only the core |
| one shard, its commands and ticks | `memory_group`, `stream_node` | the shard; the test decides what commits |
| time services on several nodes | `time_cluster` | shards and services; the test picks leaders and lagging replicas |
| a Raft group of any size | `tests/raft/doubles`, `raft_cluster` | Raft hosts; network, disks and clock are fake |
| complete nodes | `node_cluster` | all components and elections, with logs in memory and in virtual time |
| watermarks of complete nodes | `stream_cluster` | the same, with one stream and outages |
| sealing, packing, erasure, listeners | `time_node`, `time_nodes` | all but the network between nodes |
| data directories and joining | `wired_nodes` | all but the listeners |
| server processes | `server_process`, `server_cluster` | everything |
| remote storage | `memory_bucket` | all but the S3 client; the test injects faults |
| the S3 client, or processes with a bucket | `s3_servers`, `s3_proxy` | the client; moto, or SeaweedFS for evidence |
| upgrades | `next_commands`, or `next_release` for processes | everything but the additions of the next release |
| the container image | `image` | everything but the container engine |
| invariants under random faults | `tests/simulation` | nodes without their sockets; a seed decides the faults |

Every complete node comes from `wire_node`, with the doubles in `environments`. To change an interval, a limit or a job
runner, pass it by component, as in `node_cluster(components={"packing": {"check_ms": 5}})`.

Tests of the gateway alone use `fake_node` and `fake_stream` behind `kafka_listener` or `asgi`. An `async def` test
needs no marker (see `async_tests`). To control time, use `fake_clock` for code that is given a clock, and
the marker `virtual_time` (`virtual_loop`) for code that uses the event loop's time, also with real files. `services`
pauses a background service, and `settling` waits for elections, moves and replication.

A test that runs in real time must pass even if any process pauses at any point; `make shake` checks that. A test must
tolerate the state that earlier tests of its module left in shared fixtures, and must not depend on it.

In tests, no node of `node_cluster` or `server_process` is ever live for `balance_delay_ms`, so the partition manager
only repairs, however long a test takes. A test of balancing, draining or anti-affinity sets a shorter delay.
"""

FIXED_PLACEMENT_DELAY_MS = 2**31
