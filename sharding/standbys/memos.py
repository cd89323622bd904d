"""What a standby remembers between two rounds. The client keeps it, and a new client starts without it. Pure."""

import msgspec

from ..api.cuts import GroupOffset
from ..api.transactions import SavedTransactionalId
from ..backups.cut_readings import IdMark
from .ledger_pages import LedgerCursor
from .settlements import Settlement


class CopyMemo(msgspec.Struct, frozen=True):
    """The fields of one copy's `CopyPosition`, and the state of a former primary's topic.

    The primary has that topic's ledger up to `returned_number`, except for a deletion if it `has_own_deletion`.
    A deleted topic `is_awaited` if the primary still has it. While a topic is stopped as unbound, `erasures` refers to
    the primary's topic `erasing_id`.
    """

    log_tokens: list[int] = []
    compared_tick: int = 0
    erasures: LedgerCursor = LedgerCursor()
    deletions: LedgerCursor = LedgerCursor()
    returned_number: int = 0
    has_own_deletion: bool = False
    is_awaited: bool = False
    erasing_id: bytes = b""


class SettledCut(msgspec.Struct, frozen=True):
    """A cut's offsets, which must wait until each copy has the `ends` and the `ticks` that were settled at `read_ms`.

    Both are by the id of the primary's topic. The cut has left out the offsets of the `omitted_groups`. Its
    transactional ids wait too, because their commits refer to the same records.
    """

    read_ms: int
    offsets: list[GroupOffset] | None
    ends: dict[bytes, list[int]]
    ticks: dict[bytes, int]
    omitted_groups: dict[str, Settlement] = {}
    changed_ids: list[SavedTransactionalId] = []
    id_marks: dict[int, IdMark] = {}


class Memo(msgspec.Struct, frozen=True):
    """`issued_ms` is the time of the report, and `cursor_id` the checksum of its cursor.

    `copies` is by the id of the copy, and `settled_topics` by that of its source. `local_settings` are those of the
    topics that are copied again, by name.
    """

    issued_ms: int = 0
    copies: dict[bytes, CopyMemo] = {}
    waiting: SettledCut | None = None
    cursor_id: bytes = b""
    settled_topics: dict[bytes, Settlement] = {}
    settled_groups: dict[str, Settlement] = {}
    id_marks: dict[int, IdMark] = {}
    local_settings: dict[str, dict[str, str]] = {}
