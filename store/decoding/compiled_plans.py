"""Plans with which the C extension decodes Avro and Protobuf (`native/binary_fields.c`, docs/decisions/0101).

The extension *declines* a record that is damaged, unusual, or beyond its limits of size, depth and work. The Python
reader then decodes that record. Both give the same result for all others.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from .. import kernel
from ..model.blocks import Int64Array
from ..model.fields import AttributeType, Field, TimeUnit
from .content_columns import ENCODE, find_time_unit_ns, make_converter
from .lenient_json import REGISTRY_PREFIX_BYTES
from .resolution import PLANS_MAX, Resolution, make_plan
from .schema_cache import ValueReader

_Step = tuple[str | None, int, str | None]
_Case = tuple[tuple[_Step, ...], Callable[[object], object] | None, bytes | None]


class BinaryRows(NamedTuple):
    """The index of each row's plan in `choices`, or -1. The extension sets it to -1 for the rows that it declines.

    With `is_brief`, it also declines those for which it would have to call Python, and all after a budget of work.
    """

    plans: tuple[object, ...]
    choices: NDArray[np.int32]
    is_brief: bool

    @staticmethod
    def of(groups: Sequence[tuple[object | None, Int64Array]], count: int, *, is_brief: bool = False) -> "BinaryRows":
        """Choose the plans for `count` rows, given the plan and the rows of each group."""
        choices = np.full(count, -1, np.int32)
        for index, (plan, rows) in enumerate(groups):
            if plan is not None:
                choices[rows] = index
        return BinaryRows(tuple(plan for plan, _ in groups), choices, is_brief)


def try_compile(reader: ValueReader, root: str, fields: tuple[Field, ...], *, has_prefix: bool) -> object | None:
    """Return the plan for the fields of one root. `reader` must have been built for their targets."""
    return None if kernel.compiled is None else _compile(reader, root, fields, has_prefix=has_prefix)


@lru_cache(maxsize=PLANS_MAX)
def _compile(reader: ValueReader, root: str, fields: tuple[Field, ...], *, has_prefix: bool) -> object | None:
    assert kernel.compiled is not None
    if (outline := reader.outline.roots.get(root)) is None or not (types := reader.list_wire_types(root)):
        return None
    resolved = make_plan(fields, outline).resolved
    described: list[tuple[str, int, Callable[[object], object], tuple[_Case, ...]]] = []
    for index, field in enumerate(fields):
        cases = resolved[index].resolutions if index in resolved else [Resolution(field.path.steps, (), is_found=True)]
        cell = _choose_cell(field)
        described.append((cell, find_time_unit_ns(field), make_converter(field), tuple(map(_describe_case, cases))))
    is_avro, head_bytes = not reader.has_message_indexes, REGISTRY_PREFIX_BYTES * has_prefix
    return kernel.compiled.plan_binary(is_avro, head_bytes, has_prefix and not is_avro, types, (*described,), ENCODE)


def _choose_cell(field: Field) -> str:
    """Return `l` if the field's cell is an integer as it is written, `d` for a double, `j` for JSON, or else `s`."""
    if field.kind is AttributeType.TIMESTAMP:
        return "s" if field.unit is TimeUnit.s else "l"
    return "s" if field.kind is AttributeType.BOOLEAN else field.kind[0]


def _describe_case(case: Resolution) -> _Case:
    tags = dict(case.route)
    steps = tuple(
        (step, -1, tags.get(depth)) if isinstance(step, str) else (None, step, tags.get(depth))
        for depth, step in enumerate(case.steps)
    )
    return steps, case.make_text_converter(), case.default.encode() if case.default and case.has_default else None
