"""Carries rounds from a primary to its standby. It stores nothing, so a new process continues where another ended."""

import re
import time
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final

from msgspec.structs import replace

from sharding.api.standby_roles import Writer
from sharding.api.standbys import ROUND_BYTES, ReadRequest, RoundReport, WriteRequest

from ..clients.node_client import ClientError, get_status
from .sites import Site

# Copying an inexact cut ends the standby's exactness at once, so it waits this long for an exact one.
INEXACT_AFTER_S: Final = 10.0
# A switch needs no exact cut before its fence, and must learn of open transactions after it.
SWITCH_INEXACT_AFTER_S: Final = 0.5
ROUND_BYTES_MIN: Final = 64 << 10


@dataclass(frozen=True)
class Choices:
    """The patterns of `--discard` and `--accept-loss-of`."""

    discarded: Sequence[re.Pattern[str]] = ()
    accepted_losses: Sequence[re.Pattern[str]] = ()


class RoundCarrier:
    def __init__(
        self, primary: Site, standby: Site, writer: Writer, choices: Choices, *, is_switch: bool = False
    ) -> None:
        self._primary = primary
        self._standby = standby
        self.writer = writer
        self._choices = choices
        self._is_switch = is_switch
        self._bytes_max = ROUND_BYTES
        self._memo = b""
        self._report: RoundReport | None = None
        self._reported_s = 0.0
        self._exact_cut_s = time.monotonic()
        self._stopped_topics: set[str] = set()
        # `--discard` applies to the problems that the operator has seen, and not to later ones.
        self._discardable: set[str] | None = None

    def carry(self) -> RoundReport:
        """Copy one round, with one request to each cluster. Raises: ClientError."""
        previous, self._report = self._report, None
        if previous is None:
            previous = self._write(WriteRequest(self.writer, memo=self._memo))
        waited_ms = int((time.monotonic() - self._reported_s) * 1_000)
        patience_s = SWITCH_INEXACT_AFTER_S if self._is_switch else INEXACT_AFTER_S
        accepts_inexact = time.monotonic() - self._exact_cut_s >= patience_s
        content = self._read(ReadRequest(previous.cursor, accepts_inexact, self._is_switch, self._bytes_max), previous)
        request = WriteRequest(
            self.writer,
            memoryview(content),
            previous.memo,
            waited_ms,
            discarded=_select(self._discardable or (), self._choices.discarded),
            accepted_losses=_select(self._stopped_topics, self._choices.accepted_losses),
        )
        try:
            report = self._report = self._write(request)
        except ClientError as error:
            if get_status(error) != HTTPStatus.REQUEST_ENTITY_TOO_LARGE or self._bytes_max <= ROUND_BYTES_MIN:
                raise
            self._bytes_max //= 2
            return self.carry()
        if report.has_round:
            if self._discardable is None:
                report = replace(report, notices=[*report.notices, *self._list_unmatched_patterns(report)])
            self._note_round(report)
        return report

    def _read(self, request: ReadRequest, previous: RoundReport) -> bytes:
        """Send only the changes of the cursor, unless the node that gets them lacks the previous one."""
        if previous.cursor_patch:
            try:
                return self._primary.read_round(replace(request, cursor=previous.cursor_patch, is_patch=True))
            except ClientError as error:
                if get_status(error) != HTTPStatus.BAD_REQUEST:
                    raise
        return self._primary.read_round(request)

    def _list_unmatched_patterns(self, report: RoundReport) -> list[str]:
        return [
            f"--discard '{pattern.pattern}' matches no stopped topic, so it deletes nothing. It takes a regular"
            " expression for whole names, such as 'a|b'."
            for pattern in self._choices.discarded
            if not _select(report.problems, [pattern])
        ]

    def _write(self, request: WriteRequest) -> RoundReport:
        report = self._standby.write_round(request)
        self._memo, self._reported_s = report.memo, time.monotonic()
        return report

    def _note_round(self, report: RoundReport) -> None:
        if not report.obstacle:
            self._exact_cut_s = time.monotonic()
        self._stopped_topics |= report.problems.keys()
        self._discardable = {*report.problems} if self._discardable is None else self._discardable & {*report.problems}

    def list_unresolved(self, report: RoundReport) -> list[str]:
        """Return the topics whose problems the choices will not resolve in the next round."""
        losses = [name for name, problem in report.problems.items() if problem.is_loss]
        resolved = _select(self._discardable or (), self._choices.discarded)
        resolved += _select(losses, self._choices.accepted_losses)
        return sorted(report.problems.keys() - resolved)


def _select(names: Collection[str], patterns: Sequence[re.Pattern[str]]) -> list[str]:
    return [name for name in names if any(pattern.fullmatch(name) for pattern in patterns)]
