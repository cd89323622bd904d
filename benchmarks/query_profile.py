"""CPU profile of a query over history: `python -m benchmarks.query_profile DATA`.

An in-process node serves aggregate queries over HTTP, each for a random tenth of the history from
`benchmarks.large_topic`. Two profiles are printed in CPU time per query: one for the event loop, and one for the
threads that read and encode. Profiling inflates the cost of small functions, so the totals are measured without it.
"""

import argparse
import asyncio
import cProfile
import io
import pstats
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from threading import get_ident
from typing import Final, NamedTuple

import anyio
import anyio.to_thread
import numpy as np
import uvloop

from benchmarks.large_topic import TOPIC
from benchmarks.queries import Connection, aggregate_query
from raft.interfaces import GroupId
from store.model.events import TimeRange
from timesplit.assembly.wiring import open_directory, wire_node
from timesplit.config.settings import Settings
from timesplit.server.listeners import Listeners

WARM: Final = 10
QUERY_MODULES: Final = frozenset(("sharding.streams.stream", "gateway.http.result_formats"))


class Usage(NamedTuple):
    cpu_s: float
    taken_s: float


class ThreadMeter:
    """Measures or profiles the CPU time that worker threads spend on queries."""

    def __init__(self) -> None:
        self.profiles: defaultdict[int, cProfile.Profile] = defaultdict(lambda: cProfile.Profile(time.thread_time))
        self.is_profiled = False
        self.used_s = 0.0

    def wrap(self, work: Callable[..., object]) -> Callable[..., object]:
        def run(*given: object) -> object:
            start = time.thread_time()
            try:
                return self.profiles[get_ident()].runcall(work, *given) if self.is_profiled else work(*given)
            finally:
                self.used_s += time.thread_time() - start

        # The node's background work is not counted.
        return run if getattr(work, "__module__", None) in QUERY_MODULES else work


async def measure(data: Path, count: int, line_count: int) -> None:
    failed: list[Exception] = []

    def on_failure(_group: GroupId | None, error: Exception) -> None:
        failed.append(error)

    settings = Settings(data=str(data), kafka="127.0.0.1:0", http="127.0.0.1:0")
    wired = wire_node(settings, open_directory(settings), on_failure)
    listeners, threads = Listeners(settings), ThreadMeter()
    run_sync = anyio.to_thread.run_sync
    anyio.to_thread.run_sync = lambda work, *given, **named: run_sync(threads.wrap(work), *given, **named)
    try:
        await wired.start()
        host, port = (await listeners.open(wired)).http
        await listeners.wait_until_serving()
        splits = await wired.node.streams.get(TOPIC).describe_splits()
        times = [ms for one in splits if one.state == "historic" for ms in (one.first_ms, one.last_ms)]
        history = TimeRange(first_ms=min(times), end_ms=max(times) + 1)
        connection, query, rng = Connection(f"{host}:{port}"), aggregate_query(0.1), np.random.default_rng(1)

        def run_queries(query_count: int) -> None:
            length_ms = (history.end_ms - history.first_ms) // 10
            for first_ms in rng.integers(history.first_ms, history.end_ms - length_ms, query_count).tolist():
                connection.execute(query, TimeRange(first_ms=first_ms, end_ms=first_ms + length_ms))

        await asyncio.to_thread(run_queries, WARM)
        idle = await measure_loop(asyncio.sleep(1))
        threads.used_s = 0.0
        querying = await measure_loop(asyncio.to_thread(run_queries, count))
        loop_ms = (querying.cpu_s - idle.cpu_s / idle.taken_s * querying.taken_s) / count * 1e3
        threads_ms = threads.used_s / count * 1e3
        print(f"CPU per query: {loop_ms:.2f} ms in the event loop, {threads_ms:.2f} ms in threads", flush=True)
        threads.is_profiled, loop = True, cProfile.Profile(time.thread_time)
        loop.enable()
        await asyncio.to_thread(run_queries, count)
        loop.disable()
        print("\nµs per query, with and without callees")
        for name, profiles in (("event loop", [loop]), ("threads", [*threads.profiles.values()])):
            print(f"\n{name}\n{format_profiles(profiles, count, line_count)}", flush=True)
    finally:
        anyio.to_thread.run_sync = run_sync
        await listeners.close()
        await wired.close()
    assert not failed, failed


async def measure_loop(work: Awaitable[object]) -> Usage:
    """Return the event loop's CPU time and the wall time while `work` runs."""
    cpu_s, start = time.thread_time(), time.perf_counter()
    await work
    return Usage(time.thread_time() - cpu_s, time.perf_counter() - start)


def format_profiles(profiles: Sequence[cProfile.Profile], query_count: int, line_count: int) -> str:
    """Format the functions with the highest cumulative time, one per line."""
    found = pstats.Stats(*profiles, stream=io.StringIO()).stats
    lines = [
        (with_all_s * 1e6 / query_count, own_s * 1e6 / query_count, calls / query_count, name)
        for name, (_, calls, own_s, with_all_s, _) in found.items()
    ]
    return "\n".join(
        f"{with_all:9.0f} {own:8.0f} {calls:6.1f} times  {'/'.join(Path(file).parts[-2:])}:{line} {name}"
        for with_all, own, calls, (file, line, name) in sorted(lines, reverse=True)[:line_count]
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", type=Path)
    parser.add_argument("--questions", type=int, default=300)
    parser.add_argument("--lines", type=int, default=60)
    args = parser.parse_args()
    uvloop.run(measure(args.data, args.questions, args.lines))


if __name__ == "__main__":
    main()
