"""Specifications of history queries, which the node validates and sends to a worker process.

Tags and field names must not change, because a running node starts workers from the installed code, which may be newer.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from store.model.queries import Measure
from store.model.schema import AttributeType

PARTIAL_MAX: Final = 200_000
"""The maximum number of partial matches, or of rows that MATCH_RECOGNIZE buffers for incomplete matches."""


END_MS: Final = 1 << 62
"""A watermark after every event, which tells the operators that the input has ended."""


class StepWanted(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """One step of a pattern.

    Set exactly one of `step`, `next`, `followed_by`, `followed_by_any`, `not_next` and `not_followed_by`. The field
    says how the step follows the previous one, and its value is the step's name or the steps of a group.

    `where` is a condition, such as `price < high.price - 1`, in which `high` is the last event of the step `high`.
    `times` is a repetition count such as 3, "2-4" or "2+". `until` is a condition that ends the repetition at the first
    event that satisfies it. `within` is the maximum time since the previous event.
    """

    step: "str | list[StepWanted] | None" = None
    next: "str | list[StepWanted] | None" = None
    followed_by: "str | list[StepWanted] | None" = None
    followed_by_any: "str | list[StepWanted] | None" = None
    not_next: str | None = None
    not_followed_by: str | None = None
    where: str | None = None
    topic: str | None = None
    times: int | str | None = None
    optional: bool = False
    greedy: bool = False
    consecutive: bool = False
    allow_combinations: bool = False
    until: str | None = None
    within: str | None = None


class WindowsWanted(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """The windows of a query. Set exactly one of `tumbling`, `hopping`, `sliding`, `session` and `count`.

    Durations are written as 250ms, 5m or 1h. `every` is the advance of hopping and count windows, and `origin` shifts
    the boundaries of tumbling and hopping windows.
    """

    tumbling: str | None = None
    hopping: str | None = None
    sliding: str | None = None
    session: str | None = None
    count: int | None = None
    every: str | int | None = None
    origin: str | None = None


class PatternSpec(msgspec.Struct, frozen=True, tag="PatternAsked", kw_only=True):
    """A pattern query. `measures` maps column names to expressions that are computed for each match."""

    steps: list[StepWanted]
    within: str | None = None
    skip: str | None = None
    columns: list[str] | None = None
    measures: dict[str, str] = {}


class WindowAggregateSpec(msgspec.Struct, frozen=True, tag="WindowsAsked", kw_only=True):
    windows: WindowsWanted
    measures: list[Measure]


class RecognizeSpec(msgspec.Struct, frozen=True, tag="RowsAsked", kw_only=True):
    """A MATCH_RECOGNIZE query, with its clauses as source text. `define` and `measures` map names to expressions.

    `is_postgresql` rejects what would mean something else in that dialect. Without `rejects_zero_divisor`, a division
    by zero is null, as in `cep`.
    """

    pattern: str
    define: dict[str, str]
    measures: dict[str, str]
    skip: str = ""
    within: str = ""
    now_ms: int = 0
    is_postgresql: bool = False
    rejects_zero_divisor: bool = False


class CepQuery(msgspec.Struct, frozen=True, kw_only=True):
    """A history query over one or more topics.

    `attributes` combines the attributes of all topics. `name` is used in row ids; if it is empty, the default name of
    `cep` is used.
    """

    topics: list[str]
    attributes: Mapping[str, AttributeType]
    asked: PatternSpec | WindowAggregateSpec | RecognizeSpec
    by: list[str] = []
    name: str = ""
