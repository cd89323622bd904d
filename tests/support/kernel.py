"""Imports the store's compiled C kernel, even if the environment disables its use."""

import importlib
import os
from types import ModuleType

import pytest

from store.decoding.path_tree import build_path_tree


def built_kernel() -> ModuleType:
    """Return the kernel. If it was not built, skip the test (the Python fallback is used), or fail in CI."""
    try:
        return importlib.import_module("store._kernel")
    except ImportError as error:
        if os.environ.get("CI"):
            pytest.fail(f"store._kernel was not built: {error}")
        pytest.skip("store._kernel was not built")


def plan_member(compiled: ModuleType, name: str, kind: str) -> object:
    """Return a plan for `compiled.extract` that reads one top-level member."""
    return compiled.plan_fields(build_path_tree([(name,)])[0], ((kind, 1, 1, 1000, -1),), ())
