"""Record PostgreSQL's results for files of statements, or generate statements, and print where a node differs."""

import argparse
from contextlib import ExitStack

from tests.support.postgresql_server import run_postgresql

from .generator import generate
from .results import NAMES, iter_surprises, list_statements, run_statements, write_recording
from .servers import open_node, open_postgresql

parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
parser.add_argument("--record", nargs="+", choices=NAMES, default=[])
parser.add_argument("--count", type=int, default=0, help="statements to generate")
parser.add_argument("--seed", type=int, default=1)
parser.add_argument("--depth", type=float, default=1.5, help="levels of nested expressions")
parser.add_argument("--port", type=int, help="use a running PostgreSQL with the locale C.UTF-8")
args = parser.parse_args()
with ExitStack() as stack:
    server = stack.enter_context(open_postgresql(args.port or stack.enter_context(run_postgresql())[0]))
    node = stack.enter_context(open_node())
    batches = {name: list_statements(name) for name in args.record} | {"": generate(args.seed, args.count, args.depth)}
    for name, statements in batches.items():
        results = [*run_statements(server, statements)]
        if name:
            write_recording(name, results)
        for surprise in iter_surprises(node, results):
            print(*surprise, sep=" | ", flush=True)
