"""Schedules a shard's checkpoints so that a restart replays little of the log (docs/decisions/0007)."""

import asyncio
from collections.abc import Callable

# Replaying one command has a fixed cost, equal to that of replaying this many bytes of payload.
COMMAND_BYTES = 2_048
# A node cannot lead a shard until it has applied all committed entries. After this many commands, a checkpoint
# therefore follows within `PAUSE_S`. The cost of a checkpoint, like that of a restart, grows with the number of
# partitions. The threshold is therefore at least `COMMANDS_PER_PARTITION` for each, which bounds the cost per command.
COMMANDS_MAX = 4_096
COMMANDS_PER_PARTITION = 128
# For the same reason, a large state allows one command for this many bytes that a checkpoint processes.
COST_BYTES_PER_COMMAND = 512
PAUSE_S = 1.0
# On a busy node, encoding gets this share of a core for up to `PAUSE_S`. At full speed, it would stall the loop.
PACED_SHARE = 0.1


class CheckpointSchedule:
    """Calls `save` on the event loop when a checkpoint is due, but never while an entry is being applied.

    `save` must call `on_saved`. An instance belongs to one event loop.
    """

    __slots__ = ("_bytes", "_bytes_max", "_call_soon", "_commands", "_commands_max", "_is_due", "_save", "_timer")

    def __init__(
        self, bytes_max: int, save: Callable[[], None], call_soon: Callable[[Callable[[], object]], object]
    ) -> None:
        self._bytes_max = bytes_max
        self._save = save
        self._call_soon = call_soon
        self._timer: asyncio.TimerHandle | None = None
        self._is_due = False
        self._bytes = self._commands = 0
        self._commands_max = COMMANDS_MAX

    def on_applied(self, size: int, command_count: int) -> None:
        """Count an applied log entry, and schedule a checkpoint if the bytes or commands reach their threshold."""
        self._bytes += size + COMMAND_BYTES * command_count
        self._commands += command_count
        if self._bytes >= self._bytes_max:
            self._schedule_save()
        elif self._commands >= self._commands_max and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(PAUSE_S, self._schedule_save)

    def on_saved(self, partition_count: int, cost_bytes: int) -> None:
        self._commands_max = max(
            COMMANDS_MAX, COMMANDS_PER_PARTITION * partition_count, cost_bytes // COST_BYTES_PER_COMMAND
        )
        self._is_due = False
        self._bytes = self._commands = 0
        self.stop()

    def stop(self) -> None:
        """Cancel the pending checkpoint timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule_save(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._call_soon(self._save)
