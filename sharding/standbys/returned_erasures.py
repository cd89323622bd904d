"""Returns the erasures of a former primary to its successor, which would otherwise copy the erased records back.

The cursor carries the ledger of each unbound topic, and the primary applies it before it reads the round. A topic is
neither bound nor discarded until a round has confirmed its whole ledger, so a rejoin may crash at any step.
"""

from collections.abc import Mapping, Sequence
from typing import Final
from uuid import UUID

from store.records.erasure_ledger import LedgerEntry

from ..api.standby_roles import UNBOUND
from ..cluster.catalog import Catalog, TopicRecord
from ..errors import ShardingError
from .context import StandbyNode
from .ledger_pages import LedgerPage, compute_page_size, exceeds_known, is_later_than_known
from .local_state import LocalReader
from .memos import CopyMemo
from .messages import Cursor, Receipt, ReturnedPage

CURSOR_ENTRIES_MAX: Final = 4_000
EARLY_DELETIONS_MAX: Final = 64


def is_unbound(record: TopicRecord) -> bool:
    return record.mirror is not None and record.is_standby and record.mirror.topic_id == UNBOUND


def is_promoted_from(record: TopicRecord, cluster_id: str, topic_id: str | None = None) -> bool:
    """Return whether a primary's topic was a copy in that cluster's standby, and of that topic if one is given."""
    mirror = record.mirror
    if mirror is None or not mirror.is_standby or mirror.promoted_ms is None or mirror.cluster_id != cluster_id:
        return False
    return topic_id is None or mirror.topic_id in {topic_id, UNBOUND}


def find_predecessor_id(catalog: Catalog, source: TopicRecord, cluster_id: str) -> bytes | None:
    """Return the id of the standby's topic of which a primary's topic was the copy. It may have been deleted."""
    if source.mirror is None or not is_promoted_from(source, cluster_id):
        return None
    if source.mirror.topic_id != UNBOUND:
        return UUID(source.mirror.topic_id).bytes
    own = catalog.find_topic(source.name)
    return None if own is None else own.topic_id


def list_returned(catalog: Catalog, memos: Mapping[bytes, CopyMemo]) -> list[ReturnedPage]:
    """Return the next entries of the unbound topics, and of the deleted ones that still have a successor."""
    pages: list[ReturnedPage] = []
    room = CURSOR_ENTRIES_MAX
    for topic_id, ledger in catalog.ledgers.items():
        record, memo = catalog.topics.get(topic_id), memos.get(topic_id, CopyMemo())
        is_wanted = memo.is_awaited if record is None else is_unbound(record)
        if not is_wanted or memo.returned_number >= ledger.number or not room:
            continue
        size = min(room, compute_page_size(len(ledger.end_offsets)))
        page = LedgerPage(ledger.list_entries(memo.returned_number), ledger.number).take_first(size)
        room -= len(page.new)
        # `--discard` applies to the problems of the first round, so that must show whether a deletion is missing.
        entries = [*page.new, *ledger.list_deletions(page.last_number)[-EARLY_DELETIONS_MAX:]]
        pages.append(ReturnedPage(topic_id, "" if record is None else record.name, entries, page.last_number))
    return pages


async def accept_returned(node: StandbyNode, cursor: Cursor, records: Sequence[TopicRecord]) -> dict[bytes, Receipt]:
    """Apply a cursor's erasures to the primary's topics, in their order, and return the receipt of each."""
    by_name = {page.name: page for page in cursor.returned}
    by_id = {str(UUID(bytes=page.topic_id)): page for page in cursor.returned}
    receipts: dict[bytes, Receipt] = {}
    for record in records:
        if record.mirror is None or not is_promoted_from(record, cursor.standby_id):
            continue
        page = by_name.get(record.name) if record.mirror.topic_id == UNBOUND else by_id.get(record.mirror.topic_id)
        if page is None:
            continue
        try:
            lacks_deletion = await _accept_page(node, record, page.entries, await _find_shared_ends(node, record))
        except ShardingError as error:
            receipts[record.topic_id] = Receipt(error=str(error))
        else:
            receipts[record.topic_id] = Receipt(page.last_number, lacks_deletion)
    return receipts


async def _find_shared_ends(node: StandbyNode, record: TopicRecord) -> Sequence[int]:
    """Return offsets from which a topic has no record of its predecessor."""
    if record.mirror is not None and record.mirror.promoted_ends:
        return record.mirror.promoted_ends
    # A partition had no leader at the promotion. Erasing later records of a key is better than keeping earlier ones.
    local = await LocalReader(node).read()
    if record.topic_id not in local.partitions:
        raise ShardingError(local.obstacle)
    return local.list_ends(record.topic_id)


async def _accept_page(
    node: StandbyNode, record: TopicRecord, entries: Sequence[LedgerEntry], promoted_ends: Sequence[int]
) -> bool:
    """Apply the erasures of keys that a topic lacks, and return whether it also lacks a deletion."""
    ledger = node.shard_access.catalog.get_ledger(record.topic_id)
    entries = [entry.clamp(promoted_ends) for entry in entries if entry.is_valid()]
    erasures = [entry for entry in entries if entry.scope is None]
    lacks_deletion = any(entry.scope is not None and exceeds_known(ledger, entry) for entry in entries)
    unknown = [entry for entry in erasures if is_later_than_known(ledger, entry)]
    extended = [entry for entry in erasures if exceeds_known(ledger, entry) and not is_later_than_known(ledger, entry)]
    await node.erasures.adopt_erasures(record.topic_id, unknown, reaches_views=True)
    await node.erasures.adopt_erasures(record.topic_id, extended, reaches_views=False)
    return lacks_deletion
