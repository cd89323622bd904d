"""Seeded fuzz cases for the kernel's string tables, which are compared with their Python twin."""

from contextlib import suppress

import numpy as np
import pytest

from store import kernel
from store.model import dictionaries
from store.model.byte_spans import Spans, make_spans

PIECES = (b"", b"a", b"b", b"\0", "é".encode(), "\U0001f600".encode(), "\uffff".encode(), b"x" * 7, b"y" * 57)


def table_differences(rng, compiled, copy_exact):
    """Yield the mismatches between C and Python, and pass invalid arguments to C, which must not crash."""
    pieces, prefix = (*PIECES, *rng.choice(((), (b"\xff", b"\xc3")))), rng.choice((b"", b"https://example.org/"))

    def draw():
        return prefix + b"".join(rng.choices(pieces, k=rng.randint(0, 5)))

    texts = [None if rng.random() < 0.1 else draw() for _ in range(rng.choice((0, 3, 400)))]
    data, starts, ends = make_spans(texts)
    spans = Spans(copy_exact(data), starts, ends)
    rows = np.array(rng.choices(range(len(texts)), k=rng.choice((1, len(texts)))) if texts else [], np.intp)
    wanted = frozenset(["\ud800", *(draw().decode("utf-8", "surrogateescape") for _ in range(9))])
    options = rng.choice((np.int32, np.int64)), rng.random() < 0.3
    found = []
    with pytest.MonkeyPatch.context() as patch:
        for implementation in (compiled, None):
            patch.setattr(kernel, "compiled", implementation)
            found.append(_use_tables(spans, rows, wanted, *options))
    if found[0] != found[1]:
        yield f"strings {texts}, rows {rows}, {options}: {found}"
    table, codes = compiled.StringTable(), np.zeros(len(texts), np.int32)
    table.add_spans(*spans)
    wrong = (None, -1, b"abc", (), [], [1], ["\ud800"] * 9, codes[1:], codes - 1, codes + 999, starts + 9, table)
    for function, valid in (
        (compiled.StringTable().add, [table, codes, starts < 0]),
        (table.add, [table, codes, None]),
        (table.add_spans, spans),
        (table.sort_codes, [codes]),
        (table.find, ["a"]),
        (table.__getitem__, [0]),
        *((one, [table, codes, None]) for one in (compiled.expand_strings, compiled.hash_strings)),
    ):
        for at in range(len(valid)):
            with suppress(ValueError, TypeError, IndexError, BufferError):
                function(*valid[:at], rng.choice(wrong), *valid[at + 1 :])


def _use_tables(spans, rows, wanted, dtype, is_list):
    table, other = dictionaries.make_table(), dictionaries.make_table()
    column = dictionaries.encode_spans(table, [spans, spans])
    strings = list(table) if is_list else table
    codes, is_null = column.values[rows].astype(dtype)[::-1], (spans.starts < 0)[rows][::-1]
    offsets, data = dictionaries.expand_strings(strings, codes, is_null)
    hashes = dictionaries.hash_strings(strings, np.arange(len(table)))
    return (
        (column.values.tolist(), list(table), table[-3::-2], offsets.tolist(), data),
        dictionaries.measure_texts(strings, codes, is_null),
        dictionaries.add_strings(other, strings, codes, is_null).tolist(),
        dictionaries.add_strings(other, strings).tolist(),
        dictionaries.sort_codes(table, np.arange(len(table), dtype=dtype)).tolist(),
        dictionaries.find_members(wanted, strings, min(1, len(table)), len(table)),
        [list(other), len({*hashes.tolist()})],
    )
