"""Generator of random trades for store tests, with nulls, invalid JSON, headers and late events."""

from dataclasses import dataclass

import numpy as np
import orjson
import pyarrow as pa

from store.model.blocks import Block
from store.model.events import Record
from store.model.schema import Schema
from store.runs.format import record_schema

SCHEMA = Schema.of(
    {"qty": "long", "price": "double", "symbol": "string", "is_buy": "boolean", "at": "timestamp"},
    ["qty", "price", "at"],
)


@dataclass(frozen=True, slots=True)
class Trade:
    """An event with the attributes that its value contains. None stands for null."""

    timestamp_ms: int
    partition: int
    offset: int
    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[str, bytes | None], ...]
    qty: int | None
    price: float | None
    symbol: str | None
    is_buy: bool | None
    at: int | None

    @property
    def sort_key(self) -> tuple[int, int, int]:
        return self.timestamp_ms, self.partition, self.offset

    def record(self) -> Record:
        return Record(self.offset, self.timestamp_ms, self.key, self.value, self.headers)


def make_trades(
    count: int, *, seed: int, partition_count: int = 3, late_ms: int = 200, step_ms: float = 1.0
) -> list[Trade]:
    """Generate trades in arrival order, with dense offsets per partition and mostly rising, often equal timestamps."""
    rng = np.random.default_rng(seed)
    next_offset = [0] * partition_count
    clock = (np.arange(count) * step_ms).astype(np.int64) + 1_700_000_000_000
    delays = np.where(rng.random(count) < 0.2, rng.exponential(max(late_ms, 1), count), 0).astype(np.int64)
    partitions = rng.integers(0, partition_count, count).tolist()
    events: list[Trade] = []
    for ts, partition in zip((clock - delays).tolist(), partitions, strict=True):
        offset = next_offset[partition]
        next_offset[partition] += 1
        events.append(make_trade(rng, ts, partition, offset))
    return events


def make_trade(rng: np.random.Generator, ts: int, partition: int, offset: int) -> Trade:
    qty, price, symbol, is_buy, at = (
        int(rng.integers(-(1 << 62), 1 << 62)) if rng.random() < 0.1 else int(rng.integers(-50, 50)),
        float(rng.normal(100, 30)),
        f"S{int(rng.zipf(1.5)) % 23}",
        bool(rng.random() < 0.5),
        ts + int(rng.integers(-5, 5)),
    )
    attributes = {"qty": qty, "price": price, "symbol": symbol, "is_buy": is_buy, "at": at}
    attributes = {name: value for name, value in attributes.items() if rng.random() > 0.07}
    kind = rng.random()
    if kind < 0.02:
        value, attributes = None, {}
    elif kind < 0.04:
        value, attributes = b"\xff not json", {}
    else:
        value = orjson.dumps(attributes)
    headers = (("trace", b"%d" % offset), ("none", None)) if rng.random() < 0.1 else ()
    key = None if rng.random() < 0.1 else (b"\xfe\x00" if rng.random() < 0.05 else f"k{offset % 7}".encode())
    names = ("qty", "price", "symbol", "is_buy", "at")
    return Trade(ts, partition, offset, key, value, headers, *(attributes.get(name) for name in names))


def in_order(events: list[Trade]) -> list[Trade]:
    return sorted(events, key=lambda event: event.sort_key)


def raw_batch(events: list[Trade]) -> pa.RecordBatch:
    """Convert trades to the Arrow batch that the run writer takes."""
    headers = [[{"key": key, "value": value} for key, value in event.headers] for event in events]
    count = len(events)
    return pa.RecordBatch.from_pydict(
        {
            "_ts": [event.timestamp_ms for event in events],
            "_partition": [event.partition for event in events],
            "_offset": [event.offset for event in events],
            "_key": [event.key for event in events],
            "_value": [event.value for event in events],
            "_headers": headers,
            "_producer_id": [-1] * count,
            "_producer_epoch": [-1] * count,
            "_sequence": [-1] * count,
            "_leader_epoch": [5] * count,
            "_batch_attributes": [0] * count,
        },
        schema=record_schema(is_late=False),
    )


def keep_row_groups(run, conditions) -> set[int]:
    return {*run.prune(range(run.group_count), conditions)}


def sort_keys(block: Block) -> list[tuple[int, int, int]]:
    return list(
        zip(block.timestamps.tolist(), block.partitions.tolist(), block.offsets.tolist(), strict=True),
    )


def column_values(block: Block, name: str) -> list[object]:
    column = block.columns[name]
    nulls = [False] * len(column) if column.is_null is None else column.is_null.tolist()
    cells, strings = zip(column.values.tolist(), nulls, strict=True), column.dictionary
    return [None if is_null else value if strings is None else strings[value] for value, is_null in cells]
