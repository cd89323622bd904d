"""Initialization of our msgspec struct types before threads start, to avoid a crash in msgspec 0.22.

msgspec inspects a type when it is first decoded, and runs Python code while doing so. If another thread decodes the
same type meanwhile, it finds the type half initialized, and the process ends with a segmentation fault.
"""

from contextlib import suppress
from typing import Final

import msgspec

from ..package_layout import IS_CHECKOUT, LAYERS

# Beside an installed package, a module called `store` or `query` belongs to the program.
_OWN_PACKAGES: Final = frozenset(("timesplit", *LAYERS) if IS_CHECKOUT else ("timesplit",))
# A start calls `prepare_decoders` several times, and the types that cannot be decoded would be inspected each time.
_prepared_types: Final = set[type[msgspec.Struct]]()


def prepare_decoders() -> None:
    """Build a decoder for each of our struct types in the modules that have been imported so far.

    The types of an embedding program are left alone. They may refer to a class that is not defined yet, and a failed
    attempt would leave them half initialized.
    """
    pending: list[type[msgspec.Struct]] = [msgspec.Struct]
    while pending:
        struct_type = pending.pop()
        pending += struct_type.__subclasses__()
        if struct_type in _prepared_types:
            continue
        package = struct_type.__module__.partition(".")[0]
        if package in _OWN_PACKAGES:
            with suppress(Exception):  # a type that is never decoded
                msgspec.msgpack.Decoder(struct_type)
            _prepared_types.add(struct_type)
