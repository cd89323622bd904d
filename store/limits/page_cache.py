"""Reads that succeed only if they need not wait for the disk.

They call `preadv2` of the C library, because portable builds of Python, such as conda-forge's, lack `os.RWF_NOWAIT`.
"""

import ctypes
from typing import Final

RWF_NOWAIT: Final = 8

# A `struct iovec` is an address and a length.
_Vector = ctypes.c_size_t * 2
_preadv2 = getattr(ctypes.CDLL(None), "preadv64v2", None)
if _preadv2 is not None:
    _preadv2.argtypes = (ctypes.c_int, ctypes.c_void_p, ctypes.c_int, ctypes.c_int64, ctypes.c_int)
    _preadv2.restype = ctypes.c_ssize_t


def read_cached(file: int, count: int, start: int) -> bytes | None:
    """Return `count` bytes at position `start`, or None unless the system reports them all in its page cache."""
    if _preadv2 is None:
        return None
    if not count:
        return b""
    data = bytearray(count)
    vector = _Vector(ctypes.addressof(ctypes.c_char.from_buffer(data)), count)
    return bytes(data) if _preadv2(file, vector, 1, start, RWF_NOWAIT) == count else None
