"""Read consistency levels that a query can request, and the freshness that a result reports. No I/O."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from typing import Final


class ConsistencyLevel(StrEnum):
    """The consistency level of a query or a result.

    `sealed` occurs only in results, when no other node could be asked for newer data.
    """

    LINEARIZABLE = "linearizable"
    SESSION = "session"
    BOUNDED = "bounded"
    SNAPSHOT = "snapshot"
    EVENTUAL = "eventual"
    SEALED = "sealed"


@dataclass(frozen=True, slots=True, kw_only=True)
class Consistency:
    """The consistency that a query requests.

    For `session`, `tokens` identify the session's earlier reads and writes, all of which the result must include. For
    `snapshot`, the only token identifies the snapshot, and `allow_partial` accepts a result without the data that was
    deleted since then. `age_ms_max` is the maximum staleness for `bounded`.
    """

    level: ConsistencyLevel = ConsistencyLevel.LINEARIZABLE
    tokens: Sequence[str] = ()
    age_ms_max: int = 0
    allow_partial: bool = False


LINEARIZABLE: Final = Consistency()


class Finality(Enum):
    """Whether the attributes in a result are final, so that none of them may be null for lack of a writer schema."""

    ALWAYS = auto()
    # Final if the watermark has passed the end of the query's time range.
    IF_PASSED = auto()
    NEVER = auto()
    # The query reads no attributes.
    NO_ATTRIBUTES = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class Freshness:
    """How current and complete a query result is.

    At most `age_ms` ago, this replica had all acknowledged records; it is None if that is unknown or the result is a
    snapshot. `incomplete_splits` has the numbers of the splits that are partly missing from the result.
    `missing_partitions` has the partitions that are left out entirely, because none of their replicas responded.
    `missing_schemas` has the ids or GUIDs of unavailable writer schemas, because of which attributes may be null.
    """

    level: ConsistencyLevel = ConsistencyLevel.LINEARIZABLE
    age_ms: int | None = 0
    incomplete_splits: Sequence[int] = ()
    missing_partitions: Sequence[int] = ()
    missing_schemas: Sequence[int | str] = ()


FULLY_FRESH: Final = Freshness()
