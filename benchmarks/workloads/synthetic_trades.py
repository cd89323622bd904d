"""Synthetic trades, generated with vectorized operations. The same seed gives the same bytes.

One trade arrives per millisecond, round-robin across the partitions. A fifth of them are delayed by up to
`DELAY_MS_MAX`, so each tick leaves some events for the next one and none is late.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import ceil
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from store.model.blocks import Int64Array
from store.model.schema import Schema
from store.model.ticks import Tick
from store.runs.format import run_schema

SCHEMA: Final = Schema.of({"symbol": "string", "price": "double", "qty": "long", "is_buy": "boolean"}, ["price", "qty"])
START_MS: Final = 1_767_225_600_000
"""2026-01-01."""
DELAY_MS_MAX: Final = 200
SYMBOL_COUNT: Final = 500
CENTS_MAX: Final = 50_000
QTY_MAX: Final = 1_000

# A JSON value is concatenated from three parts. These arrays hold all variants of each part.
_SYMBOLS: Final = pa.array([f"S{number:03}" for number in range(SYMBOL_COUNT)])
_HEADS: Final = pa.array([f'{{"symbol":"{symbol}","price":' for symbol in _SYMBOLS])
_PRICES: Final = pa.array([str(cents / 100) for cents in range(CENTS_MAX)])
_TAILS: Final = pa.array([f',"qty":{qty},"is_buy":{word}}}' for qty in range(QTY_MAX) for word in ("false", "true")])


class TickEvents(NamedTuple):
    """The events that a tick has made final, in run order, with per-partition counts of final and waiting events.

    `waiting_firsts` is the lowest offset of the waiting events, or the tick's cut if there are none.
    """

    tick: Tick
    events: pa.RecordBatch
    counts: Sequence[int]
    waiting_counts: Sequence[int]
    waiting_firsts: Sequence[int]


@dataclass(frozen=True, slots=True, kw_only=True)
class Trades:
    """`count` events, with a tick after every `tick_events` of them. The last tick makes all of them final."""

    count: int
    seed: int = 1
    partition_count: int = 4
    tick_events: int = 1 << 17

    @property
    def tick_count(self) -> int:
        return ceil(self.count / self.tick_events)

    def ends(self, count: int) -> tuple[int, ...]:
        """Return the end offset of each partition after `count` events have arrived."""
        return tuple((count + self.partition_count - 1 - one) // self.partition_count for one in self._partitions)

    def ticked(self) -> Iterator[TickEvents]:
        """Yield every tick with its events, holding only one tick's events in memory."""
        waiting = np.zeros((6, 0), np.int64)
        for number, first in enumerate(range(0, self.count, self.tick_events), 1):
            end = min(first + self.tick_events, self.count)
            known = np.concatenate([waiting, self._generate_rows(first, end)], axis=1)
            watermark_ms = int(known[0].max()) if end == self.count else START_MS + end - DELAY_MS_MAX - 1
            is_final = known[0] <= watermark_ms
            final, waiting = known[:, is_final], known[:, ~is_final]
            # The events of each partition are already in offset order.
            final = final[:, np.argsort(final[0] * self.partition_count + final[1], kind="stable")]
            ends = self.ends(end)
            yield TickEvents(
                Tick(number, watermark_ms, ends),
                _to_run_batch(final),
                self._counts(final),
                self._counts(waiting),
                [int(waiting[2, waiting[1] == one].min(initial=ends[one])) for one in self._partitions],
            )

    def newest(self, count: int) -> pa.RecordBatch:
        """Return the next `count` events in arrival order, with timestamps after those of all ticked events."""
        rows = self._generate_rows(self.count, self.count + count)
        rows[0] += DELAY_MS_MAX
        return _to_run_batch(rows)

    @property
    def _partitions(self) -> range:
        return range(self.partition_count)

    def _counts(self, rows: Int64Array) -> list[int]:
        return np.bincount(rows[1], minlength=self.partition_count).tolist()

    def _generate_rows(self, first: int, end: int) -> Int64Array:
        """Return rows of timestamps, partitions, offsets, and the indexes of the three parts of each value."""
        rng, count, arrivals = np.random.default_rng([self.seed, first]), end - first, np.arange(first, end)
        delays = np.where(rng.random(count) < 0.2, rng.integers(0, DELAY_MS_MAX + 1, count), 0)
        symbols = rng.integers(0, SYMBOL_COUNT, count)
        cents = (rng.normal(10_000, 1_000, count).astype(np.int64) + 40 * symbols).clip(1, CENTS_MAX - 1)
        tails = rng.integers(0, len(_TAILS), count)
        partitions, offsets = arrivals % self.partition_count, arrivals // self.partition_count
        return np.stack([START_MS + arrivals - delays, partitions, offsets, symbols, cents, tails])


def _to_run_batch(rows: Int64Array) -> pa.RecordBatch:
    """Convert rows to the run format, as records without key, headers or producer id."""
    times, partitions, offsets, symbols, cents, tails = rows
    schema, count = run_schema(SCHEMA, is_late=False), len(times)
    parts = [
        variants.take(pa.array(codes)) for variants, codes in ((_HEADS, symbols), (_PRICES, cents), (_TAILS, tails))
    ]
    headers = schema.field("_headers").type
    known = {
        "_ts": pa.array(times).cast(schema.field("_ts").type),
        "_partition": pa.array(partitions.astype(np.int32)),
        "_offset": pa.array(offsets),
        "_key": pa.nulls(count, pa.binary()),
        "_value": pc.binary_join_element_wise(*parts, "").cast(pa.binary()),
        "_headers": pa.ListArray.from_arrays(
            pa.array(np.zeros(count + 1, np.int32)), pa.array([], headers.value_type), type=headers
        ),
        "_leader_epoch": pa.repeat(pa.scalar(0, pa.int32()), count),
        "_batch_attributes": pa.repeat(pa.scalar(0, pa.int16()), count),
        "symbol": _SYMBOLS.take(pa.array(symbols)),
        "price": pa.array(cents / 100),
        "qty": pa.array(tails // 2),
        "is_buy": pa.array(tails % 2 == 1),
    }
    columns = [known[one.name] if one.name in known else pa.repeat(pa.scalar(-1, one.type), count) for one in schema]
    return pa.RecordBatch.from_arrays(columns, schema=schema)
