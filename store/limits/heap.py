"""Returns freed memory to the operating system.

The C allocator keeps freed memory for reuse, which can be several hundred megabytes after a burst of events. glibc
releases it on `malloc_trim`. Other allocators release it by themselves, or not at all.
"""

import ctypes
import sys


def trim_heap() -> bool:
    """Release free memory of Arrow and the C allocator. Return whether `malloc_trim` exists and released any."""
    # pyarrow is loaded on first use. A module is in sys.modules, without its names, while another thread imports it.
    if (memory_pool := getattr(sys.modules.get("pyarrow"), "default_memory_pool", None)) is not None:
        memory_pool().release_unused()
    try:
        trim = ctypes.CDLL(None).malloc_trim
    except (AttributeError, OSError, TypeError):  # Not glibc. On Windows, `CDLL(None)` fails.
        return False
    return bool(trim(0))
