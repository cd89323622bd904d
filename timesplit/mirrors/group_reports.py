"""Explains why a group's offsets differ from those in Kafka, and what to do about it."""

import re
import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from sharding.api.mirrored_offsets import NO_OFFSET, MirroredOffset, OffsetWriter

from ..clients.kafka import Commit
from .offset_rules import Decision, Outcome
from .target_groups import HAS_MEMBERS


class Severity(Enum):
    # Differences are normal while consumers run, so only a command that ends lists them.
    DIFFERENCE = auto()
    PROBLEM = auto()
    CONFLICT = auto()


@dataclass(frozen=True, slots=True)
class GroupReport:
    """`unsafe_topics` must not be promoted, because the group would skip records there or could not be compared."""

    severity: Severity
    reason: str
    unsafe_topics: frozenset[str] = frozenset()


class Comparison(NamedTuple):
    here: MirroredOffset
    kafka: Commit
    decision: Decision


def report_group(name: str, comparisons: Sequence[Comparison]) -> GroupReport | None:
    """Describe the most urgent difference of a group, or return None if it has none."""
    differing = [comparison for comparison in comparisons if comparison.decision.outcome is not Outcome.SETTLED]
    if not differing:
        return None
    worst = max(differing, key=lambda comparison: (comparison.decision.would_skip, comparison.decision.outcome.value))
    unsafe_topics = frozenset(comparison.kafka.topic for comparison in differing if comparison.decision.would_skip)
    difference = _describe_difference(worst)
    origin = worst.here.origin if worst.decision.change is None else worst.decision.change.origin
    pattern = _quote_pattern(name)
    keep = f"`--keep-offsets-of {pattern}`"

    match worst.decision.outcome:
        case Outcome.CONFLICT:
            reason = (
                f"Its offsets have changed both here and in Kafka. {difference} Stop its consumers on one side. Then"
                f" run `mirror run --once` or `mirror promote` with {keep} to keep the offsets here, or with"
                f" `--copy-offsets-of {pattern}` to replace them by Kafka's."
            )
            return GroupReport(Severity.CONFLICT, reason, unsafe_topics)
        case Outcome.BLOCKED:
            reason = (
                f"{HAS_MEMBERS} {difference} Stop the members here until Kafka's offsets are copied. To keep the"
                f" offsets here instead, run `mirror run --once` or `mirror promote` with {keep}."
            )
            return GroupReport(Severity.CONFLICT, reason, unsafe_topics)
        case Outcome.UNMOVED if worst.here.offset == NO_OFFSET and origin.source_offset is None:
            reason = (
                f"{difference} The topic is promoted, and the group has either committed in Kafka since, or expired"
                " here. If it is still in use, set its offsets with `timesplit groups reset` and move its consumers."
                f" Then run `mirror run --once` with {keep} to end this report."
            )
            return GroupReport(Severity.PROBLEM, reason)
        case Outcome.UNMOVED:
            topics = {row.kafka.topic for row in differing if row.decision.outcome is Outcome.UNMOVED}
            reason = (
                f"It has newer commits in Kafka for promoted topics: {', '.join(sorted(topics))}. {difference} Such"
                " commits are never copied. Stop its consumers there, correct its offsets here with"
                " `timesplit groups reset`, and restart them with this cluster's address. Then run `mirror run --once`"
                f" with {keep} to end this report."
            )
            return GroupReport(Severity.PROBLEM, reason)
        case Outcome.KEPT if origin.writer is OffsetWriter.UNKNOWN:
            reason = (
                f"{difference} The offset here is from release 0.3, so it is not known whether the group has moved or"
                f" was reset in Kafka. If it was reset, add `--copy-offsets-of {pattern}` before the promotion, or use"
                " `timesplit groups reset` afterwards."
            )
            return GroupReport(Severity.DIFFERENCE, reason)
        case Outcome.KEPT:
            return GroupReport(Severity.DIFFERENCE, f"{difference} The mirror keeps the change that was made here.")
        case _:
            return GroupReport(Severity.DIFFERENCE, f"{difference} The copied records end there.")


def report_hidden(name: str, copied_topics: frozenset[str]) -> GroupReport:
    """Report a group that Kafka hides. Its copied offsets may have missed a reset."""
    reason = "The source denies access. Add an ACL there for Describe on the group."
    if copied_topics:
        reason += f" To keep the offsets that were copied earlier, add `--keep-offsets-of {_quote_pattern(name)}`."
    return GroupReport(Severity.PROBLEM, reason, copied_topics)


def report_unreplaced(name: str, offsets: Sequence[MirroredOffset]) -> GroupReport:
    """Report the offsets that `--copy-offsets-of` has left, because Kafka has none for their partitions."""
    first = offsets[0]
    reason = (
        f"Kafka has no offset in {first.topic}-{first.partition} to replace {first.offset} here. To keep it, run the"
        f" command again without `--copy-offsets-of {_quote_pattern(name)}`. To remove it, first delete the group"
        " here with `timesplit groups delete`."
    )
    return GroupReport(Severity.PROBLEM, reason, frozenset(here.topic for here in offsets))


def report_vanished(here: MirroredOffset) -> GroupReport:
    """Report a copied offset that stays, because Kafka does not say whether it was deleted or has expired."""
    return GroupReport(
        Severity.DIFFERENCE,
        f"Its offset in {here.topic}-{here.partition} was deleted or has expired in Kafka, and stays {here.offset}"
        " here. Use `timesplit groups reset` or `timesplit groups delete` if the group should start elsewhere.",
    )


def _quote_pattern(name: str) -> str:
    return shlex.quote(re.escape(name))


def _describe_difference(comparison: Comparison) -> str:
    here, kafka, decision = comparison
    offset = here.offset
    if decision.change is not None and decision.change.offset is not None:
        offset = decision.change.offset
    shown = "missing" if offset == NO_OFFSET else offset
    sentence = f"Its offset in {kafka.topic}-{kafka.partition} is {shown} here, {kafka.offset} in Kafka"
    if not decision.would_skip:
        return f"{sentence}."
    if offset == NO_OFFSET:
        return f"{sentence}, so with auto.offset.reset=latest it would skip the records from that offset on."
    return f"{sentence}, so it would skip offsets {kafka.offset} to {offset - 1}."
