"""Loads the optional C extension (sources in `native/`), which speeds up the store's hottest loops.

Each C function has a Python twin next to its call site that gives the same results. The Python code is the reference
implementation, and it produces the error messages. `compiled` is None, and only Python is used, if the extension was
not built or `TIMESPLIT_PURE=1` is set.
"""

import os

compiled = None
load_error: str | None = None
"""Why the extension could not be imported. It is None if the extension was switched off on purpose."""
if os.environ.get("TIMESPLIT_PURE") != "1":
    try:
        from . import _kernel
    except ImportError as error:
        load_error = str(error)
    else:
        compiled = _kernel
