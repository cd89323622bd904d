"""Run a benchmark: `python -m benchmarks NAME [OPTION ...]`. With a name, `--help` gives its method and its options.

Nodes keep their data below TMPDIR. The exit code is 1 after an error or a wrong result, and 3 for a missed target.
"""

import importlib
import re
import resource
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from types import ModuleType

from .runner.interpreter import describe_interpreter
from .runner.options import parse_options

FOLDER = Path(__file__).parent
# Each of these modules has `OPTIONS` and `run(args)`.
BENCHMARKS = {
    **{path.stem: path for path in FOLDER.glob("[a-z]*.py")},
    **{path.parent.name: path for path in FOLDER.glob("*/benchmark.py")},
}


def load_benchmark(name: str) -> ModuleType:
    return importlib.import_module(".".join(BENCHMARKS[name].relative_to(FOLDER.parent).with_suffix("").parts))


def main(arguments: Sequence[str]) -> None:
    name, *options = arguments or ["--help"]
    if name in {"-h", "--help"}:
        print(__doc__)
        for name, path in sorted(BENCHMARKS.items()):
            summary = re.split(r": `|\.\s", path.read_text().lstrip('"'))[0]
            print(f"  {name:21}{summary}")
        return
    if name not in BENCHMARKS:
        sys.exit(f"There is no benchmark {name!r}. Choose from {', '.join(sorted(BENCHMARKS))}.")
    benchmark = load_benchmark(name)
    args = parse_options(name, benchmark, options)
    print(describe_interpreter(), flush=True)
    benchmark.run(args)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The exception stops the nodes.
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    try:
        main(sys.argv[1:])
    except KeyboardInterrupt:
        sys.exit("The benchmark was interrupted.")
