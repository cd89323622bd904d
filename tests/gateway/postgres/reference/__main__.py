"""Record PostgreSQL's results, or compare generated statements or cells of the grid, and print where a node differs."""

import argparse
import re
from contextlib import ExitStack

from tests.support.postgresql_server import run_postgresql

from .generator import generate
from .grid import list_cells
from .grid_results import GRID, create_table, create_topic, iter_differences, list_round, record_cells
from .results import NAMES, iter_surprises, list_statements, run_statements, write_recording
from .servers import open_postgresql, run_node

parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
parser.add_argument("--record", nargs="+", choices=[*NAMES, GRID], default=[])
parser.add_argument("--cells", help="compare the cells of the grid that match this regular expression, one at a time")
parser.add_argument("--count", type=int, default=0, help="statements to generate")
parser.add_argument("--seed", type=int, default=1)
parser.add_argument("--depth", type=float, default=1.5, help="levels of nested expressions")
parser.add_argument("--port", type=int, help="use a running PostgreSQL with the locale C.UTF-8")
args = parser.parse_args()
with ExitStack() as stack:
    server = stack.enter_context(open_postgresql(args.port or stack.enter_context(run_postgresql())[0]))
    process, node = stack.enter_context(run_node())
    create_table(server)
    create_topic(process)

    if GRID in args.record:
        write_recording(GRID, record_cells(server, list_round(0)))
    for cell in list_cells():
        if args.cells and re.search(args.cells, str(cell)):
            for difference in iter_differences(node, record_cells(server, [cell])):
                print(*difference, sep=" | ", flush=True)

    batches = {name: list_statements(name) for name in args.record if name != GRID}
    batches[""] = generate(args.seed, args.count, args.depth)
    for name, statements in batches.items():
        results = [*run_statements(server, statements)]
        if name:
            write_recording(name, results)
        for surprise in iter_surprises(node, results):
            print(*surprise, sep=" | ", flush=True)
