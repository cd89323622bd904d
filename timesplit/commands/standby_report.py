"""Words the progress and the status of a standby, and what its promotion loses."""

import time
from collections.abc import Sequence
from typing import Final

import click

from sharding.api.standby_remedies import format_spans
from sharding.api.standbys import LISTED_SPANS_MAX, CopyStatus, RoundReport, StandbyStatus, TopicProblem

from ..standbys.problem_lines import list_problem_lines
from .connection_options import add_connection_options
from .data_warnings import show_warnings
from .tables import format_table, show_json
from .time_options import format_timestamp

PROGRESS_S: Final = 5.0
# A warning that persists is repeated after this time.
REPEAT_S: Final = 300.0
NAMES_MAX: Final = 50
LISTED_ENDS_MAX: Final = 8
SILENCE_MS: Final = 60_000


class StandbyReport:
    """With --json, standard output has only the result."""

    def __init__(self, *, is_json: bool) -> None:
        self._is_json = is_json
        self._shown: set[str] = set()
        self._repeat_s = time.monotonic() + REPEAT_S
        self._progress_s = time.monotonic() + PROGRESS_S
        self._is_caught_up = False

    def tell(self, message: str) -> None:
        click.echo(add_connection_options(message), err=self._is_json)

    def warn(self, message: str) -> None:
        if time.monotonic() >= self._repeat_s:
            self._repeat_s, self._shown = time.monotonic() + REPEAT_S, set()
        if message not in self._shown:
            self._shown.add(message)
            show_warnings([message])

    def show_round(self, report: RoundReport, unresolved: list[str]) -> None:
        for notice in report.notices:
            self.warn(notice)
        for line in list_problem_lines({name: _list_all_offsets(report.problems[name]) for name in unresolved}):
            self.warn(line)
        if unresolved and not report.is_complete:
            self.warn("Group offsets are not copied while one of the primary's topics has a problem.")
        if report.busy_groups:
            self.warn(
                f"{_describe_busy_groups(report.busy_groups)} Their commits are overwritten. Move them to the primary."
            )
        if report.is_complete:
            if not self._is_caught_up:
                self.tell(f"Caught up with {_list_counts(report)}.")
            self._is_caught_up, self._progress_s = True, time.monotonic() + PROGRESS_S
        elif time.monotonic() >= self._progress_s:
            self._is_caught_up, self._progress_s = False, time.monotonic() + PROGRESS_S
            self._show_delays(report)

    def _show_delays(self, report: RoundReport) -> None:
        if report.is_behind:
            self.tell(f"Copying {sum(report.lags.values()):,} more offsets of {_count(len(report.lags), 'topic')}.")
            return
        for name, delay in report.delays.items():
            self.warn(f"Topic {name!r} is delayed. {delay}")
        if report.obstacle:
            self.warn(f"The copy is not exact. {report.obstacle}")

    def show_result(self, report: RoundReport) -> int:
        """Print the outcome of `--once`, and return the exit code."""
        if not report.is_complete:
            self._show_delays(report)
        if self._is_json:
            problems = {name: _list_all_offsets(problem) for name, problem in report.problems.items()}
            show_json({"is_complete": report.is_complete, "is_exact": report.is_exact, "problems": problems})
        return int(not report.is_complete)

    def show_next_steps(self, status: StandbyStatus) -> None:
        for step in _list_next_steps(status, is_forced=False):
            self.tell(step)

    def show_roles(self, primary: str, standby: str, *, has_moved: bool) -> None:
        clients = "Restart the clients with the new primary's Kafka or other addresses. " if has_moved else ""
        self.tell(
            f"The cluster at {primary} is the primary, and the one at {standby} is its standby. {clients}To continue"
            f" the copy, run\n  timesplit standby run {primary} --http {standby}"
        )
        if self._is_json:
            show_json({"primary": primary, "standby": standby})


def _list_all_offsets(problem: TopicProblem) -> str:
    """Return a problem's text with the offsets of every partition, because an operator saves those records."""
    spans = problem.spans
    return problem.text.replace(format_spans(spans, LISTED_SPANS_MAX), format_spans(spans, len(spans)), 1)


def has_problems(status: StandbyStatus) -> bool:
    return bool(status.uncopied) or any(topic.problem for topic in status.topics)


def is_unattended(status: StandbyStatus) -> bool:
    """Return whether a standby has had no round for a while, or none at all."""
    return bool(status.standby_of) and (status.contact_ms is None or status.now_ms - status.contact_ms >= SILENCE_MS)


def describe_status(status: StandbyStatus) -> str:
    if not status.standby_of:
        return f"Cluster {status.cluster_id} is a primary."
    if status.is_switching:
        return (
            f"Cluster {status.cluster_id} has stopped its writes for a switch to cluster {status.standby_of}. Repeat"
            " `timesplit standby switch`, or add --cancel to it. If that cluster is lost, promote this one."
        )
    sentences = [f"Standby of cluster {status.standby_of}."]
    if status.complete_ms is None:
        sentences.append("It has not caught up yet.")
    else:
        age_s = max(0, status.now_ms - status.complete_ms) // 1_000
        complete = f"It has everything up to {format_timestamp(status.complete_ms)} ({age_s:,} s ago)"
        sentences.append(f"{complete}, and only whole transactions." if status.is_exact else f"{complete}.")
        if not status.is_exact:
            sentences.append(f"{_describe_incomplete(status)}.")
    if is_unattended(status):
        sentences.append("Nothing is being copied. Check that `timesplit standby run` is running.")
    if status.open_erasure_count:
        sentences.append(f"Erasures, deletions and refreshes in progress: {status.open_erasure_count:,}.")
    return "\n".join([" ".join(sentences), *_list_problems(status)])


def describe_promotion(status: StandbyStatus, *, is_promoted: bool) -> str:
    primary = f"cluster {status.standby_of}"
    if status.is_switching:
        lines = [
            f"This cluster was the primary until it stopped its writes for a switch to {primary}.",
            f"If {primary} has taken over and accepted writes, this cluster lacks them.",
        ]
    elif status.complete_ms is None:
        lines = [f"This cluster has never caught up with {primary}. It has only the records that the table lists."]
    else:
        complete = format_timestamp(status.complete_ms)
        lines = [
            f"This cluster has everything that {primary} had at {complete}. After that time:",
            "  - Any records are lost, and new ones will get their offsets. The table has each topic's ends.",
            "  - Results above the table's watermarks may differ from the ones that the primary has published.",
            "  - Erasures, deletions and changes of users and ACLs are lost. Repeat them.",
        ]
    if status.topics:
        lines += ["", *_format_topics(status.topics), ""]
    lines += [*_list_problems(status, has_remedies=not is_promoted), _describe_exactness(status)]
    if not status.is_switching:
        lines += _list_next_steps(status, is_forced=True)
    if is_promoted:
        lines.append(
            "This cluster is now a primary. Restart the clients with its addresses. When the former primary returns,"
            " keep clients away from it, and make it the standby with `timesplit standby run --rejoin`."
        )
    else:
        lines.append(
            f"Nothing stops {primary} from accepting writes. Keep clients away from it, and repeat this command with"
            " --force."
        )
    return "\n".join(lines)


def _format_topics(topics: Sequence[CopyStatus]) -> list[str]:
    rows = [
        {"topic": topic.name, "watermark": topic.watermark_ms, "ends": _format_ends(topic.ends)} for topic in topics
    ]
    lines = format_table(rows)
    if any(len(topic.ends) > LISTED_ENDS_MAX for topic in topics):
        lines.append("With --json, the report has the end of each partition.")
    return lines


def _format_ends(ends: Sequence[int]) -> str:
    if len(ends) > LISTED_ENDS_MAX:
        return f"{min(ends)} to {max(ends)} in {len(ends):,} partitions"
    return ", ".join(map(str, ends)) or "unknown"


def _list_next_steps(status: StandbyStatus, *, is_forced: bool) -> list[str]:
    """Return the steps that mirrors, synced topics and edges need on the new primary."""
    steps: list[str] = []
    if mirrors := [topic.name for topic in status.topics if topic.was_mirror]:
        steps.append(f"These topics mirrored Kafka, and are ordinary topics after a promotion: {_list_names(mirrors)}.")
    if synced := [topic.name for topic in status.topics if topic.was_synced]:
        steps.append(
            f"Sync destinations are not copied. On the new primary, repeat `timesplit sync add` and then run `timesplit"
            f" sync resume` for these topics: {_list_names(synced)}. They keep all records until then, or until"
            " `timesplit sync remove --discard-unsent`."
        )
    if delivered := [topic.name for topic in status.topics if topic.has_sources]:
        step = f"Point the edges that deliver to these topics to the new primary: {_list_names(delivered)}."
        if is_forced:
            step += (
                " They send again what they still have. If one stops as diverged, run `timesplit sync resume` there."
            )
        steps.append(step)
    return steps


def _describe_busy_groups(groups: Sequence[str]) -> str:
    return f"These groups follow the primary, but have members on the standby: {_list_names(groups)}."


def _describe_exactness(status: StandbyStatus) -> str:
    if status.is_exact:
        return "All transactions are whole, so exactly-once applications continue exactly once."
    groups = f" Their groups are among these: {_list_names(status.groups)}." if status.groups else ""
    cause = _describe_incomplete(status)
    if status.may_lose_results or has_problems(status):
        return f"{cause}, so exactly-once applications may repeat results or miss some.{groups}"
    return f"No result is missing. {cause}, so exactly-once applications may repeat results.{groups}"


def _describe_incomplete(status: StandbyStatus) -> str:
    if status.busy_groups:
        return "Consumers on this cluster use the same groups as consumers on the primary"
    if status.may_lose_results and status.groups:
        return "The group offsets on this cluster may not match its records"
    since = "" if status.exact_ms is None else f" after {format_timestamp(status.exact_ms)}"
    return f"The primary's transactions{since} may have been copied only in part"


def _list_problems(status: StandbyStatus, *, has_remedies: bool = True) -> list[str]:
    problems = {topic.name: topic.problem for topic in status.topics if topic.problem}
    lines = list_problem_lines(problems)[: None if has_remedies else len(problems)]
    lines += [f"Topic {name!r} does not exist here. {reason}" for name, reason in status.uncopied.items()]
    lines += [f"Topic {topic.name!r} has skipped records. {topic.skipped}" for topic in status.topics if topic.skipped]
    behind = [topic.name for topic in status.topics if topic.caught_up_ms is None and not topic.problem]
    if behind and not status.is_switching:
        lines.append(f"These topics have not caught up yet: {_list_names(behind)}.")
    if status.busy_groups:
        lines.append(_describe_busy_groups(status.busy_groups))
    return lines


def _list_names(names: Sequence[str]) -> str:
    more = len(names) - NAMES_MAX
    return ", ".join(map(repr, names[:NAMES_MAX])) + (f" and {more:,} more" if more > 0 else "")


def _list_counts(report: RoundReport) -> str:
    topics, views = _count(report.topic_count, "topic"), _count(report.view_count, "materialized view")
    return f"{topics}, {views}, {_count(report.group_count, 'group')} and {_count(report.user_count, 'user')}"


def _count(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
