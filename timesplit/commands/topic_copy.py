"""Runs `timesplit topics copy`, and reports its progress and its result."""

import sys
from collections.abc import Mapping
from dataclasses import asdict
from typing import TYPE_CHECKING, cast

import click

from ..clients.errors import RetriesExhaustedError, end_sentence
from ..clients.node_client import NodeClient, make_path
from .connection_options import add_connection_options
from .data_warnings import check_topic, show_warnings
from .event_time_options import FORMAT_SETTING, PATH_SETTING, TimeChoice, advise, survey_times
from .tables import show_json

if TYPE_CHECKING:
    from ..copies.topic_copy import CopyResult

RESUME_HINT = "Run the same command again to continue. Until then, the new topic's watermark may stand still."


def run_copy(  # noqa: PLR0913 - the parts of one command line
    client: NodeClient,
    old: str,
    new: str,
    *,
    time: TimeChoice | None,
    uses_producer_time: bool,
    before_ms: int | None,
    configs: Mapping[str, str | None],
    attributes: Mapping[str, str],
    registry_url: str | None,
    is_json: bool,
) -> None:
    from ..copies.errors import CopyError
    from ..copies.settings import CopyOptions
    from ..copies.topic_copy import copy_topic

    changes = dict(configs)
    if uses_producer_time:
        if time is not None or PATH_SETTING in changes:
            raise click.UsageError(f"--producer-time cannot be combined with --time or {PATH_SETTING}.")
        changes |= dict.fromkeys((PATH_SETTING, FORMAT_SETTING))
    elif time is not None:
        time = survey_times(client, old, time)
        changes[PATH_SETTING] = time.path
        changes |= {} if time.time_format is None else {FORMAT_SETTING: time.time_format}
    options = CopyOptions(
        configs=changes,
        attributes=attributes,
        inferred_format=None if time is None else time.survey.format,
        uses_producer_time=uses_producer_time,
        before_ms=before_ms,
        registry_url=registry_url,
    )
    try:
        result = copy_topic(client, old, new, options, _show_progress)
    except RetriesExhaustedError as error:
        raise CopyError(f"{end_sentence(error)} {RESUME_HINT}") from error
    except KeyboardInterrupt:
        click.echo(f"\nInterrupted. {RESUME_HINT}", err=True)
        raise
    finally:
        click.echo("\r\033[K" if sys.stderr.isatty() else "", nl=False, err=True)
    settings = cast("Mapping[str, str]", client.request_object("GET", make_path("topics", new))["configs"])
    if is_json:
        show_json({"source": old, "topic": new, **asdict(result)})
    else:
        earlier = "" if result.total_count == result.copied_count else f", {result.total_count:,} in all runs"
        noun = "record" if result.copied_count == 1 else "records"
        click.echo(f"Copied {result.copied_count:,} {noun} from {old} to {new}{earlier}.")
        for line in advise(new, time, settings, 0) if time is not None and result.is_created else ():
            click.echo(add_connection_options(line))
    show_warnings([*_describe_times(result, settings.get(PATH_SETTING, "")), *result.notes])
    if "schema" in settings and result.copied_count:
        check_topic(client, new)


def _show_progress(count: int) -> None:
    if sys.stderr.isatty():
        click.echo(f"\r\033[KCopied {count:,} records", nl=False, err=True)


def _describe_times(result: "CopyResult", path: str) -> list[str]:
    messages: list[str] = []
    if result.unusable_count:
        messages.append(
            f"{result.unusable_count:,} of the copied records had no usable time in {path}. Each has the highest"
            " timestamp before it in its partition."
        )
    if result.unread_count:
        messages.append(
            f"The times of {result.unread_count:,} records were not checked, because this command cannot read the"
            " node's schema registry. With --schema-registry-url, a copy checks them, and needs less memory on the"
            " nodes."
        )
    return messages
