"""The latest measurement of a node's disk, which `maintenance.disk_budget` publishes for the layers below it."""

from dataclasses import dataclass, field

from .disk_allowance import UNBOUNDED, DiskAllowance


@dataclass(slots=True)
class DiskStatus:
    """The first measurement precedes the start of every job that writes runs.

    `spare_bytes` are free above the reserve, and `working_bytes` is the reserve by which jobs are sized. With
    `is_reserved_for_seals`, the space that is left suffices only for the seals of uploaded streams.
    """

    total_bytes: int = 0
    spare_bytes: int = UNBOUNDED
    working_bytes: int = 0
    is_short: bool = False
    is_reserved_for_seals: bool = False
    allowance: DiskAllowance = field(default_factory=DiskAllowance)
