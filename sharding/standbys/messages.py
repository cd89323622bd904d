"""The messages between a standby and its primary, as msgpack. Topic ids are those of the primary."""

from collections.abc import Sequence
from typing import Final

import msgspec

from store.encoding.compression import Compression, compress, decompress
from store.records.erasure_ledger import LedgerEntry

from ..access.state import AccessRules
from ..api.backups import Origin, TickRecord
from ..api.cuts import GroupOffset
from ..api.materialized import ViewPosition
from ..api.transactions import SavedTransactionalId
from ..backups.cut_readings import IdMark, PartitionReading
from ..cluster.catalog import TopicRecord
from ..cluster.sync_catalog import SourceRecord
from .ledger_pages import LedgerCursor, LedgerPage

OFFSETS_BYTES_MAX: Final = 512 << 20


class CopyPosition(msgspec.Struct, frozen=True, kw_only=True):
    """How far a topic has been copied. The primary sends no records for one that `is_stopped`.

    One that `is_in_doubt` has a problem, and gets only as many records as show whether that lasts.

    Each partition's last record has been compared under its entry of `log_tokens`, and the views' ends at
    `compared_tick`.
    """

    ends: list[int]
    tick: int
    makes_runs: bool
    is_stopped: bool = False
    is_in_doubt: bool = False
    log_tokens: list[int] = []
    compared_tick: int = 0
    erasures: LedgerCursor = LedgerCursor()
    deletions: LedgerCursor = LedgerCursor()


class ReturnedPage(msgspec.Struct, array_like=True, frozen=True):
    """The next ledger entries of a former primary's topic, up to `last_number`. A deleted topic has no name."""

    topic_id: bytes
    name: str
    entries: list[LedgerEntry]
    last_number: int


class Receipt(msgspec.Struct, array_like=True, frozen=True):
    """The primary's response to a `ReturnedPage`. It has applied the erasures of keys, and never applies a deletion."""

    last_number: int = 0
    lacks_deletion: bool = False
    error: str = ""


class Cursor(msgspec.Struct, frozen=True, kw_only=True):
    """The standby's request for a round. `unbound` has the positions of a former primary's topics, by name.

    `returned` has the erasures of those topics that the primary may lack. The round leaves out the `settled_topics` and
    `settled_groups` that still have these checksums (`settlements`). It has the transactional ids that have changed
    after the `id_marks`. Those are None if the standby's data format has none of this.
    """

    standby_id: str
    primary_id: str
    data_format: int
    access_checksum: bytes
    positions: dict[bytes, CopyPosition]
    unbound: dict[str, CopyPosition]
    returned: list[ReturnedPage] = []
    settled_topics: dict[bytes, bytes] = {}
    settled_groups: dict[str, bytes] = {}
    id_marks: dict[int, IdMark] | None = None


class TopicStart(msgspec.Struct, frozen=True):
    """The offsets and the tick at which a new copy begins."""

    first_offsets: list[int]
    origin: Origin | None = None


class TickTotals(msgspec.Struct, array_like=True, frozen=True):
    """The numbers of events that each partition has emitted up to a tick, from which the ends of the views follow."""

    tick: int
    fresh: tuple[int, ...]
    late: tuple[int, ...]


class LastRecord(msgspec.Struct, array_like=True, frozen=True):
    offset: int
    checksum: int


class PartitionRecords(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """The committed records from `offset` up to `end_offset`. The other offsets of that range are gaps.

    Below `placeholder_end`, placeholders stand in for hidden events. Retention has taken the records up to `lost_end`.
    `has_removed` means that compaction may have removed a tombstone of the range. `last_record` precedes `offset`.
    """

    index: int
    offset: int
    end_offset: int
    content: memoryview = memoryview(b"")
    placeholder_end: int = 0
    lost_end: int = 0
    has_removed: bool = False
    last_record: LastRecord | None = None


class TopicRound(msgspec.Struct, frozen=True, kw_only=True):
    """A topic's part of a round. With a `delay`, it has only its record and its ledger's entries.

    `cut` has the partitions in the cut, of which the copy should have `partition_count` after this round. The `ticks`
    follow `last_tick`, which the copy has already. A materialized view has the `position` of the cut.

    The ledger's entries up to number `read_after_number` hid their records before this round's were read.
    `is_whole` means that the round brings the copy up to the cut. `receipt` is for the topic's predecessor.
    A topic has a `checksum` if the round has nothing for it, which lasts while that stays the same.
    """

    record: TopicRecord
    expired_tick: int = 0
    sealed_tick: int = 0
    has_destination: bool = False
    sources: dict[str, SourceRecord] = {}
    start: TopicStart | None = None
    delay: str = ""
    cut: list[PartitionReading] = []
    cut_tick: int = 0
    partition_count: int = 0
    records: list[PartitionRecords] = []
    last_tick: TickRecord | None = None
    totals: TickTotals | None = None
    ticks: list[TickRecord] = []
    position: ViewPosition | None = None
    erasures: LedgerPage = LedgerPage()
    deletions: LedgerPage = LedgerPage()
    receipt: Receipt | None = None
    read_after_number: int = 0
    placeholder_salt: bytes = b""
    is_whole: bool = False
    checksum: bytes = b""


class Round(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that a standby needs to reach a cut, or to come closer to it. `topics` has sources before their views.

    The cut is exact unless it has an `obstacle`, and it may then lack offsets. Without `topics`, the standby has
    refused such a cut. `access` is None if the standby has the same. `deleted_ids` has those of the cursor's topics
    that a client has deleted. The offsets are compressed, and `group_checksums` has their groups.

    If the round `omits_settled` topics and groups, `missing_ids` and `missing_groups` are those that the primary lacks.
    `leader_epoch` is the highest in the round's topics.
    """

    primary_id: str
    change_count: int = 0
    obstacle: str = ""
    access: AccessRules | None = None
    topics: list[TopicRound] | None = None
    deleted_ids: list[bytes] = []
    packed_offsets: bytes | None = None
    group_checksums: dict[str, bytes] = {}
    omits_settled: bool = False
    missing_ids: list[bytes] = []
    missing_groups: list[str] = []
    changed_ids: list[SavedTransactionalId] = []
    id_marks: dict[int, IdMark] = {}
    leader_epoch: int = 0


def pack_offsets(offsets: Sequence[GroupOffset]) -> bytes:
    return compress(Compression.ZSTD, msgspec.msgpack.encode(offsets))


def unpack_offsets(content: bytes) -> list[GroupOffset]:
    return msgspec.msgpack.decode(decompress(Compression.ZSTD, content, OFFSETS_BYTES_MAX), type=list[GroupOffset])
