"""The table of shard command types, and the encoding and decoding of log entry bodies.

To add a command, add a class to this package and list it in `COMMANDS`. `sharding.cluster.data_shards` adds the
commands of the shard's sections.

Type numbers are 1-15 for splits, 16-23 for ticks, 24-31 for erasures, 32-39 for groups, 40-43 for remote storage, 64-95
for transactions and 96-127 for edge sync and later additions.
The catalog's log uses 128 and above (`sharding.cluster.catalog_commands`),
so that one kind of log is never misread as the other. Both kinds use `encode` and `decode_body`.
"""

from collections.abc import Iterator, Mapping, Sequence

from .append import Append
from .barrier import Barrier
from .clock import RecordArrivalTime
from .command import COMMAND_HEAD, Buffer, Command, UnknownCommandError
from .erase import EndErasures, Erase, RecordRollback, ReopenErasures
from .materialized import SetViewPosition
from .outage import ReportOutage, ReportRejections
from .producers import SweepProducers
from .sources import Delivered, FollowChannels, RestoreChannels, SetOutbound
from .splits import Close, Drop, ForgetSplits, Open, RaiseLocalStart, RaiseLogStart
from .takeovers import EndTakeover, TakeOver
from .ticks import CommitTick, Fence, ForgetTicks, SetLease, WidenTicks
from .transactions import Begin, Mark

CommandTable = Mapping[int, type[Command]]


def make_table(commands: Sequence[type[Command]]) -> CommandTable:
    table = {command.TYPE: command for command in commands}
    assert len(table) == len(commands), "Two commands have the same type number."
    return table


COMMANDS: CommandTable = make_table(
    [
        Barrier,
        FollowChannels,
        Append, Open, Close, ForgetSplits, Drop, RaiseLogStart, RecordArrivalTime, Begin, Mark, SweepProducers,
        Fence, CommitTick, ForgetTicks, WidenTicks, SetLease, ReportOutage, ReportRejections,
        Erase, ReopenErasures, EndErasures, RecordRollback, RaiseLocalStart,
        Delivered, SetOutbound, RestoreChannels, SetViewPosition, TakeOver, EndTakeover,
    ]
)  # fmt: skip


def encode(command: Command) -> list[Buffer]:
    """Encode a command as a list of buffers, starting with its header."""
    parts = command.encode()
    head = COMMAND_HEAD.pack(command.TYPE, command.VERSION, sum(map(len, parts)))
    return [head, *parts]


def decode_body(table: CommandTable, body: memoryview) -> Iterator[tuple[Command, int]]:
    """Yield each command of a log entry with the position of its bytes in `body`. Raises: UnknownCommandError."""
    position = 0
    while position < len(body):
        kind, version, length = COMMAND_HEAD.unpack_from(body, position)
        position += COMMAND_HEAD.size
        if (command := table.get(kind)) is None:
            raise UnknownCommandError(f"command type {kind} (version {version}, {length} bytes)")
        assert position + length <= len(body), f"A command of {length} bytes overruns its entry of {len(body)} bytes."
        yield command.decode(version, body[position : position + length]), position
        position += length
