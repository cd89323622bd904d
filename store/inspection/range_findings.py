"""What a node finds out about the records in a query's time range. Nodes send these values to each other."""

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from ..decoding.outlines import Writer


class Example(NamedTuple):
    """A value with a fault, and the commands that would read it.

    `widening` keeps the values of other records. `replacement` may not, so it suits only a topic without any.
    """

    timestamp_ms: int
    partition: int
    offset: int
    cause: str
    widening: str | None
    replacement: str | None


class MistypedValues(NamedTuple):
    """The events that have the fault with this key. Only a node of release 0.5 returns a count that is incomplete."""

    key: str
    found_count: int
    is_complete: bool
    example: Example | None


class SampledFault(NamedTuple):
    """A fault that no index or manifest counts, in a sample of the range. `code` is that of its warning.

    `found_count` sampled records have it, and they stand for `estimated_count` records. `detail` distinguishes the
    faults of one code and attribute, such as two other spellings.
    """

    code: str
    attribute: str
    detail: str
    found_count: int
    estimated_count: int
    example: Example


class Suspicions(msgspec.Struct, frozen=True):
    """What the newest records and the writer schemas suggest, and a query must look for in its range."""

    lacking: Sequence[str] = ()
    """The columns that the newest records all lack, although they have a similar field."""
    writers: Sequence[Writer] = ()
    """The writers whose records an attribute may misread."""


class RangeFindings(msgspec.Struct, frozen=True):
    """The findings in some parts of a range. `writers` has those of the suspected ones that its records use."""

    counted: Sequence[MistypedValues] = ()
    sampled: Sequence[SampledFault] = ()
    writers: Sequence[Writer] = ()

    @property
    def has_faults(self) -> bool:
        return bool(self.counted or self.sampled)


def join_findings(parts: Sequence[RangeFindings]) -> RangeFindings:
    return RangeFindings(
        counted=[fault for part in parts for fault in part.counted],
        sampled=[fault for part in parts for fault in part.sampled],
        writers=[writer for part in parts for writer in part.writers],
    )
