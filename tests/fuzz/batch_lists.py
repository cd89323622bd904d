"""Fuzz cases for `list_batches`: the C kernel and Python must list the same batches of damaged spans."""

import random
from collections.abc import Iterator
from contextlib import suppress
from types import ModuleType

import numpy as np

from store.encoding.compression import Compression
from store.model.byte_spans import Spans, make_spans
from store.records.batch_lists import list_batches
from store.records.batches import build_plain
from tests.fuzz.produce_messages import INT64S, Copy, compare_twins, make_batch


def listing_differences(rng: random.Random, compiled: ModuleType, copy_exact: Copy) -> Iterator[str]:
    for _ in range(30):
        data, starts, ends = make_spans([_make_span(rng) for _ in range(rng.randrange(6))])
        subject = f"spans from {starts} to {ends} of {data.hex()}"
        yield from compare_twins(compiled, subject, _list_rows, Spans(copy_exact(data), starts, ends))
        # Spans outside of the data may raise an error, but must not trip a sanitizer.
        edges = np.array(rng.choices((*INT64S, len(data), len(data) + 1), k=4), np.int64)
        with suppress(ValueError):
            compiled.list_batches(copy_exact(data), edges[:2], edges[rng.choice((2, 2, 3)) :])


def _make_span(rng: random.Random) -> bytes | None:
    """Join an intact batch, whose length decides how its CRC is computed, and some that may be damaged."""
    intact = build_plain([5], [None], [rng.randbytes(rng.randrange(700))], Compression.NONE)
    batches = [intact, *(make_batch(rng) for _ in range(rng.randrange(4)))]
    rng.shuffle(batches)
    joined = b"".join(batches)
    return rng.choice((joined, joined, joined, joined[:-1], joined[: rng.randrange(len(joined))], b"", None))


def _list_rows(spans: Spans) -> list[list[int]]:
    return list_batches(spans).rows.tolist()
