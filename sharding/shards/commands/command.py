"""The `Command` protocol for replicated commands, and their encoding in a log entry.

An entry's body is a sequence of commands without gaps, each `u8 type, u8 version, u32 length, bytes`, big-endian.
`Append` and `Mark` are a struct followed by a raw batch. The other commands are msgpack arrays (`StructCommand`).
Adding a last field with a default keeps the version, while changing a field's meaning requires a new one.

A command has two effects. `on_append` runs only on the leader, when the command is appended to the log, and may change
only the admission state (a split's `next_*` and `admitted_*` fields). `execute` runs on every replica once the entry is
committed, in log order, and changes the replicated state. Its return value is the result of `Shard.submit`.

`execute` must be deterministic. It reads no clock, randomness, catalog or setting; the leader puts such values into the
command. A rejection that depends on the state is returned as a value. An exception in `execute` is a bug and stops the
shard.
"""

import struct
from collections.abc import Sequence
from typing import TYPE_CHECKING, ClassVar, Protocol, Self

import msgspec

from raft.errors import UnknownFormatError

if TYPE_CHECKING:
    from ..shard_state import ShardState

Buffer = bytes | bytearray | memoryview

COMMAND_HEAD = struct.Struct(">BBI")


class CommandPosition(msgspec.Struct, frozen=True, gc=False):
    """The location of a command: its log entry, and the position of its bytes in this node's segment file."""

    term: int
    entry_index: int
    segment: int
    position: int


class Command(Protocol):
    """A replicated command. `TYPE` is unique within its command table and is never reused."""

    TYPE: ClassVar[int]
    VERSION: ClassVar[int]

    def encode(self) -> Sequence[Buffer]:
        """Encode the command, without the common header."""
        ...

    @classmethod
    def decode(cls, version: int, data: memoryview) -> Self:
        """Decode a command. Raises UnknownCommandError if `version` is newer than this release supports."""
        ...

    def on_append(self, state: "ShardState") -> None: ...
    def execute(self, state: "ShardState", at: CommandPosition) -> object: ...


class UnknownCommandError(UnknownFormatError):
    """The log has a command from a newer release. The node stops, because skipping it would make replicas diverge."""

    def __init__(self, description: str) -> None:
        super().__init__(
            f"Cannot read {description}: the log was written by a newer release. Start this node with that release."
        )


_encoder = msgspec.msgpack.Encoder()


class StructCommand(msgspec.Struct, array_like=True, frozen=True):
    """Base class for commands that are encoded as a msgpack array of their fields."""

    TYPE: ClassVar[int]
    VERSION: ClassVar[int] = 1

    def encode(self) -> Sequence[Buffer]:
        return (_encoder.encode(self),)

    @classmethod
    def decode(cls, version: int, data: memoryview) -> Self:
        if version > cls.VERSION:
            raise UnknownCommandError(f"{cls.__name__} version {version} (the highest supported is {cls.VERSION})")
        return msgspec.msgpack.decode(data, type=cls)

    def on_append(self, state: "ShardState") -> None:
        """Do nothing, because most commands have no effect before they are committed."""
