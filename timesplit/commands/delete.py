"""`timesplit delete`: count the records of a time range, ask, delete them, and wait until the disks are clean."""

import sys
import time
from collections.abc import Sequence
from typing import Final, cast

import click
import msgspec

from query.deletions.messages import DeletionPreview, DeletionRequest, StartedDeletion
from store.errors import InvalidTimeError
from store.model.time_arguments import parse_deletion_bound_ms
from store.model.timestamps import format_timestamp_ms

from ..clients.deletions import DeletionRun, describe_wait, encode_count_query
from ..clients.erasure_progress import TIMEOUT_S, Report
from ..clients.node_address import NodeTarget
from ..clients.node_client import ClientError, RetryingClient, get_rows, make_path
from .connection_options import node_options, topic_argument
from .tables import show_json
from .time_options import format_timestamp, is_local, parse_time_options

QUIET_WAIT_S: Final = 3.0
"""Most deletions are over by then, so the command says nothing about its wait before."""


@click.command(name="delete")
@topic_argument
@click.option("--from", "first", required=True, metavar="TIME", help="Start of the time range (inclusive).")
@click.option("--to", "end", required=True, metavar="TIME", help="End of the time range (exclusive).")
@click.option(
    "--key",
    "keys",
    multiple=True,
    help="Delete only the records with this key, also in Avro, Protobuf, JSON or another tag order. Repeatable.",
)
@click.option("--key-file", type=click.File("rb"), help="File with the exact bytes of a key, instead of --key.")
@click.option("--yes", "is_confirmed", is_flag=True, help="Do not ask for confirmation.")
@click.option("--dry-run", "is_dry_run", is_flag=True, help="Only count the records.")
@click.option(
    "--no-wait",
    is_flag=True,
    help="Exit as soon as all records are hidden. The nodes remove them from their disks in the background.",
)
@node_options
def command(  # noqa: PLR0913 - one parameter per option
    topic: str,
    *,
    first: str,
    end: str,
    keys: Sequence[str],
    key_file: click.utils.LazyFile | None,
    is_confirmed: bool,
    is_dry_run: bool,
    no_wait: bool,
    address: NodeTarget,
    is_json: bool,
) -> int:
    """Delete the records of a time range, after showing their count. Records that arrive later are kept.

    This does not wait for a standby, which deletes them only while it is copied. See `timesplit standby status` there.
    """
    bounds = parse_time_options(**{"from": first, "to": end})
    for option, text in bounds.items():
        try:
            parse_deletion_bound_ms(text, now_ms=0)
        except InvalidTimeError as error:
            raise click.UsageError(f"Invalid --{option}: {error}") from error
    wanted = [*keys, *([] if key_file is None else [cast("bytes", key_file.read())])]
    client = RetryingClient(address)
    path = make_path("topics", topic, "deletions")
    counted = client.request_object("GET", f"{path}?{encode_count_query(bounds, wanted)}")
    preview = msgspec.convert(counted, DeletionPreview)

    def send(request: DeletionRequest) -> StartedDeletion:
        return msgspec.convert(client.request_object("POST", path, body=msgspec.to_builtins(request)), StartedDeletion)

    def list_erasures() -> Sequence[Report]:
        return get_rows(client.request_object("GET", make_path("topics", topic, "erasures")), "erasures")

    _show_count(preview, has_keys=bool(wanted), is_dry_run=is_dry_run, is_json=is_json)
    run = DeletionRun(preview, send, list_erasures)
    should_delete = preview.count > 0 and not is_dry_run
    if should_delete:
        if not is_confirmed:
            _confirm()
        _delete(run, should_wait=not no_wait)

    if is_json:
        result = {"deleted_count": run.hidden_count, "is_over": run.is_over, "erasures": [*run.reports.values()]}
        show_json({**counted, **result})
    elif should_delete and run.is_hidden:
        _show_result(run)
    has_succeeded = run.is_over or (no_wait and run.is_hidden)
    return 0 if has_succeeded or not should_delete else 1


class _Reporter:
    """Prints each reason for waiting once. The next steps do not depend on the disks, so they precede a long wait."""

    def __init__(self, run: DeletionRun) -> None:
        self._run = run
        self._first_s: float | None = None
        self._shown = set[str]()
        self._has_shown_steps = False

    def report_wait(self, unfinished: Sequence[Report]) -> None:
        if self._first_s is None:
            self._first_s = time.monotonic()
        reason = describe_wait(unfinished)
        if reason in self._shown or time.monotonic() - self._first_s < QUIET_WAIT_S:
            return
        if self._run.is_hidden and not self._has_shown_steps:
            click.echo(
                "The records are hidden from all readers. You can continue now, and end this wait with Ctrl-C.",
                err=True,
            )
            self.show_next_steps()
        self._shown.add(reason)
        click.echo(reason, err=True)

    def show_next_steps(self) -> None:
        if self._has_shown_steps:
            return
        self._has_shown_steps = True
        for line in _list_next_steps(self._run.preview):
            click.echo(line, err=True)


def _list_next_steps(preview: DeletionPreview) -> list[str]:
    lines = [*preview.advice]
    if preview.refresh_statements:
        lines.append("Load any corrected records now. Then run these statements in this order:")
    return [*lines, *(f"  {statement}" for statement in preview.refresh_statements)]


def _show_count(preview: DeletionPreview, *, has_keys: bool, is_dry_run: bool, is_json: bool) -> None:
    format_time = format_timestamp if is_local() else format_timestamp_ms
    span = f"from {format_time(preview.from_ms)} up to {format_time(preview.to_ms)}"
    verb = "would delete" if is_dry_run else "deletes"
    if not preview.count:
        among = f" among the {_format_records(preview.range_count)}" if has_keys else ""
        lines = [f"Nothing to delete: there is no {'matching ' if has_keys else ''}record{among} {span}."]
    elif has_keys:
        lines = [f"This {verb} {preview.count:,} of the {_format_records(preview.range_count)} {span}."]
    else:
        lines = [f"This {verb} the {_format_records(preview.count)} {span}."]
    if preview.stored_since_count:
        lines.append(
            f"Of those, {preview.stored_since_count:,} arrived after an earlier deletion of their time, and may be"
            " corrected records."
        )
    if len(preview.requests) > 1:
        lines.append(f"The range is deleted in {len(preview.requests)} parts, each after the previous one is over.")
    click.echo("\n".join(lines), err=is_json)
    for notice in preview.notices:
        click.echo(f"Warning: {notice}", err=True)


def _confirm() -> None:
    if not _is_interactive():
        raise ClientError("Nothing was deleted, because there is no terminal to ask on. Add --yes to delete them.")
    click.confirm("Delete them?", abort=True, err=True)


def _is_interactive() -> bool:
    return sys.stdin.isatty() and sys.stderr.isatty()


def _delete(run: DeletionRun, *, should_wait: bool) -> None:
    """Run the deletion. However that ends, say what remains."""
    reporter = _Reporter(run)
    try:
        run.run(should_wait=should_wait, timeout_s=TIMEOUT_S, on_wait=reporter.report_wait)
    except BaseException:
        if run.is_hidden:
            click.echo("The records are hidden, and the nodes continue to remove them from their disks.", err=True)
            reporter.show_next_steps()
        raise
    finally:
        if not run.is_hidden:
            click.echo(run.describe_rest(), err=True)


def _show_result(run: DeletionRun) -> None:
    records = _format_records(run.hidden_count)
    if run.is_over:
        click.echo(f"Deleted {records}.")
    else:
        click.echo(f"Hid {records} from all readers. The nodes are still removing them from their disks.")
    if run.unreachable_nodes:
        click.echo(
            f"These nodes are unreachable and still have the records: {', '.join(map(str, run.unreachable_nodes))}."
            " Each deletes them when it returns."
        )
    if any(report.get("unsearched_file_count") for report in run.reports.values()):
        click.echo("Lost splits or packs were not searched. If one returns, the nodes delete the records from it.")
    if any(report.get("versioned_objects") for report in run.reports.values()):
        click.echo("The bucket keeps old versions of its objects, which may still have the records.")
    for line in _list_next_steps(run.preview):
        click.echo(line)


def _format_records(count: int) -> str:
    return f"{count:,} {'record' if count == 1 else 'records'}"
