"""Frames of a single lz4 block, which bypass the frame decoder."""

import random

import cramjam

from store.encoding import compression
from store.encoding.compression import LZ4_PLAIN_HEADER, Compression, decompress
from store.errors import BatchError
from tests.support.damage import damaged


def make_frame(block):
    return LZ4_PLAIN_HEADER + len(block).to_bytes(4, "little") + block + bytes(4)


def read(frame, limit_bytes):
    try:
        return bytes(decompress(Compression.LZ4, memoryview(frame), limit_bytes))
    except BatchError as error:
        return type(error)


def test_a_single_block_gives_the_result_of_the_frame_decoder(monkeypatch):
    draw, cases = random.Random(1), []
    for size in (1, 20, 1_000, 65_536, 65_537):
        data = (draw.randbytes(50) * size)[:size]
        block, sized = (bytes(cramjam.lz4.compress_block(data, store_size=one)) for one in (False, True))
        assert compression._try_single_block(make_frame(block), size) == (data if size <= 65_536 else None)
        cases += [(make_frame(block), size), (make_frame(block), size - 1), (make_frame(sized), 1 << 20)]
        cases += [(make_frame(damaged(draw, block)), 1 << 20) for _ in range(50)]
        cases += [(damaged(draw, make_frame(block)), 1 << 20) for _ in range(50)]
    found = [read(*case) for case in cases]
    monkeypatch.setattr(compression, "_try_single_block", lambda *_: None)
    assert found == [read(*case) for case in cases]
