"""Whether a cluster is a primary or a standby, as its catalog stores it."""

from typing import Final

import msgspec

from ..errors import StandbyError

UNBOUND: Final = "-"
"""The source's topic id in a topic of a former primary, until it has been compared with the new primary's topic."""


class Writer(msgspec.Struct, frozen=True):
    """The right to change a standby of `primary_id`. It ends when another client takes over, and with a promotion."""

    primary_id: str
    epoch: int


class Skip(msgspec.Struct, frozen=True):
    """The report of records that had expired on the primary before they were copied."""

    text: str
    time_ms: int


class CopyProgress(msgspec.Struct, frozen=True):
    """How far a standby has come. The times are by its own clock.

    It has everything that its primary had at `complete_ms`. At `exact_ms`, it also had only whole transactions, and it
    still does if its state has this `fingerprint`. Its groups have no offset ahead of their results if its state has
    the `offsets_fingerprint`. `contact_ms` is the time of the last round, and `change_count` that of the primary's
    catalog. `uncopied` has the reasons for the topics that do not exist here, and `stalled` for those that
    have been waiting for a while, by name. `skips` has the recent ones, and `leader_epoch` is the primary's highest.
    """

    complete_ms: int | None = None
    exact_ms: int | None = None
    fingerprint: bytes = b""
    contact_ms: int | None = None
    change_count: int = 0
    uncopied: dict[str, str] = {}
    offsets_fingerprint: bytes = b""
    stalled: dict[str, str] = {}
    skips: dict[str, Skip] = {}
    leader_epoch: int = 0


class Promotion(msgspec.Struct, frozen=True):
    """What a forced promotion has found, for a client that has lost the response. See `StandbyStatus`."""

    is_switching: bool
    is_exact: bool
    may_lose_results: bool
    complete_ms: int | None
    exact_ms: int | None
    uncopied: dict[str, str]
    problems: dict[str, str]


class ClusterRole(msgspec.Struct, frozen=True):
    """`standby_of` and `promoted_from` are cluster ids, or empty.

    `generation` counts the promotions in the history of a pair of clusters, so the later primary has the higher one.
    `is_switching` means that this cluster has stopped its writes for a switch, and has not seen its successor promoted.
    """

    standby_of: str = ""
    promoted_from: str = ""
    generation: int = 0
    epoch: int = 0
    is_switching: bool = False
    progress: CopyProgress = CopyProgress()
    promotion: Promotion | None = None

    @property
    def is_standby(self) -> bool:
        return bool(self.standby_of)

    @property
    def writer(self) -> Writer:
        return Writer(self.standby_of, self.epoch)


def make_standby_error(action: str) -> StandbyError:
    """Return the error for a rejected change. `action` continues "Cannot", as in "write to 'trades'"."""
    return StandbyError(f"Cannot {action}, because this cluster is a standby. Use its primary.")


def describe_other_primary(primary_id: str, found_id: str) -> str:
    """Explain that the address of a standby's primary leads to another cluster."""
    return (
        f"The standby follows cluster {primary_id}, but the primary's address leads to cluster {found_id}. Nothing was"
        " changed. Check the address. If the primary has lost its disks or was recovered, the standby may have the"
        " only complete copy. Keep it, and take over there with `timesplit standby promote`."
    )
