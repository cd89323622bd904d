"""Admission cost of event time from the payload: `python -m benchmarks event_time`.

Reports the minimum CPU time per record over all turns, on one thread, for validating a produced batch without and with
`event.time.path`, and how much the stored batch grows. Values are nested JSON of about 150 bytes. It also reports
the cost for Avro and Protobuf values, and what the header of `event.time.keep.produced` adds to sealing.
"""

import argparse
import json
import random
import tempfile
import time
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from types import SimpleNamespace

from benchmarks import registry_values
from benchmarks.runner.options import option
from benchmarks.workloads import seal_jobs
from sharding.services.retimers import RegistrySchemas
from sharding.shards.admission import TopicPolicy, check_records
from sharding.shards.event_time_rules import EventTimeRule
from sharding.shards.retimer import Retimer
from sharding.shards.write_split import SplitState, WriteSplit
from store.decoding.schema_cache import NO_SCHEMAS
from store.encoding.compression import Compression
from store.records.batches import build_plain, locate_records, read_header, validate_batch
from store.records.retiming import retime_batch
from tests.support.registry_fixtures import registered

NOW_MS = 1_767_605_400_000
RECORDS_PER_TURN = {1_000: 10_000, 1: 200}


OPTIONS = [
    option("--turns", type=int, default=7),
    option("--path", default="ts", help="ts is RFC 3339 text, and at is a number of milliseconds"),
    option("--format", default="auto"),
    option("--sealed", type=int, default=50_000, help="records for the sealing cost of the header"),
]


def run(args: argparse.Namespace) -> None:
    configs = {"event.time.path": args.path, "event.time.format": args.format}
    checks = [
        partial(check_records, TopicPolicy.from_configs({})),
        make_check(configs),
        make_check({**configs, "event.time.keep.produced": "true"}),
    ]
    print(f"{'records':>7} {'codec':>7} {'without':>10} {'with':>10} {'size':>6} {'keep.produced':>14} {'size':>6}")
    for count, per_turn in RECORDS_PER_TURN.items():
        for codec in Compression:
            batch = memoryview(build_plain([NOW_MS] * count, [None] * count, make_values(count), codec))
            plain_us, with_us, kept_us = (
                measure(check, batch, per_turn // count, args.turns) / count for check in checks
            )
            grown, kept = (len(check(batch, validate_batch(batch)).content) / len(batch) - 1 for check in checks[1:])
            print(
                f"{count:7} {codec.name.lower():>7} {plain_us:7.2f} us {with_us:7.2f} us {grown:+6.0%}"
                f" {kept_us:11.2f} us {kept:+6.0%}"
            )

    with tempfile.TemporaryDirectory() as folder:
        lookup = SimpleNamespace(registered=registered(Path(folder), registry_values.WRITER_SCHEMAS))
        check = make_check({"event.time.path": "at"}, lookup)
        for form in (registry_values.as_avro, registry_values.as_protobuf):
            for count, per_turn in RECORDS_PER_TURN.items():
                values = [form(number) for number in range(count)]
                batch = memoryview(build_plain([NOW_MS] * count, [None] * count, values, Compression.NONE))
                retimed = check(batch, validate_batch(batch)).content
                assert set(locate_records(retimed).timestamps) == {registry_values.T0_S * 1_000}, "No time was read."
                with_us = measure(check, batch, per_turn // count, args.turns) / count
                print(f"{count:7} {form.__name__.removeprefix('as_'):>8} {with_us:17.2f} us")

    if args.sealed:
        for name, with_header in (("without", False), ("with", True)):
            print(f"Sealing {name} timesplit.produced: {measure_sealing(args.sealed, with_header):.2f} us per record")


def measure_sealing(count, with_header):
    written = []
    for batch in seal_jobs.written_batches(count, 1_000, Compression.NONE):
        header, records = read_header(batch), locate_records(batch)
        times = records.timestamps + 1
        written.append(bytes(retime_batch(header, records, times, int(times.max()), keeps_produced=with_header)))
    return min(seal_jobs.user_s(seal_jobs.seal, written) for _ in range(3)) / count * 1e6


def make_check(configs, lookup=None):
    schemas = RegistrySchemas(lookup or SimpleNamespace(registered=NO_SCHEMAS))
    retimer = Retimer(EventTimeRule.from_configs(configs), schemas, lambda: NOW_MS)
    split = WriteSplit(bytes(16), 0, 0, SplitState())
    return partial(retimer.check_records, TopicPolicy.from_configs(configs), split=split, leader_epoch=0)


def make_values(count):
    rng = random.Random(1)
    values = []
    for number in range(count):
        time_ms = NOW_MS - 7_200_000 + 1_250 * number + rng.randrange(1_000)
        value = {
            "ts": datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds"),
            "device": {"id": f"dev-{rng.randrange(100):02}"},
            "readings": {"temp_c": round(rng.gauss(20, 3), 2), "battery": rng.randrange(100)},
            "at": time_ms,
        }
        values.append(json.dumps(value).encode())
    return values


def measure(check, batch, repeats, turns):
    """Return the CPU time for one batch, in microseconds."""
    spent = []
    for _ in range(turns):
        start = time.process_time()
        for _ in range(repeats):
            check(batch, validate_batch(batch))
        spent.append(time.process_time() - start)
    return min(spent) / repeats * 1e6
