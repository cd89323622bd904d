"""Attribute decoding cost of Avro and Protobuf, compared with JSON: `python -m benchmarks registry_values`.

Reports the minimum user time per value over all turns, on one thread. Values have at least seven fields, of which four
are declared.
"""

import argparse
import json
import resource
import tempfile
from pathlib import Path

from benchmarks.runner.options import option
from store.decoding.attributes import AttributeDecoder
from store.decoding.schema_cache import SchemaKind
from store.model.byte_spans import make_spans
from store.model.schema import Schema
from tests.support.decoding import decode_spans
from tests.support.registry_fixtures import TRADE, avro, prefix, protobuf, registered, serialized, trade_file

SCHEMA = Schema.of({"symbol": "string", "price": "double", "quantity": "long", "at": "timestamp"})
T0_S = 1_700_000_000
WRITER_SCHEMAS = {
    7: (SchemaKind.AVRO, json.dumps(TRADE), ()),
    8: (SchemaKind.PROTOBUF, serialized(trade_file()), ()),
}


OPTIONS = [
    option("--values", type=int, default=20_000, help="rounded down to thousands"),
    option("--turns", type=int, default=5),
]


def run(args: argparse.Namespace) -> None:
    with tempfile.TemporaryDirectory() as folder:
        known = registered(Path(folder), WRITER_SCHEMAS)
        for form in (as_json, as_avro, as_protobuf):
            written = [form(number) for number in range(1_000)]
            values = [make_spans(written * (args.values // 1_000))]
            spent = []
            for _ in range(args.turns):
                start = resource.getrusage(resource.RUSAGE_SELF).ru_utime
                _, unread_count = decode_spans(AttributeDecoder(SCHEMA, known), values)
                spent.append(resource.getrusage(resource.RUSAGE_SELF).ru_utime - start)
                assert unread_count == 0, "Some values could not be decoded."
            print(f"{form.__name__:12}{min(spent) / len(values[0].starts) * 1e6:6.1f} us per value")


def common_fields(number: int) -> dict[str, object]:
    return {"symbol": f"S{number % 100}", "quantity": number, "tags": ["a", "b"], "is_final": True}


def as_json(number: int) -> bytes:
    return json.dumps({**common_fields(number), "price": number / 4, "side": "BUY", "at": T0_S * 1_000}).encode()


def as_avro(number: int) -> bytes:
    return avro(TRADE, {**common_fields(number), "price": number / 4, "side": "BUY", "at": T0_S * 1_000_000})


def as_protobuf(number: int) -> bytes:
    more = {"price": {"value": number / 4}, "side": 0, "at": {"seconds": T0_S}}
    return prefix(8) + protobuf(trade_file(), "acme.Trade", {**common_fields(number), **more}, b"\x02\x02")
