"""Decoding cost of flat and nested JSON attributes: `python -m benchmarks.json_fields [--against CHECKOUT]`.

Reports the median CPU time per record of many short turns, in which the cases alternate. `--against` also runs the
flat cases in another checkout, whose C extension must be built. Records have about 140 bytes and seven fields, of which
four are declared.
"""

import argparse
import json
import os
import random
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import cache, partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from store import kernel
from store.decoding.attributes import AttributeDecoder
from store.model.byte_spans import make_spans
from store.model.schema import Schema

ROOT = Path(__file__).parents[1]
FLAT = {"device": "string", "temp_c": "double", "battery": "long", "ts": "timestamp"}
NESTED = {
    "device": "string from device.id",
    "temp_c": "double from readings.temp_c",
    "battery": "long from readings.battery",
    "ts": "timestamp",
}


class Case(NamedTuple):
    declarations: dict[str, str]
    is_nested: bool
    batch_records: int = 5_000
    batches: int = 2


CASES = {
    "flat": Case(FLAT, is_nested=False),
    "flat, one attribute": Case({"ts": "timestamp"}, is_nested=False),
    "flat, one record a call": Case(FLAT, is_nested=False, batch_records=1, batches=200),
    "nested": Case(NESTED, is_nested=True),
    "nested, one as json": Case(NESTED | {"device": "json"}, is_nested=True),
}


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    options.add_argument("--against", type=Path, metavar="CHECKOUT")
    options.add_argument("--turns", type=int, default=100)
    options.add_argument("--worker", action="store_true", help=argparse.SUPPRESS)
    args = options.parse_args()
    if args.worker:
        serve()
        return
    pairs = [(name, ROOT) for name in CASES]
    pairs += [(name, args.against) for name, case in CASES.items() if args.against and not case.is_nested]
    spent_us: dict[tuple[str, Path], list[float]] = {pair: [] for pair in pairs}
    with ExitStack() as stack:
        workers = {folder: stack.enter_context(start_worker(folder)) for folder in {folder for _, folder in pairs}}
        for _ in range(args.turns):
            for name, folder in sorted(pairs):
                spent_us[name, folder].append(measure_us(workers[folder], name))
    print(f"{'us per record':26}{'here':>8}{'/ flat':>8}" + (f"{'other':>8}{'/ other':>9}" if args.against else ""))
    for name in CASES:
        here, other = spent_us[name, ROOT], spent_us.get((name, args.against))
        paired = "" if other is None else f"{median(other):8.3f}{median_ratio(here, other):9.2f}"
        print(f"{name:26}{median(here):8.3f}{median_ratio(here, spent_us['flat', ROOT]):8.2f}{paired}")


def median_ratio(turns: list[float], base_turns: list[float]) -> float:
    """Compare within each turn, because the machine's speed varies between turns."""
    return median(spent / base for spent, base in zip(turns, base_turns, strict=True))


def start_worker(checkout: Path) -> subprocess.Popen[str]:
    """Run this file with the modules of a checkout."""
    return subprocess.Popen(
        [sys.executable, "-P", __file__, "--worker"],
        env=os.environ | {"PYTHONPATH": str(checkout.resolve())},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )


def measure_us(worker: subprocess.Popen[str], name: str) -> float:
    assert worker.stdin is not None
    assert worker.stdout is not None
    print(name, file=worker.stdin, flush=True)
    if not (line := worker.stdout.readline()):
        sys.exit("A worker stopped. Its error is above.")
    return float(line)


def serve() -> None:
    """Measure each case that is named on stdin."""
    if kernel.compiled is None:
        sys.exit(f"The C extension is not built or is disabled in {Path(kernel.__file__).parents[1]}.")
    for line in sys.stdin:
        case, decode = CASES[line.strip()], prepare(line.strip())
        before_s = time.thread_time()
        for _ in range(case.batches):
            decode()
        print((time.thread_time() - before_s) / (case.batches * case.batch_records) * 1e6, flush=True)


@cache
def prepare(name: str) -> Callable[[], object]:
    case, source = CASES[name], random.Random(42)
    values = [make_value(number, source, is_nested=case.is_nested) for number in range(case.batch_records)]
    decoder = AttributeDecoder(Schema.of(case.declarations))
    if hasattr(decoder, "decode_records"):
        decode = partial(decoder.decode_records, [make_spans(values)], None, None)
    else:
        decode = partial(decoder.decode_spans, [make_spans(values)])  # an older checkout
    assert all(column.is_null is None for column in decode()[0].values())
    return decode


def make_value(number: int, source: random.Random, *, is_nested: bool) -> bytes:
    device, site = f"sensor-{source.randrange(100):03}", source.choice(("berlin", "lisbon"))
    readings = {"temp_c": round(source.uniform(-5, 35), 2), "humidity": 40.5, "battery": source.randrange(100)}
    rest = {"ts": 1_766_700_000_000 + number, "is_charging": False}
    if is_nested:
        return json.dumps({"device": {"id": device, "site": site}, "readings": readings} | rest).encode()
    return json.dumps({"device": device, "site": site} | readings | rest).encode()


if __name__ == "__main__":
    main()
