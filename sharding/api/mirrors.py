"""The values and operations through which `timesplit mirror` fills a topic from Apache Kafka."""

from collections.abc import Sequence
from typing import Annotated, Final, Literal, Protocol
from uuid import UUID

import msgspec

from store.inspection.topic_warnings import TopicWarning
from store.model.events import TimeRange
from store.records.erasures import Erasure

from .materialized import ViewPosition
from .standby_roles import Writer

PROBLEM_CHARACTERS_MAX: Final = 1_200
MIRROR_BEHIND_MS: Final = 15_000
LOADS_MAX: Final = 10_000

Offset = Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]
SourceId = Annotated[str, msgspec.Meta(pattern=r"^[ -~]{1,255}$(?!\n)")]


class MirrorRecord(msgspec.Struct, frozen=True):
    """A mirror's source, with its settings as they were last copied. It stays in the catalog after a promotion.

    `since_ms` is the mirror's creation, or its last catch-up before the backup from which it was restored.

    With `is_standby`, the source is a topic of a primary, which also supplies the ticks and erasures.
    That topic's history has expired up to `expired_tick`. `promoted_tick` is the last tick that was copied.
    `was_synced` means that the source is delivered to a cloud, and `was_mirror` that it mirrors Kafka.
    `forced_promotion` is the state of the standby when it was promoted without a switch.
    """

    cluster_id: SourceId
    topic_id: SourceId
    settings: dict[str, str]
    since_ms: Offset
    promoted_ms: Offset | None = None
    promoted_ends: tuple[Offset, ...] = ()
    is_standby: bool = False
    expired_tick: Offset = 0
    promoted_tick: Offset = 0
    was_synced: bool = False
    was_mirror: bool = False
    forced_promotion: Literal["exact", "inexact"] | None = None


class MirrorState(msgspec.Struct, frozen=True):
    """The mirror has everything that its source had at `caught_up_ms`, which is stored every few seconds."""

    source: MirrorRecord
    caught_up_ms: int | None
    problem: str = ""
    """Why the mirror has stopped copying the topic, if it has."""


class MirrorProblem(msgspec.Struct, frozen=True):
    """Why a mirror has stopped copying a topic. A catch-up after `since_ms` ends the problem.

    `is_copy_in_doubt` means that the source no longer has the copied records, so even final results may differ from it.
    """

    text: Annotated[str, msgspec.Meta(min_length=1, max_length=PROBLEM_CHARACTERS_MAX)]
    since_ms: Offset
    is_copy_in_doubt: bool = False


class MirrorRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The present state of a source. `first_offsets` has the log start of each partition."""

    cluster_id: SourceId
    topic_id: SourceId
    first_offsets: list[Offset]
    settings: dict[str, str]


class Succession(msgspec.Struct, frozen=True, array_like=True):
    """Makes a copy ready for the clients of its source. See `sharding.shards.commands.takeovers.TakeOver`."""

    source_epoch: int
    may_have_lost: bool
    tick: int


class StandbyChanges(msgspec.Struct, frozen=True, array_like=True):
    """The changes that take effect in the same log entry as the batches of a standby's load.

    `channels` has the changed positions of the partition's edges, as `encode_channels` returns them.
    """

    writer: Writer
    deleted_end: Offset = 0
    erasures: tuple[Erasure, ...] = ()
    position: ViewPosition | None = None
    channels: bytes = b""
    succession: Succession | None = None


class MirrorLoad(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """Batches for a range of offsets, whose other offsets become gaps. `log_start` is that of the source."""

    topic_id: UUID
    partition: Offset
    offset: Offset
    end_offset: Offset
    content: memoryview = memoryview(b"")
    log_start: Offset = 0
    standby: StandbyChanges | None = None


class MirrorMark(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """All records that the source had at `read_ms` are loaded, except for any with a timestamp from `floor_ms` on.

    `is_last` means that the client exits, and so will not see the partitions become idle. The lowest `floor_ms`
    means that it is still scanning a backlog, which counts as progress.
    """

    topic_id: UUID
    read_ms: Offset
    floor_ms: Annotated[int, msgspec.Meta(ge=-(1 << 63), le=(1 << 63) - 1)] | None = None
    is_last: bool = False


class MirrorResult(msgspec.Struct, frozen=True, omit_defaults=True):
    """The next load begins at `end_offset`, which may differ from the end of this one. A mark has no offsets."""

    end_offset: int = -1
    log_start: int = -1
    error: str = ""
    is_retriable: bool = False


class MirrorResults(msgspec.Struct, frozen=True):
    results: list[MirrorResult]
    now_ms: int


class MirrorsApi(Protocol):
    """Any node serves these operations, and all may be repeated."""

    def find_state(self, topic_id: UUID) -> MirrorState | None: ...
    async def follow(self, name: str, request: MirrorRequest) -> None: ...
    async def load(self, items: Sequence[MirrorLoad | MirrorMark]) -> MirrorResults: ...
    async def promote(self, name: str, ends: Sequence[int]) -> None: ...
    async def report_problem(self, name: str, topic_id: UUID, problem: MirrorProblem) -> None: ...

    def list_warnings(self, name: str, span: TimeRange, complete_before_ms: int | None) -> list[TopicWarning]:
        """Return the warnings about mirrors for a query of a topic or view that is final below `complete_before_ms`."""
        ...
