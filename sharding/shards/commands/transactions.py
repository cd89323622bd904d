"""The `Begin` and `Mark` commands, which open and end a transaction in one partition."""

import struct
from typing import TYPE_CHECKING, ClassVar, Self

from store.records.batches import read_header

from ..open_transactions import OpenTransaction
from .command import Buffer, CommandPosition, StructCommand, UnknownCommandError

if TYPE_CHECKING:
    from ..shard_state import ShardState

MARK_HEAD = struct.Struct(">16siqqiqB")


class Begin(StructCommand, frozen=True):
    """Opens a producer's transaction just before its first records. The result is False if the partition is missing."""

    TYPE: ClassVar[int] = 9

    topic_id: bytes
    partition: int
    transaction: OpenTransaction

    def on_append(self, state: "ShardState") -> None:
        if (chain := state.chains.get((self.topic_id, self.partition))) is not None:
            chain.transactions.admitted[self.transaction.producer_id] = self.transaction

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        if (chain := state.chains.get((self.topic_id, self.partition))) is None:
            return False
        chain.transactions.begin(self.transaction)
        return True


class Mark:
    """Writes the marker that commits or aborts a producer's open transaction. The result is the marker's offset.

        16s topic id | i32 partition | i64 split | i64 offset | i32 leader epoch | i64 transaction | u8 is committed |
        the control batch, as consumers receive it

    The layout is big-endian. A leader creates this command only after checking that the transaction with this number is
    open. The producer continues with the epoch in the control batch.
    """

    TYPE: ClassVar[int] = 10
    VERSION: ClassVar[int] = 1

    __slots__ = (
        "base_offset", "batch", "epoch", "is_commit", "leader_epoch", "number", "partition", "producer_id", "split",
        "topic_id",
    )  # fmt: skip

    def __init__(  # noqa: PLR0913 - the fields that are stored in the log
        self,
        *,
        topic_id: bytes,
        partition: int,
        split: int,
        base_offset: int,
        leader_epoch: int,
        number: int,
        is_commit: bool,
        batch: Buffer,
    ) -> None:
        self.topic_id = topic_id
        self.partition = partition
        self.split = split
        self.base_offset = base_offset
        self.leader_epoch = leader_epoch
        self.number = number
        self.is_commit = is_commit
        self.batch = batch
        header = read_header(batch)
        self.producer_id, self.epoch = header.producer_id, header.producer_epoch

    def __repr__(self) -> str:
        outcome = "committed" if self.is_commit else "aborted"
        return f"Mark({self.topic_id.hex()}-{self.partition}/{self.split} at {self.base_offset}, {outcome})"

    def encode(self) -> tuple[Buffer, Buffer]:
        head = MARK_HEAD.pack(
            self.topic_id,
            self.partition,
            self.split,
            self.base_offset,
            self.leader_epoch,
            self.number,
            self.is_commit,
        )
        return head, self.batch

    @classmethod
    def decode(cls, version: int, data: memoryview) -> Self:
        if version > cls.VERSION:
            raise UnknownCommandError(f"Mark version {version} (the highest supported is {cls.VERSION})")
        topic_id, partition, split, base_offset, leader_epoch, number, is_commit = MARK_HEAD.unpack_from(data)
        return cls(
            topic_id=topic_id,
            partition=partition,
            split=split,
            base_offset=base_offset,
            leader_epoch=leader_epoch,
            number=number,
            is_commit=bool(is_commit),
            batch=bytes(data[MARK_HEAD.size :]),
        )

    def on_append(self, state: "ShardState") -> None:
        chain = state.chains[self.topic_id, self.partition]
        chain.newest.admit_marker(self)
        chain.transactions.admitted.pop(self.producer_id, None)

    def execute(self, state: "ShardState", at: CommandPosition) -> int:
        chain = state.chains[self.topic_id, self.partition]
        chain.commit_marker(self, at.segment, at.position + MARK_HEAD.size)
        state.changed.add(chain)
        state.producer_marks[chain] = 0
        return self.base_offset
