"""`timesplit cep backfill` and `timesplit cep verify`: recompute the results of an app from stored events."""

import asyncio
import shlex
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import aclosing, contextmanager
from typing import TYPE_CHECKING, Final, NamedTuple

import click
import orjson

from ..errors import EXIT_DATA, TimesplitError
from .app_loader import load_app
from .tables import show_json, show_table
from .time_options import format_timestamp, parse_time_ms, zone_option

if TYPE_CHECKING:
    import faust

    from cep.dsl.streams import MergeOutputs
    from cep.runtime.recompute import RowTimeRange
    from cep.runtime.verify import LateEventCount, RecomputedRow, TopicComparison

SHOWN_MAX: Final = 10
"""The most ids of wrong rows that the JSON output lists for each topic and kind of mismatch."""
AGENT_SINK: Final = "channel"
"""The sink name of a result that a Faust agent consumes."""

until_option = click.option(
    "--until", metavar="TIME", help="Include only rows before this time. Default: all final rows."
)


class _BackfillOptions(NamedTuple):
    since_ms: int
    end_ms: int | None
    includes_late: bool
    topic: str | None


@click.command()
@click.argument("app", metavar="APP")
@click.option("--since", metavar="TIME", required=True, help="Include only rows at or after this time.")
@until_option
@click.option("--include-late", "includes_late", is_flag=True, help="Recompute the rows with the late events too.")
@click.option(
    "--to",
    "topic",
    metavar="TOPIC",
    help="Publish the rows to this topic instead of printing them. It cannot be one of the app's own topics.",
)
@click.option(
    "--result", metavar="NAME", help="Recompute only this result: an output topic, or the name of an agent's stream."
)
@click.option(
    "--verify",
    "is_compared",
    is_flag=True,
    help="Compare the rows instead of printing them, like `timesplit cep verify`.",
)
@zone_option
def backfill(  # noqa: PLR0913 - one parameter per option
    app: str,
    since: str,
    until: str | None,
    topic: str | None,
    result: str | None,
    *,
    includes_late: bool,
    is_compared: bool,
) -> int:
    """Recompute an app's final rows for a time range. Print them as JSON lines, or publish them to another topic."""
    if is_compared:
        if includes_late or topic is not None or result is not None:
            raise click.UsageError("--verify cannot be combined with --include-late, --to or --result.")
        return _compare(app, since, until, is_json=False)
    since_ms, end_ms = _parse_range(since, until)
    assert since_ms is not None, "--since is required."
    found = load_app(app)
    options = _BackfillOptions(since_ms, end_ms, includes_late, topic)
    with translate_errors(found):
        span, omitted = asyncio.run(_backfill(found, get_merges(found), result, options))
    _warn_of_late_events([app, *([] if result is None else ["--result", result])], span, omitted)
    return 0


@click.command()
@click.argument("app", metavar="APP")
@click.option(
    "--since",
    metavar="TIME",
    help="Include only rows at or after this time. Default: all rows that the app has published.",
)
@until_option
@click.option("--json", "is_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--require-rows", "requires_rows", is_flag=True, help="Exit with 3 if an output has no rows to compare.")
@zone_option
def verify(app: str, since: str | None, until: str | None, *, is_json: bool, requires_rows: bool) -> int:
    """Recompute an app's final rows and compare them with its output topics. Exit with 3 if any differ."""
    return _compare(app, since, until, is_json=is_json, requires_rows=requires_rows)


def _compare(app: str, since: str | None, until: str | None, *, is_json: bool, requires_rows: bool = False) -> int:
    from cep.model.events import NEVER_MS
    from cep.runtime.verify import TOPIC_SINK_PREFIX

    times = _parse_range(since, until)
    found = load_app(app)
    merges = get_merges(found)
    sinks = [sink for one in merges for node, sink in one.outputs if node.is_final]
    if not any(sink.startswith(TOPIC_SINK_PREFIX) for sink in sinks):
        raise TimesplitError(
            "The app publishes no final results to a topic on its own broker, so there is nothing to verify. Use"
            " `timesplit cep backfill` to print them."
        )
    skipped_sinks = [sink for sink in sinks if not sink.startswith(TOPIC_SINK_PREFIX) and sink != AGENT_SINK]
    stopped: list[str] = []
    with translate_errors(found):
        span, topics, omitted = asyncio.run(_compare_topics(found, merges, *times, stopped.extend))
    empty = [one.topic for one in topics if not one.agree_count and one.is_correct]
    rows = [
        {
            "topic": one.topic,
            "agree": one.agree_count,
            "different": len(one.different),
            "missing": len(one.missing),
            "surplus": len(one.surplus),
            "repeated": one.repeated_count,
        }
        for one in topics
    ]
    if is_json:
        first = [{name: ids[:SHOWN_MAX] for name, ids in _iter_mismatches(one)} for one in topics]
        topic_reports = [{**row, "first": ids} for row, ids in zip(rows, first, strict=True)]
        since_ms = None if span.since_ms == NEVER_MS else span.since_ms
        show_json(
            {
                "since_ms": since_ms,
                "until_ms": span.end_ms,
                "topics": topic_reports,
                "not_compared": skipped_sinks,
                "without_rows": empty,
                "stopped_groups": stopped,
                "late_events": {one.topic: one.within_count + one.earlier_count for one in omitted},
            }
        )
    else:
        show_table(rows)
        click.echo(_describe_compared_range(span))
        for one in topics:
            for name, ids in _iter_mismatches(one):
                click.echo(f"{one.topic}: The first {name} row is {ids[0]}.")
            if one.repeated_count and one.is_exactly_once:
                click.echo(f"{one.topic}: Rows are duplicated, although the app is configured to publish exactly once.")
        for sink in skipped_sinks:
            click.echo(f"Not compared: {sink}")
        for group in stopped:
            _warn(
                f"No worker of {group} is running, so nothing was compared for the final events after this range."
                " Start a worker, and verify again."
            )
    for topic in empty:
        _warn(
            f"Nothing was compared for {topic}. Only rows that the app has committed since its latest change can be"
            " verified, and the range has none. If you expect rows, check that a worker is running."
        )
    # Unless the user chose the start, the suggested backfill also covers the late events before the latest change.
    _warn_of_late_events([app], span._replace(since_ms=NEVER_MS) if since is None else span, omitted)
    return 0 if all(one.is_correct for one in topics) and not (requires_rows and empty) else EXIT_DATA


def _describe_compared_range(span: "RowTimeRange") -> str:
    from cep.model.events import NEVER_MS

    if span.end_ms <= max(span.since_ms, NEVER_MS + 1):
        return "Compared range: empty."
    since = "" if span.since_ms == NEVER_MS else f"at or after {format_timestamp(span.since_ms)} and "
    return f"Compared range: rows {since}before {format_timestamp(span.end_ms)}."


def _iter_mismatches(topic: "TopicComparison") -> Iterator[tuple[str, Sequence[str]]]:
    for name, ids in (("different", topic.different), ("missing", topic.missing), ("surplus", topic.surplus)):
        if ids:
            yield name, ids


async def _compare_topics(
    app: "faust.App",
    merges: "Sequence[MergeOutputs]",
    since_ms: int | None,
    end_ms: int | None,
    on_stopped: Callable[[list[str]], None],
) -> "tuple[RowTimeRange, list[TopicComparison], list[LateEventCount]]":
    from cep.runtime.recompute import RowTimeRange
    from cep.runtime.verify import (
        check_streams,
        count_late_events,
        fetch_published_range,
        find_stopped_groups,
        select_published,
        verify_outputs,
    )

    await check_streams(app, merges)
    published = await fetch_published_range(app, merges)
    if end_ms is not None and end_ms > published.end_ms:
        raise TimesplitError(
            f"--until is too late. So far the app has published {_describe_rows_before(published.end_ms)}."
        )
    if since_ms is not None and since_ms >= published.end_ms:
        raise TimesplitError(
            f"--since is too late. So far the app has published {_describe_rows_before(published.end_ms)}."
        )
    if end_ms is not None and end_ms <= published.since_ms:
        raise TimesplitError(f"--until is too early. The app's rows begin at {format_timestamp(published.since_ms)}.")
    begin_ms = published.since_ms if since_ms is None else max(since_ms, published.since_ms)
    span = RowTimeRange(begin_ms, published.end_ms if end_ms is None else end_ms)
    if end_ms is None:
        on_stopped(await find_stopped_groups(app, [one for one in merges if one.outputs], published.end_ms))
    topics = await verify_outputs(app, merges, span, _warn)
    return span, topics, await count_late_events(app, select_published(merges), span)


async def _backfill(
    app: "faust.App", merges: "Sequence[MergeOutputs]", result: str | None, options: _BackfillOptions
) -> "tuple[RowTimeRange, list[LateEventCount]]":
    """Print or publish the rows, and return their time range and the late events that they omit."""
    from cep.runtime.backfill_topic import check_target, publish_rows
    from cep.runtime.recompute import RowTimeRange
    from cep.runtime.verify import check_streams, count_late_events, fetch_final_end_ms, recompute_rows

    since_ms, end_ms, includes_late, topic = options
    if topic is not None:
        check_target(app, merges, topic)
    selected = _select_result(merges, result, needs_one=topic is not None)
    checked = merges if result is None else selected
    await check_streams(app, checked)
    span = RowTimeRange(since_ms, await fetch_final_end_ms(app, checked) if end_ms is None else end_ms)
    if span.since_ms >= span.end_ms:
        raise TimesplitError(f"--since is too late. So far the app can compute {_describe_rows_before(span.end_ms)}.")
    async with aclosing(recompute_rows(app, selected, span, _warn, includes_late=includes_late)) as rows:
        if topic is None:
            async for one in rows:
                click.echo(_format_line(one))
        else:
            done = await publish_rows(app, selected, span, rows, topic)
            present = f" It already had {_count(done.present_count, 'row')} of this range." * bool(done.present_count)
            click.echo(f"Published {_count(done.published_count, 'row')} to {topic}.{present}")
            if done.behind_count:
                _warn(
                    f"{topic} already had records that are as new as {_count(done.behind_count, 'row')} of these, which"
                    " may therefore be late there. Queries include late rows. To avoid them, publish ranges in time"
                    " order."
                )
    return span, [] if includes_late else await count_late_events(app, selected, span)


def _select_result(merges: "Sequence[MergeOutputs]", result: str | None, *, needs_one: bool) -> "list[MergeOutputs]":
    """Return the merges with the final outputs that --result selects. Raises TimesplitError."""
    from cep.runtime.verify import get_result_name, select_outputs

    names = sorted({get_result_name(node, sink) for one in merges for node, sink in one.outputs if node.is_final})
    if result not in names and (result is not None or (needs_one and len(names) != 1)):
        problem = "--to publishes one result" if result is None else f"The app has no final result {result!r}"
        choices = f"Choose one with --result: {', '.join(names)}" if names else "The app has none"
        raise TimesplitError(f"{problem}. {choices}.")
    selected = select_outputs(merges, lambda node, sink: result in {None, get_result_name(node, sink)})
    if not needs_one:
        return selected
    # A stream has the same result name for each of its agents and other brokers, but its rows are published once.
    return [one._replace(outputs=list(dict(one.outputs).items())) for one in selected]


def _warn_of_late_events(arguments: Sequence[str], span: "RowTimeRange", omitted: "Sequence[LateEventCount]") -> None:
    from cep.model.events import NEVER_MS

    if not omitted:
        return
    for one in omitted:
        parts = [f"{_count(one.within_count, 'late event')} of {one.topic} in this time range"] * bool(one.within_count)
        if one.earlier_count:
            parts.append(f"{_count(one.earlier_count, 'earlier late event')} of {one.topic} that may affect them")
        _warn(f"The rows omit {', and '.join(parts)}.")
    since_ms = min(one.first_ms for one in omitted) if span.since_ms == NEVER_MS else span.since_ms
    since, until = (shlex.quote(format_timestamp(ms).replace(" ", "T")) for ms in (since_ms, span.end_ms))
    click.echo(
        "To recompute the rows with them, run this command. Add --to TOPIC to publish them to another topic.\n"
        f"  timesplit cep backfill {shlex.join(arguments)} --since {since} --until {until} --include-late",
        err=True,
    )


def _count(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'s' * (count != 1)}"


def _warn(text: str) -> None:
    click.echo(f"Warning: {text}", err=True)


def _describe_rows_before(end_ms: int) -> str:
    from cep.model.events import NEVER_MS

    return "no rows" if end_ms <= NEVER_MS + 1 else f"only rows before {format_timestamp(end_ms)}"


def _format_line(recomputed: "RecomputedRow") -> bytes:
    """Format a recomputed row as a JSON line. Its `value` has the same bytes as the published record would."""
    from cep.engine.records import encode_row

    row = recomputed.row
    fields = {"result": recomputed.result, "key": row.key, "timestamp_ms": row.timestamp_ms, "row": row.row_id}
    return orjson.dumps(fields)[:-1] + b',"value":' + encode_row(row) + b"}"


def get_merges(app: "faust.App") -> "Sequence[MergeOutputs]":
    """Return the app's merges with their outputs. Raises TimesplitError if it has none."""
    from cep.runtime.runner import get_merge_outputs

    if not (merges := get_merge_outputs(app)):
        raise TimesplitError("The app has no input streams. Define one with cep.merge(app, …).")
    return merges


def _parse_range(since: str | None, until: str | None) -> tuple[int | None, int | None]:
    """Parse --since and --until into epoch milliseconds. Raises UsageError if they are invalid or out of order."""
    since_ms = None if since is None else parse_time_ms(since, "--since")
    end_ms = None if until is None else parse_time_ms(until, "--until")
    if since_ms is not None and end_ms is not None and since_ms >= end_ms:
        raise click.UsageError("--since must be before --until.")
    return since_ms, end_ms


@contextmanager
def translate_errors(app: "faust.App") -> Generator[None]:
    """Convert Kafka and `cep` errors into TimesplitError, so that they are printed without a traceback."""
    from aiokafka.errors import KafkaConnectionError, KafkaError

    from cep.errors import CepError
    from cep.kafka.clients import get_brokers

    try:
        yield
    except KafkaConnectionError as error:
        raise TimesplitError(f"Cannot connect to the app's broker at {get_brokers(app).addresses}.") from error
    except (CepError, KafkaError) as error:
        raise TimesplitError(str(error)) from error
