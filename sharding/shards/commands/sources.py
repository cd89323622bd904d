"""The commands that change a partition's sync channels, in the cloud and at the edge."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, ClassVar

import msgspec

from ..inbound_channels import Advance, InboundChannel
from ..outbound_channel import OutboundChannel
from .command import CommandPosition, StructCommand

if TYPE_CHECKING:
    from ..shard_state import ShardState


class Delivered(StructCommand, frozen=True):
    """Moves a channel to a new position. It is in the same log entry as the `Append` with the delivery's records.

    The result is False if the partition is not on this shard.
    """

    TYPE: ClassVar[int] = 96

    topic_id: bytes
    partition: int
    advance: Advance

    def on_append(self, state: "ShardState") -> None:
        if (chain := state.chains.get((self.topic_id, self.partition))) is not None:
            chain.inbound.admit(self.advance)

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        if (chain := state.chains.get((self.topic_id, self.partition))) is None:
            return False
        chain.inbound.commit(self.advance)
        return True


class SetOutbound(StructCommand, frozen=True):
    """Replaces the state of a partition's channel at the edge by compare-and-set. The result is True on success."""

    TYPE: ClassVar[int] = 97

    topic_id: bytes
    partition: int
    expected: OutboundChannel | None
    channel: OutboundChannel | None

    def execute(self, state: "ShardState", at: CommandPosition) -> bool:
        if (chain := state.chains.get((self.topic_id, self.partition))) is None or chain.outbound != self.expected:
            return False
        chain.outbound = self.channel
        state.mark_changed(self.topic_id, self.partition)
        return True


class RestoreChannels(StructCommand, frozen=True):
    """Adds channels from a backup. It keeps existing ones, so a delayed repetition cannot undo a delivery."""

    TYPE: ClassVar[int] = 98

    topic_id: bytes
    partition: int
    channels: list[InboundChannel]

    def on_append(self, state: "ShardState") -> None:
        if (chain := state.chains.get((self.topic_id, self.partition))) is not None:
            for channel in self.channels:
                chain.inbound.admit_restored(channel)

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        if (chain := state.chains.get((self.topic_id, self.partition))) is not None:
            for channel in self.channels:
                if chain.inbound.find(channel.source, channel.partition) is None:
                    chain.inbound.put(channel)


class FollowChannels(StructCommand, frozen=True):
    """Replaces channels of a standby with those of its primary."""

    TYPE: ClassVar[int] = 115

    topic_id: bytes
    partition: int
    channels: list[InboundChannel]

    def on_append(self, state: "ShardState") -> None:
        if (chain := state.chains.get((self.topic_id, self.partition))) is not None:
            for channel in self.channels:
                chain.inbound.admit_copied(channel)

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        if (chain := state.chains.get((self.topic_id, self.partition))) is not None:
            for channel in self.channels:
                chain.inbound.put(channel)


def encode_channels(channels: Sequence[InboundChannel]) -> bytes:
    return msgspec.msgpack.encode(channels) if channels else b""


def decode_channels(content: bytes) -> list[InboundChannel]:
    return msgspec.msgpack.decode(content, type=list[InboundChannel])
