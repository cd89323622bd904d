"""Ends all open transactions during a recovery, and moves consumer offsets back to the ends of their partitions.

A transaction is committed if any surviving file shows that it was, and aborted otherwise. All transactional ids are
then forgotten, because a coordinator may be behind its partitions and would issue an epoch that they reject.
"""

from collections.abc import Collection, Iterator, Sequence

import msgspec

from ..cluster.view_names import split_view_name
from ..groups.coordinator_state import GroupSlot, GroupSlots
from ..transactions.coordinator_state import TransactionSlots
from .surviving_shard import SurvivingShard
from .topics import SurvivingTopic

NO_LEADER_EPOCH = -1


def end_transactions(shards: Collection[SurvivingShard], topics: Sequence[SurvivingTopic], now_ms: int) -> None:
    """End the open transactions of all partitions and groups, and add them to the topics' reports."""
    # A transaction is identified by its producer id and its number.
    commits = {one for shard in shards for one in shard.commits}
    commits |= {(one.producer_id, one.number) for topic in topics for one in topic.packs.committed}
    for shard in shards:
        slots = shard.state.section(TransactionSlots)
        commits |= {(txn.producer_id, txn.number) for txn in slots if txn.is_commit}
        slots.restore(b"")
    still_open = [
        (topic, partition, transaction)
        for topic in topics
        for partition in topic.partitions
        for transaction in partition.chain.transactions.snapshot().open
    ]
    commits |= {
        (one.producer_id, one.number)
        for topic, partition, one in still_open
        if topic.has_sealed(partition.key[1], one.first_offset)
    }
    ended: dict[tuple[SurvivingTopic, bool], set[str]] = {}
    for topic, partition, transaction in still_open:
        # After uploaded records, only those transactions are still open that the packs list as aborted.
        is_known_abort = partition.key[1] in topic.packs.extended or not transaction.transactional_id
        is_commit = not is_known_abort and (transaction.producer_id, transaction.number) in commits
        partition.end_transaction(transaction, now_ms, is_commit=is_commit)
        if transaction.transactional_id:
            ended.setdefault((topic, is_commit), set()).add(transaction.transactional_id)
    for (topic, is_commit), names in ended.items():
        verb = "committed, although their last records may be lost" if is_commit else "aborted"
        topic.report.notes.append(
            f"The open transactions of these ids are {verb}: {', '.join(map(repr, sorted(names)))}."
        )
    for slot, group_id in _iter_groups(shards):
        for pending in [*slot.pending_offsets(group_id).values()]:
            is_commit = (pending.producer_id, pending.number) in commits
            slot.end_transaction(group_id, pending.producer_id, pending.number, is_commit=is_commit)


def rewind_offsets(shards: Collection[SurvivingShard], topics: Sequence[SurvivingTopic]) -> None:
    """Lower the committed offsets that are beyond their partition's end, which would skip new records.

    Raises: DamagedPackError, OSError.
    """
    by_name = {topic.record.name: topic for topic in topics}
    for slot, group_id in _iter_groups(shards):
        for name, rows in slot.offsets(group_id).rows():
            topic_name, view = split_view_name(name) or (name, None)
            if (topic := by_name.get(topic_name)) is None:
                continue
            excess = {row: max(0, row.offset - topic.find_end_offset(row.partition, view)) for row in rows}
            lowered = tuple(
                msgspec.structs.replace(row, offset=row.offset - count, leader_epoch=NO_LEADER_EPOCH)
                for row, count in excess.items()
                if count
            )
            if lowered:
                slot.commit(group_id, [(name, lowered)])
                topic.report.losses.append(
                    f"Group {group_id!r} had read {sum(excess.values()):,} offsets beyond the surviving end of"
                    f" {name!r}, and continues at that end."
                )


def _iter_groups(shards: Collection[SurvivingShard]) -> Iterator[tuple[GroupSlot, str]]:
    for shard in shards:
        slots = shard.state.section(GroupSlots)
        for number in slots.numbers():
            yield from ((slots[number], group_id) for group_id in [*slots[number]])
