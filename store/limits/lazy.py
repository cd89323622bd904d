"""A cached property that holds no lock while it computes its value, and never replaces that value.

With `functools.cached_property`, threads that compute the value at the same time each get their own.
"""

from collections.abc import Callable
from typing import Generic, TypeVar

S = TypeVar("S")
T = TypeVar("T")


class lazy_property(Generic[S, T]):  # noqa: N801 - a decorator, like `property`
    """Computes an attribute on first use. Threads may compute it concurrently, and all get the first result."""

    def __init__(self, compute: Callable[[S], T]) -> None:
        self._compute = compute
        self._name = compute.__name__
        self.__doc__ = compute.__doc__

    def __get__(self, instance: S, owner: type | None = None) -> T:
        if instance is None:
            return self  # pyright: ignore[reportReturnType] - only introspection reads it from the class
        value = self._compute(instance)
        return vars(instance).setdefault(self._name, value)
