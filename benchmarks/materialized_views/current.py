"""The cost of `__current`, compared with separate queries of the stored rows and of the open window."""

from statistics import median
from timeit import repeat
from urllib.parse import urlencode

from benchmarks.against_questdb import check_equal, load_ours
from benchmarks.mix.dashboards import run_sql
from benchmarks.runner.nodes import start_node
from benchmarks.runner.results import number, table
from benchmarks.workloads.query_workloads import START_MS, make_trades
from store.model.timestamps import format_timestamp_ms

from .backfill import CANDLES, MEDIANS, SPLIT_BYTES, STEP_MS


def measure_current(event_count: int, rounds: int) -> float:
    """Return the highest ratio of the times."""
    with start_node() as node:

        def measure_ms(*queries: str) -> float:
            paths = [f"/api/v1/sql?{urlencode({'q': one, 'format': 'arrow'})}" for one in queries]
            return 1_000 * median(repeat(lambda: [*map(node.get, paths)], number=1, repeat=4 * rounds))

        load_ours(workload := make_trades(event_count, STEP_MS), node, SPLIT_BYTES)
        open_ms = (START_MS + workload.length_ms - 2 * STEP_MS) // 60_000 * 60_000
        costs = dict[str, tuple[float, float]]()
        for view in (CANDLES, MEDIANS):
            view.create(node)
            view.verify(node, open_ms)
            columns, current = ", ".join(["began", view.key, *view.measures]), f'"{view.name}.__current"'
            shapes = {
                "all rows": f"SELECT {columns} FROM {{}}",
                "ten minutes": f"SELECT {columns} FROM {{}} WHERE began >= '{format_timestamp_ms(open_ms - 600_000)}'",
                "totals": f"SELECT {view.key}, sum({[*view.measures][-1]}) FROM {{}} GROUP BY ALL",
            }
            plain = view.format_query()
            check_equal(plain, run_sql(node, plain), run_sql(node, shapes["all rows"].format(current)), current)
            assert view.read_position_ms(node) == open_ms, "The last window is not open."
            rest = plain.replace(" GROUP BY", f" WHERE _ts >= '{format_timestamp_ms(open_ms)}' GROUP BY")
            for name, text in shapes.items():
                costs[f"{view.name}, {name}"] = (
                    measure_ms(text.format(view.name), rest),
                    measure_ms(text.format(current)),
                )
    rows = [[name, number(apart), number(own), f"{own / apart:.2f}"] for name, (apart, own) in costs.items()]
    print(table([f"{event_count:,} events", "Separately, ms", "__current, ms", "Ratio"], rows), end="\n\n", flush=True)
    return max(own / apart for apart, own in costs.values())
