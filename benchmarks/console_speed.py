"""Speed of the web console in Chromium: `python -m benchmarks console_speed [--data DATA] [--rounds 9]`.

The node serves 10,000,000 events from `benchmarks.large_topic`, or the existing directory `--data`. It measures:

- the time from navigation to the first plot, with empty browser caches;
- the time from choosing "all time" to the plot of all events;
- a scroll through 100,000 records: its longest frame, and how long rows were missing at the end.

A plot counts once it is painted. The node's share is the time spent waiting for responses, according to Resource
Timing, and the rest is the console's. CPU time is reported for the node and for the page's main thread, because other
programs disturb it less. The first load after a node start, for which the node opens its files, is reported separately.
"""

import argparse
import shutil
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import mean, median
from typing import NamedTuple

from playwright.sync_api import Browser, CDPSession, Page, sync_playwright

from benchmarks.large_topic import TOPIC, generate_topic
from benchmarks.runner.meters import own_cpu_s
from benchmarks.runner.nodes import start_node
from benchmarks.runner.options import option
from benchmarks.workloads.synthetic_trades import Trades
from tests.browser.conftest import CHROMIUM, FLAGS
from tests.support.server_process import NodeProcess

SCROLLED_ROWS = 100_000
FRAMES = 300

# `measure_paint` resolves once the plot after `before` is painted, with the total time and the time spent on requests.
PROBE = """
window.painted = (before, begun) => new Promise((done, fail) => {
  setTimeout(() => fail(new Error("no plot within a minute")), 60_000);
  const look = () => {
    const panel = document.querySelector("#tracks > .joins");
    if (!panel || panel === before) return;
    watching.disconnect();
    requestAnimationFrame(() => setTimeout(() => {
      const end = performance.now(), waits = performance.getEntriesByType("resource")
        .map((one) => [Math.max(begun, one.requestStart), Math.min(end, one.responseEnd || end)])
        .filter(([from, to]) => to > from).sort((a, b) => a[0] - b[0]);
      let awaited = 0, seen = begun;
      for (const [from, to] of waits) {
        awaited += Math.max(0, to - Math.max(from, seen));
        seen = Math.max(seen, to);
      }
      done([end - begun, awaited]);
    }));
  };
  const watching = new MutationObserver(look);
  watching.observe(document, { childList: true, subtree: true });
  look();
});
window.first = window.painted(null, 0);
"""

CHOOSE = """
(name) => {
  const before = document.querySelector("#tracks > .joins");
  performance.clearResourceTimings();
  const found = window.painted(before, performance.now());
  [...document.querySelectorAll("#ranges button")].find((one) => one.textContent === name).click();
  return found;
}
"""

SCROLL = """
async ([rows, frames]) => {
  const place = document.querySelector(".rows"), count = Number(place.getAttribute("aria-rowcount")) - 1;
  const height = (place.scrollHeight - place.clientHeight) * Math.min(1, rows / count), times = [];
  const frame = () => new Promise((done) => requestAnimationFrame(done));
  place.scrollTop = 0;
  let last = await frame();
  for (let n = 1; n <= frames; n++) {
    place.scrollTop = height * n / frames;
    const now = await frame();
    times.push(now - last);
    last = now;
  }
  while ([...place.querySelectorAll(".body [role=gridcell]")].some((one) => one.textContent === "…")) await frame();
  return [Math.max(...times), performance.now() - last, count];
}
"""


class PaintTiming(NamedTuple):
    """Milliseconds until a plot was painted."""

    taken: float
    awaited: float
    node_cpu: float
    page_cpu: float


def measure_paint(session: CDPSession, node: NodeProcess, action: Callable[[], Sequence[float]]) -> PaintTiming:
    def page_s() -> float:
        found = session.send("Performance.getMetrics")["metrics"]
        return next(one["value"] for one in found if one["name"] == "TaskDuration")

    before = own_cpu_s(node.pid), page_s()
    taken, awaited = action()
    return PaintTiming(taken, awaited, (own_cpu_s(node.pid) - before[0]) * 1e3, (page_s() - before[1]) * 1e3)


def format_timings(found: Sequence[PaintTiming]) -> str:
    total, awaited = median(one.taken for one in found), median(one.awaited for one in found)
    least, node, page = (
        min(one.taken for one in found),
        mean(one.node_cpu for one in found),
        mean(one.page_cpu for one in found),
    )
    return (
        f"median {total:,.0f} ms, of which {awaited:,.0f} ms waiting for the node; minimum {least:,.0f} ms; CPU:"
        f" node {node:,.0f} ms, console {page:,.0f} ms"
    )


def measure(browser: Browser, node: NodeProcess, rounds: int) -> None:
    address = f"http://{node.http}/#/stream?topic={TOPIC}&from=all"
    cold: list[PaintTiming] = []
    for number in range(rounds + 1):
        # A new context has empty caches.
        page = browser.new_context(viewport={"width": 1280, "height": 900}).new_page()
        page.set_default_timeout(60_000)
        page.add_init_script(PROBE)
        session = page.context.new_cdp_session(page)
        session.send("Performance.enable", {"timeDomain": "threadTicks"})

        def navigate(page: Page = page) -> Sequence[float]:
            page.goto(address)
            return page.evaluate("() => window.first")

        cold.append(measure_paint(session, node, navigate))
        if number < rounds:
            page.context.close()
    print(f"first load after the node's start: {format_timings(cold[:1])}", flush=True)
    print(f"cold load to the first plot: {format_timings(cold[1:])}", flush=True)

    splits = [one for one in node.get_json(f"/api/v1/topics/{TOPIC}/splits")["splits"] if one["count"]]
    count, first_ms = sum(one["count"] for one in splits), min(one["first_ms"] for one in splits)
    length_ms = max(one["last_ms"] for one in splits) - first_ms
    part = f"#/stream?topic={TOPIC}&from={first_ms}&to={first_ms + length_ms * SCROLLED_ROWS // count}"

    def choose_part() -> None:
        page.evaluate("(part) => { location.hash = part; }", part)
        page.wait_for_function("() => !document.querySelector('#range button').textContent.includes('all time')")
        page.wait_for_selector("#main[aria-busy=false]")
        page.wait_for_timeout(500)

    chosen: list[PaintTiming] = []
    for _ in range(rounds):
        choose_part()
        chosen.append(measure_paint(session, node, lambda: page.evaluate(CHOOSE, "all time")))
    print(f"choosing all time to the plot of {count:,} events: {format_timings(chosen)}", flush=True)

    choose_part()
    scrolled = [page.evaluate(SCROLL, [SCROLLED_ROWS, FRAMES]) for _ in range(rounds)]
    frames, missing = [one[0] for one in scrolled], [one[1] for one in scrolled]
    print(
        f"scroll through {scrolled[0][2]:,} records: longest frame {median(frames):,.0f} ms (worst"
        f" {max(frames):,.0f}); rows loaded after {median(missing):,.0f} ms (worst {max(missing):,.0f})"
    )


OPTIONS = [
    option("--data", type=Path, help="a data directory of benchmarks.large_topic"),
    option("--events", type=int, default=10_000_000, help="number of events to generate if --data is not given"),
    option("--rounds", type=int, default=9),
]


def run(args: argparse.Namespace) -> None:
    with tempfile.TemporaryDirectory() as folder:
        data = args.data or Path(folder) / "data"
        if args.data is None:
            generate_topic(data, Trades(count=args.events))
        with (
            start_node(data) as node,
            sync_playwright() as playwright,
            playwright.chromium.launch(executable_path=shutil.which(CHROMIUM), args=list(FLAGS)) as browser,
        ):
            measure(browser, node, args.rounds)
