"""What queries do about acknowledged writes that an open transaction hides.

A query ends at the last stable offset. A session read has been promised its own writes, so it waits for the transaction
or fails. Other queries do neither, because a busy transactional producer always has an open transaction. They get a
warning once the writes have been hidden for long. It is advice, so strict mode and materialized views accept it.
"""

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Final

from store.inspection.topic_warnings import TopicWarning, make_warning
from store.inspection.warning_codes import WarningCode

from ..errors import OpenTransactionError
from ..shards.shard_state import Chain
from .arrival_waiters import wait_until_applied
from .local_topics import LocalTopics, StreamTopic

SESSION_WAIT_S: Final = 5.0
WARNING_AFTER_S: Final = 10.0


async def wait_for_transactions(topics: LocalTopics, topic: StreamTopic, end_offsets: Mapping[int, int]) -> None:
    """Wait until no open transaction hides a record below these offsets, which are given by partition.

    Raises: OpenTransactionError, NotLeaderError, NotReplicatedHereError.
    """
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + SESSION_WAIT_S
    for partition, end_offset in end_offsets.items():
        shard, chain = topics.shard_and_chain(topic, partition)
        if _is_stable(chain, end_offset):
            continue
        await wait_until_applied(partial(_is_stable, chain, end_offset), [(shard, chain)], deadline_s - loop.time())
        if not _is_stable(chain, end_offset):
            raise OpenTransactionError(
                f"This session's write is stored, but {_describe_oldest(topic.name, partition, chain)} still hides it"
                f" after {SESSION_WAIT_S:g} s. Retry when the transaction has ended or timed out, or use"
                " consistency=linearizable to read the records before it."
            )


def list_transaction_warnings(name: str, chains: Mapping[int, Chain]) -> list[TopicWarning]:
    """Return a warning about the first of these partitions in which acknowledged writes have been hidden for long."""
    for partition, chain in chains.items():
        since_s = chain.transactions.hiding_since_s
        if since_s is None or asyncio.get_running_loop().time() - since_s <= WARNING_AFTER_S:
            continue
        offset_count = chain.newest.committed_offset - chain.last_stable_offset
        if offset_count <= 0:
            continue
        transaction = _describe_oldest(name, partition, chain)
        warning = make_warning(
            WarningCode.OPEN_TRANSACTION,
            topic=name,
            count=offset_count,
            total=offset_count,
            partition=partition,
            offset=chain.last_stable_offset,
            cause="an open transaction hides the records of other writers",
            message=f"For over {WARNING_AFTER_S:g} s, {transaction} has hidden the later records of other writers."
            " Queries include them once its producer commits or aborts it, or it times out.",
            affects_result=False,
        )
        return [warning]
    return []


def _is_stable(chain: Chain, end_offset: int) -> bool:
    return not chain.transactions.has_records or chain.last_stable_offset >= end_offset


def _describe_oldest(name: str, partition: int, chain: Chain) -> str:
    oldest = chain.transactions.oldest
    assert oldest is not None, f"Partition {partition} has no open transaction."
    return (
        f"the open transaction of {oldest.transactional_id!r} at offset {oldest.first_offset} in partition {partition}"
        f" of topic {name!r}"
    )
