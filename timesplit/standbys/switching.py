"""`timesplit standby switch`: swaps the roles of two healthy clusters. Every step may be repeated.

1. The standby catches up while the primary still accepts writes.
2. The primary becomes a standby of its standby. That is the fence, which each of its nodes confirms. It
   aborts the open transactions.
3. Rounds continue until no transaction is open and the copy is exact.
4. The standby is promoted, and the former primary copies a first round from it.

A switch takes over the standby and then the primary. A cancellation reads the primary's epoch, takes over the standby,
and reopens the primary only under that epoch. However the two interleave, they never both open a cluster.
"""

import time
from contextlib import suppress
from typing import Final

from sharding.api.standby_roles import describe_other_primary
from sharding.api.standbys import FollowMode, PromotionMode, RoleDescription, RoundReport

from ..clients.errors import end_sentence
from ..clients.node_client import ClientError, RetriableError
from ..errors import TimesplitError
from .following import Follower, Observer, check_no_switch
from .problem_lines import list_problem_lines
from .rounds import Choices, RoundCarrier
from .sites import Site

PAUSE_S: Final = 0.05
RETRY_PAUSE_S: Final = 0.5
STALL_S: Final = 60.0


class Switch:
    """Its methods raise TimesplitError."""

    def __init__(self, primary: Site, standby: Site, observer: Observer) -> None:
        self._primary = primary
        self._standby = standby
        self._observer = observer

    def run(self) -> RoundReport:
        """Return the report of the former primary's first round."""
        old, new = self._primary.describe_role(), self._standby.describe_role()
        if _is_switched(old, new):
            self._observer.tell(
                f"The cluster at {self._standby.url} has taken over already. To switch back, swap the addresses."
            )
        else:
            self._check_roles(old, new)
            self._take_over(old, new)
        reverse = Follower(self._standby, self._primary, Choices(), self._observer)
        state = f"The cluster at {self._standby.url} is the primary, but {self._primary.url} does not follow it yet."
        try:
            return reverse.catch_up(reverse.start(FollowMode.RUN))
        except KeyboardInterrupt:
            self._observer.warn(f"{state} Repeat this command.")
            raise
        except TimesplitError as error:
            raise TimesplitError(f"{state} {end_sentence(error)} Repeat this command.") from error

    def _take_over(self, old: RoleDescription, new: RoleDescription) -> None:
        carrier = None
        if not old.role.is_switching:
            carrier = self._start_copy(old)
            self._copy(carrier, is_final=False)
            # The backlog may have taken hours.
            old, new = self._primary.describe_role(), self._standby.describe_role()
            self._check_roles(old, new)
        try:
            self._hand_over(carrier or self._start_copy(old), new)
        except KeyboardInterrupt:
            self._observer.warn(self._describe_unfinished())
            raise
        except TimesplitError as error:
            raise TimesplitError(f"{end_sentence(error)}\n{self._describe_failure(error)}") from error

    def _start_copy(self, old: RoleDescription) -> RoundCarrier:
        writer = self._standby.follow(old, FollowMode.RUN)
        return RoundCarrier(self._primary, self._standby, writer, Choices(), is_switch=True)

    def _describe_failure(self, error: TimesplitError) -> str:
        # After an outage, the request for the fence may still be under way.
        with suppress(ClientError):
            if not isinstance(error, RetriableError) and not self._primary.describe_role().role.is_standby:
                return f"The cluster at {self._primary.url} accepts writes."
        return self._describe_unfinished()

    def _describe_unfinished(self) -> str:
        command = f"timesplit standby switch {self._primary.url} --http {self._standby.url}"
        return (
            "The switch is unfinished, so both clusters may reject writes. Finish it, or cancel it to reopen"
            f" {self._primary.url}, with the same login options:\n  {command}\n  {command} --cancel"
        )

    def _check_roles(self, old: RoleDescription, new: RoleDescription) -> None:
        if new.role.is_switching:
            check_no_switch(old, new, (self._primary.url, self._standby.url))
        if new.role.standby_of != old.cluster_id:
            raise TimesplitError(self._describe_wrong_roles(old, new))
        for site, cluster in ((self._primary, old), (self._standby, new)):
            if cluster.awaited_nodes:
                raise TimesplitError(
                    f"A switch needs all nodes, and node {cluster.awaited_nodes[0]} of the cluster at {site.url} does"
                    " not respond. Start it, or remove it from its cluster."
                )

    def _describe_wrong_roles(self, old: RoleDescription, new: RoleDescription) -> str:
        old_url, new_url = self._primary.url, self._standby.url
        if new.role.is_standby and old.cluster_id != new.cluster_id:
            return describe_other_primary(new.role.standby_of, old.cluster_id)
        if old.role.is_standby or old.cluster_id == new.cluster_id:
            step = "Check the order of the addresses: the argument is the present primary, and --http is its standby."
        elif new.role.promoted_from == old.cluster_id and new.role.generation > old.role.generation:
            step = f"It has been promoted. Next, run `timesplit standby run {new_url} --http {old_url} --rejoin`."
        else:
            rejoin = " --rejoin" if old.role.promoted_from == new.cluster_id else ""
            step = f"First make it one with `timesplit standby run {old_url} --http {new_url}{rejoin}`."
        return f"The cluster at {new_url} is not a standby of the one at {old_url}. {step}"

    def _hand_over(self, carrier: RoundCarrier, new: RoleDescription) -> None:
        self._primary.follow(new, FollowMode.SWITCH)
        self._observer.tell(f"The cluster at {self._primary.url} rejects writes.")
        self._copy(carrier, is_final=True)
        try:
            self._standby.promote(PromotionMode.SWITCH, carrier.writer)
        except ClientError:
            # The first attempt may have lost only its response.
            if not _is_switched(self._primary.describe_role(), self._standby.describe_role()):
                raise
        self._observer.tell(f"All topics are equal. The cluster at {self._standby.url} accepts writes.")

    def _copy(self, carrier: RoundCarrier, *, is_final: bool) -> None:
        """Copy until the standby has no backlog, or finally until it equals the primary."""
        moved_s = time.monotonic()
        while True:
            try:
                report = carrier.carry()
            except RetriableError:
                if time.monotonic() - moved_s >= STALL_S:
                    raise
                time.sleep(RETRY_PAUSE_S)
                continue
            problems = list_problem_lines({name: problem.text for name, problem in report.problems.items()})
            if obstacles := [*report.switch_obstacles, *problems]:
                raise TimesplitError("\n".join(obstacles))
            if is_final and report.is_exact and not report.open_transactions:
                return
            if not is_final and report.has_round and not report.is_behind and not report.delays:
                return
            if report.is_behind:
                moved_s = time.monotonic()
            elif time.monotonic() - moved_s >= STALL_S:
                delays = [f"Topic {name!r}: {text}" for name, text in report.delays.items()]
                delays += [
                    f"A transaction is still open in {place}. Abort it with `kafka-transactions.sh abort`."
                    for place in report.open_transactions
                ]
                raise TimesplitError(f"The standby does not catch up. {next(iter(delays), report.obstacle)}")
            time.sleep(0 if report.is_behind else PAUSE_S)

    def cancel(self) -> None:
        """Reopen the primary, once the standby can no longer be promoted by this switch."""
        old, new = self._primary.describe_role(), self._standby.describe_role()
        if not old.role.is_standby and new.role.standby_of == old.cluster_id:
            return
        if new.role.is_switching:
            check_no_switch(old, new, (self._primary.url, self._standby.url))
        if new.role.standby_of != old.cluster_id or not old.role.is_switching:
            raise TimesplitError(
                f"The cluster at {self._standby.url} is not the standby of an unfinished switch from"
                f" {self._primary.url}, so there is nothing to cancel. If it has taken over, switch in the other"
                " direction."
            )
        self._standby.follow(old, FollowMode.RUN)
        try:
            # A switch that has begun meanwhile has renewed the fence, so that this writer has lost its right.
            self._primary.promote(PromotionMode.CANCEL, old.role.writer)
        except ClientError:
            # The first attempt may have lost only its response.
            if self._primary.describe_role().role.is_standby:
                raise


def _is_switched(old: RoleDescription, new: RoleDescription) -> bool:
    return (
        old.role.standby_of == new.cluster_id and not new.role.is_standby and new.role.promoted_from == old.cluster_id
    )
