"""The values that a backup reads from a node and that a restore writes to one. HTTP carries them as JSON."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Annotated, Final, Protocol
from uuid import UUID

import msgspec
from msgspec.structs import replace

from store.index.tick_emission import Totals
from store.model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from store.model.ticks import LatePolicy, Tick
from store.records.erasure_ledger import LedgerEntry

from ..access.interfaces import Mechanism, ScramCredential
from .materialized import StepQuery, ViewPosition
from .sources import CHANNELS_MAX, GAPS_MAX, Gap
from .transactions import SavedTransactionalId

# No topic can have this name, so a restored materialized view counts as having rows of unknown origin.
HIDDEN_SOURCE: Final = "(hidden)"
RESTORED_NAMES_MAX: Final = 100
PLACEHOLDER_KEY_PREFIX: Final = "timesplit.restore."
"""A restore loads hidden events under a random key with this prefix, and then erases that key."""
# Consumers never see it. An empty object keeps it out of the counts of unreadable values.
PLACEHOLDER_VALUE: Final = b"{}"

Count = Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]
Watermark = Annotated[int, msgspec.Meta(gt=TIMESTAMP_MS_MIN, le=TIMESTAMP_MS_MAX)]
_Timestamp = Annotated[int, msgspec.Meta(ge=TIMESTAMP_MS_MIN, le=TIMESTAMP_MS_MAX)]
_Total = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class TickRecord(msgspec.Struct, frozen=True):
    """One tick. Events with offsets below `cut` and timestamps at or before `watermark` are final."""

    tick: Count
    watermark: Watermark
    cut: list[Count]
    policy: LatePolicy = LatePolicy.ACCEPT

    @staticmethod
    def from_tick(tick: Tick) -> "TickRecord":
        return TickRecord(tick.number, tick.watermark_ms, list(tick.cut), tick.policy)

    def to_tick(self) -> Tick:
        return Tick(self.tick, self.watermark, tuple(self.cut), self.policy)


class Origin(msgspec.Struct, frozen=True):
    """The last tick of a topic's expired history, and the number of events that each partition had emitted by then.

    Tick numbers and view offsets continue from here. The counts are those of `store.index.tick_emission.Totals`.
    """

    last_tick: TickRecord
    fresh: list[Count]
    late: list[Count]
    shown_late: list[Count]

    def __post_init__(self) -> None:
        lengths = [len(one) for one in (self.last_tick.cut, self.fresh, self.late, self.shown_late)]
        if len(set(lengths)) > 1 or not lengths[0] or not self.last_tick.tick:
            raise ValueError(f"an origin needs a tick above 0 and one count per partition; its lists have {lengths}")

    def totals(self) -> Totals:
        return Totals(tuple(self.fresh), tuple(self.late), tuple(self.shown_late))


class PartitionState(msgspec.Struct, frozen=True):
    """The facts about a partition that Kafka's protocol does not carry.

    Queries and views hide records below `deleted_end`. `erasure_count` rises with every erasure. `is_compacted` means
    that compaction may have removed records above `log_start`. `tick` is the topic's last tick, in partition 0 only.
    `has_sources` and `has_destination` say whether the topic takes part in edge sync. On the leader of `leader_epoch`,
    only records below `superseding_end` have made compaction remove earlier ones.

    `deletion_number` is the number of the topic's latest deletion of a time range in its ledger, or 0.
    `has_unrecorded_deletion` means that a deletion hides records of the partition that the ledger does not cover yet.
    """

    log_start: int
    deleted_end: int
    erasure_count: int
    is_compacted: bool
    tick: int
    has_sources: bool = False
    has_destination: bool = False
    is_materialized: bool = False
    leader_epoch: int = 0
    superseding_end: int = 0
    deletion_number: int = 0
    has_unrecorded_deletion: bool = False


class SavedView(msgspec.Struct, frozen=True, kw_only=True):
    """A materialized view, whose `position` accounts for exactly the rows below `end_offset`.

    `query` has no template. `text` and the position's offsets are empty for a client without `Read` on the source.
    `text` also needs `Read` on the `lookups`.
    `other_sources` has its former sources, and the topics whose keys reach it through other materialized views.
    `HIDDEN_SOURCE` stands for the topics that the client may not describe.
    """

    text: str
    query: StepQuery
    source: str
    other_sources: tuple[str, ...]
    indirect_sources: tuple[str, ...] = ()
    has_derived_keys: bool = False
    lookups: tuple[str, ...] = ()
    lookup_sources: tuple[str, ...] = ()
    delay_ms: Count
    keeps_fractions: bool = False
    waits_for_mirrors: bool | None = None
    waits_for_watermarks: bool = False
    position: ViewPosition
    end_offset: Count

    def hide_sources(self, may_describe: Callable[[str], bool]) -> "SavedView":
        def hide(names: Iterable[str]) -> tuple[str, ...]:
            return tuple(dict.fromkeys(one if may_describe(one) else HIDDEN_SOURCE for one in names))

        others, indirect = hide(self.other_sources), hide(self.indirect_sources)
        hidden = replace(self, lookups=hide(self.lookups), lookup_sources=hide(self.lookup_sources))
        return replace(hidden, source=hide([self.source])[0], other_sources=others, indirect_sources=indirect)

    def bind(self, source_id: bytes) -> "SavedView":
        """Assign the offsets to this topic. An empty id removes them, so that the next step takes fresh ones."""
        offsets = self.position.offsets if source_id else ()
        past_positions = self.position.past_positions if source_id else ()
        position = replace(self.position, lookup_version=0, lookup_floors=(), past_positions=past_positions)
        return replace(self, position=replace(position, source_id=source_id, offsets=offsets, offsets_epoch=0))


def list_source_chain(name: str, sources: Mapping[str, str]) -> list[str]:
    """Return a topic's name and those of the topics that it builds on. `sources` is by materialized view."""
    chain = [name]
    while (source := sources.get(chain[-1])) is not None and source not in chain:
        chain.append(source)
    return chain


class SavedChannel(msgspec.Struct, frozen=True, kw_only=True):
    """The position and the counts of one partition of an edge. See `sharding.shards.inbound_channels`."""

    partition: Annotated[int, msgspec.Meta(ge=0, lt=CHANNELS_MAX)]
    partition_count: Annotated[int, msgspec.Meta(ge=1, le=CHANNELS_MAX)]
    channel_id: bytes
    offset: Count
    token: bytes
    watermark_ms: _Timestamp
    contact_ms: _Timestamp
    backlog_count: Count
    delivered_count: Count
    late_count: Count
    gap_offset_count: _Total
    gaps: Annotated[tuple[Gap, ...], msgspec.Meta(max_length=GAPS_MAX)]
    erased_count: Count = 0
    repeated_count: Count = 0
    cycle_count: Count = 0
    unverified_count: Count = 0
    compared_end: _Total = 0


class SavedSource(msgspec.Struct, frozen=True):
    name: str
    owner: str | None
    registered_ms: _Timestamp
    is_retired: bool
    channels: Annotated[list[SavedChannel], msgspec.Meta(max_length=CHANNELS_MAX)]


class PartitionSources(msgspec.Struct, frozen=True):
    """The sources that deliver to a partition. Their positions account for exactly the records below `end_offset`."""

    end_offset: int
    sources: list[SavedSource]


class HistoryState(msgspec.Struct, frozen=True):
    """The sealed history of a topic.

    `origin` is None unless splits have expired. `split_ticks` has the last tick of each sealed split. `first_offsets`
    has, for each partition, the offset below which neither a run nor the live index has an event.
    The defaults apply if the topic does not set `history.retention.ms`, `recovery.ms` or `schema.ids.headers`.
    """

    origin: Origin | None
    split_ticks: list[int]
    first_offsets: list[int]
    default_retention_ms: int
    default_recovery_ms: int
    default_header_ids: bool


class HiddenEvents(msgspec.Struct, frozen=True):
    """A page of deleted or erased events that still occupy offsets in views; `next_offset` is None on the last page."""

    offsets: list[int]
    timestamps: list[int]
    next_offset: int | None


class LedgerPage(msgspec.Struct, frozen=True):
    """A page of the erasure ledgers of all topics that have had one name or were restored from it, by topic id.

    `live_id` has the name now. Erasures up to `forgotten_ms` may be missing. `next_after` is None on the last page.
    Pages may overlap. `restored_from` belongs to the live topic, and lacks the `hidden_original_count` names that the
    client may not describe.
    """

    ledgers: dict[str, list[LedgerEntry]]
    live_id: str | None
    now_ms: int
    forgotten_ms: int
    next_after: int | None
    restored_from: tuple[str, ...] = ()
    hidden_original_count: int = 0


class SavedCredential(msgspec.Struct, frozen=True):
    mechanism: Mechanism
    verifier: ScramCredential


class SavedUser(msgspec.Struct, frozen=True):
    name: str
    credentials: Annotated[list[SavedCredential], msgspec.Meta(min_length=1, max_length=len(Mechanism))]


class BackupsApi(Protocol):
    """Reads for backups and writes for restores. See `sharding.backups.service.BackupService` for the methods."""

    async def read_partition_state(self, name: str, index: int) -> PartitionState: ...
    async def read_sources(self, name: str, index: int) -> PartitionSources: ...
    async def read_view(self, name: str) -> SavedView: ...
    async def load_view(self, name: str, saved: SavedView, owner: str, restore_id: str = "") -> None: ...
    async def read_history(self, name: str) -> HistoryState: ...
    async def read_ticks(self, name: str, after: int) -> list[TickRecord]: ...
    async def read_hidden_events(self, name: str, index: int, offset: int) -> HiddenEvents: ...
    async def load_batches(
        self, name: str, index: int, offsets: range, content: bytes, restore_id: str = ""
    ) -> None: ...
    async def load_ticks(
        self, name: str, ticks: Sequence[TickRecord], *, ends_split: bool, restore_id: str = ""
    ) -> None: ...
    async def load_log_start(
        self, name: str, index: int, log_start: int, deleted_end: int, restore_id: str = ""
    ) -> int: ...
    async def load_sources(
        self, name: str, index: int, sources: Sequence[SavedSource], restore_id: str = ""
    ) -> None: ...
    async def take_over(self, name: str, source_epoch: int, restore_id: str = "") -> None: ...
    async def load_transactional_ids(self, ids: Sequence[SavedTransactionalId]) -> None: ...
    async def read_ledgers(self, name: str, after: int) -> LedgerPage: ...
    async def load_ledger(
        self, name: str, entries: Sequence[LedgerEntry], restore_id: str = "", restored_from: Sequence[str] = ()
    ) -> None: ...
    async def read_users(self) -> list[SavedUser]: ...
    async def load_users(self, users: Sequence[SavedUser]) -> int: ...
    async def catch_up(self) -> None:
        """Wait until this node knows every topic that was created or deleted before the call."""
        ...

    async def check_restored(self, name: str) -> None: ...


class BackupHoldsApi(Protocol):
    """See `sharding.backups.holds.BackupHolds`."""

    async def hold(self, hold_id: str, topic_ids: Sequence[UUID]) -> None: ...
    async def wait_for_release(self, topic_id: UUID) -> None: ...
