"""Worker of `make fuzz`: print one JSON line per seed with the seed, the CPU seconds and the mismatches.

python -m tests.fuzz.worker MODULE FIRST_SEED DURATION_S [SEEDS_MAX]
"""

import importlib.util
import json
import sys
import time
from itertools import count, islice
from pathlib import Path
from types import ModuleType

from tests.fuzz.cases import differences


def main(path: str, first_seed: str, duration_s: str, seeds_max: str = "") -> None:
    compiled = load(Path(path))
    end = time.monotonic() + float(duration_s)
    for seed in islice(count(int(first_seed)), int(seeds_max) if seeds_max else None):
        before_s = time.process_time()
        mismatches = list(differences(seed, compiled))
        print(json.dumps([seed, round(time.process_time() - before_s, 3), mismatches]), flush=True)
        if time.monotonic() >= end:
            break


def load(path: Path) -> ModuleType:
    spec = importlib.util.spec_from_file_location("_kernel", path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


if __name__ == "__main__":
    main(*sys.argv[1:])
