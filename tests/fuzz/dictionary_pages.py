"""Fuzz cases for the kernel's decoders of dictionary-encoded Parquet columns."""

import random
from collections.abc import Callable, Iterator
from types import ModuleType

import numpy as np

from tests.support.damage import damaged


def dictionary_differences(
    rng: random.Random, compiled: ModuleType, copy_exact: Callable[[bytes], memoryview]
) -> Iterator[str]:
    """Decode codes and strings that are encoded here from the specification, and then damaged copies of them."""
    table = np.array([rng.randrange(-99, 99) for _ in range(rng.choice((1, 2, 5, 300)))], np.int32)
    width = rng.choice(((len(table) - 1).bit_length(), rng.randint(9, 32)))
    data, codes = bytes([width]), list[int]()
    for _ in range(rng.randint(1, 6)):
        length = rng.randint(1, 20)
        if rng.random() < 0.5:
            added = [rng.randrange(len(table))] * length
            data += bytes([length << 1]) + added[0].to_bytes(-(-width // 8), "little")
        else:
            added = [rng.randrange(len(table)) for _ in range(8 * length)]
            bits = sum(code << width * at for at, code in enumerate(added))
            data += bytes([length << 1 | 1]) + bits.to_bytes(width * length, "little")
        codes += added
    found = np.empty(rng.choice((len(codes), rng.randrange(len(codes)))), np.int32)
    if not compiled.dictionary_codes(copy_exact(data), table, found) or (found != table[codes[: len(found)]]).any():
        yield f"dictionary codes {data.hex()}: {found.tolist()}"
    if compiled.dictionary_codes(copy_exact(data), table, np.empty(len(codes) + 1, np.int32)):
        yield f"dictionary codes {data.hex()}: more than {len(codes)} are decoded"
    strings = [rng.randbytes(rng.choice((0, 1, 9))) for _ in range(rng.randrange(6))]
    plain = b"".join(len(one).to_bytes(4, "little") + one for one in strings)
    starts, ends = np.empty((2, len(strings)), np.int64)
    is_valid = compiled.plain_spans(copy_exact(plain), starts, ends)
    if not is_valid or [plain[start:end] for start, end in zip(starts, ends, strict=True)] != strings:
        yield f"plain strings {plain.hex()}: the strings differ"
    for _ in range(10):
        compiled.dictionary_codes(copy_exact(damaged(rng, data, 0)), table[: rng.choice((0, 1, 300))].copy(), found)
        compiled.plain_spans(copy_exact(damaged(rng, plain or b"\0", 0)), starts, ends)
