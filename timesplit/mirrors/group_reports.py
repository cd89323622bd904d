"""Explains why a group's offsets differ from those in Kafka, and what to do about it."""

import re
import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from sharding.api.mirrored_offsets import NO_OFFSET, MirroredOffset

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
    pattern = shlex.quote(re.escape(name))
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
        case Outcome.UNMOVED:
            topics = {row.kafka.topic for row in differing if row.decision.outcome is Outcome.UNMOVED}
            reason = (
                f"It has newer commits in Kafka for promoted topics: {', '.join(sorted(topics))}. {difference} Stop its"
                " consumers there, correct its offsets here with `timesplit groups reset`, and restart them with this"
                f" cluster's address. Then run `mirror run --once` with {keep} to end this report."
            )
            return GroupReport(Severity.PROBLEM, reason)
        case Outcome.KEPT:
            return GroupReport(Severity.DIFFERENCE, f"{difference} The mirror keeps the change that was made here.")
        case _:
            return GroupReport(Severity.DIFFERENCE, f"{difference} The copied records end there.")


def report_vanished(here: MirroredOffset) -> GroupReport:
    return GroupReport(
        Severity.DIFFERENCE,
        f"Its offset in {here.topic}-{here.partition} was deleted or has expired in Kafka, and stays {here.offset}"
        " here. Use `timesplit groups reset` or `timesplit groups delete` if the group should start elsewhere.",
    )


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
