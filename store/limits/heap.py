"""Controls when freed memory returns to the operating system.

The C allocator keeps freed memory for reuse, which can be several hundred megabytes after a burst of events. glibc
releases it on `malloc_trim`. Other allocators release it by themselves, or not at all.
"""

import ctypes
import os
import sys
from typing import Final

from .job_buffers import scale_buffer

# The parameter numbers of glibc's `mallopt`.
M_TRIM_THRESHOLD: Final = -1
M_MMAP_THRESHOLD: Final = -3
M_ARENA_MAX: Final = -8
REUSED_BLOCK_BYTES_MAX: Final = 32 << 20
KEPT_BYTES_MAX: Final = 64 << 20
BLOCK_DIVISOR: Final = 256


def keep_freed_memory() -> None:
    """Make glibc reuse large blocks until `trim_heap` is called, instead of faulting in new pages for each of them.

    These are the highest values that glibc's own adaptive thresholds can reach.
    """
    _set_thresholds(scale_buffer(REUSED_BLOCK_BYTES_MAX), scale_buffer(KEPT_BYTES_MAX))


def limit_freed_memory(bytes_max: int) -> None:
    """Keep the memory that each thread's allocators retain small compared with a node's limit.

    `trim_heap` reaches neither the top of another thread's glibc arena nor its heap in Arrow's allocator. Call this
    before pyarrow is imported.
    """
    if 0 < (block_bytes := bytes_max // BLOCK_DIVISOR) < REUSED_BLOCK_BYTES_MAX // 4:
        os.environ.setdefault("ARROW_DEFAULT_MEMORY_POOL", "system")
        limit_reused_blocks(block_bytes)


def limit_reused_blocks(block_bytes: int) -> None:
    """Make glibc map each block of at least this size separately, and unmap it as soon as it is freed."""
    _set_thresholds(block_bytes, 2 * block_bytes)


def limit_arenas(count: int) -> None:
    """Make threads share at most this many of glibc's arenas. Call this before many threads have started."""
    _set_option(M_ARENA_MAX, count)


def _set_thresholds(block_bytes: int, kept_bytes: int) -> None:
    _set_option(M_MMAP_THRESHOLD, block_bytes)
    _set_option(M_TRIM_THRESHOLD, kept_bytes)


def _set_option(parameter: int, value: int) -> None:
    try:
        libc = ctypes.CDLL(None)
        set_option, _ = libc.mallopt, libc.malloc_trim
    except AttributeError, OSError, TypeError:  # Not glibc.
        return
    set_option(parameter, value)


def trim_heap() -> bool:
    """Release free memory of Arrow and the C allocator. Return whether `malloc_trim` exists and released any."""
    # pyarrow is loaded on first use. A module is in sys.modules, without its names, while another thread imports it.
    if (memory_pool := getattr(sys.modules.get("pyarrow"), "default_memory_pool", None)) is not None:
        memory_pool().release_unused()
    try:
        trim = ctypes.CDLL(None).malloc_trim
    except AttributeError, OSError, TypeError:  # Not glibc. On Windows, `CDLL(None)` fails.
        return False
    return bool(trim(0))
