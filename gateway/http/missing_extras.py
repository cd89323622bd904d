"""The extras that the console's actions need, and which of them this node lacks."""

from importlib.util import find_spec
from typing import Final

from store.extras import describe_extra

EXTRA_MODULES: Final = {
    "excel": ("python_calamine",),
    "iceberg": ("pyiceberg",),
    "registry": ("avro", "grpc_tools", "jsonschema"),
    "sql": ("duckdb",),
}


def find_missing_extras() -> dict[str, str]:
    """Return installation advice by the name of each missing extra, without importing any of them."""
    return {name: describe_extra(name) for name, modules in EXTRA_MODULES.items() if not all(map(find_spec, modules))}
