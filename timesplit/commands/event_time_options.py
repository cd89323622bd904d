"""The options `--time` and `--time-format` of `timesplit topics`, and the advice that follows them."""

from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple, TypeVar

import click
import msgspec

from sharding.topics.configs import AUTO_TIME_FORMAT, get_int_config
from store.errors import InvalidSchemaError
from store.inspection.fix_commands import copy_command, topics_command
from store.inspection.time_survey import TimeSurvey
from store.model.field_paths import FieldPath
from store.model.time_formats import TimeFormat

from ..clients.node_client import ClientError, NodeClient, make_path
from .data_warnings import show_warnings
from .time_options import format_timestamp

F = TypeVar("F", bound=Callable[..., object])

PATH_SETTING: Final = "event.time.path"
FORMAT_SETTING: Final = "event.time.format"


class TimeChoice(NamedTuple):
    """The field and format that a command has chosen, and what the stored records say about them."""

    path: str
    time_format: str | None
    survey: TimeSurvey = TimeSurvey(sampled=0)

    @property
    def configs(self) -> dict[str, str | None]:
        """The topic settings. The format is None if it was neither given nor inferred, which selects `auto`."""
        return {PATH_SETTING: self.path, FORMAT_SETTING: self.time_format or self.survey.format}


def event_time_options(command: F) -> F:
    """Add the parameters `time_path` and `time_format` to a command."""
    format_option = click.option(
        "--time-format",
        type=click.Choice([AUTO_TIME_FORMAT, *(one.value for one in TimeFormat)]),
        help="Format of the --time field: RFC 3339 text, or the unit of a number. Default: inferred from stored"
        " records, or else auto, which accepts text and numbers with 10, 13, 16 or 19 digits.",
    )
    path_option = click.option(
        "--time",
        "time_path",
        metavar="PATH",
        help="Take each new record's timestamp from this field, such as ts, source.ts_ms or _headers.ce_time.",
    )
    return path_option(format_option(command))


def parse_time_choice(path: str | None, time_format: str | None, configs: Mapping[str, object]) -> TimeChoice | None:
    """Validate the two options against each other and the command's other settings. Raises UsageError."""
    if path is None:
        if time_format is not None:
            raise click.UsageError("--time-format needs --time PATH.")
        return None
    if conflicts := sorted(configs.keys() & {PATH_SETTING, FORMAT_SETTING}):
        raise click.UsageError(f"--time cannot be combined with another change of {conflicts[0]}.")
    try:
        return TimeChoice(FieldPath.parse(path).text, time_format)
    except InvalidSchemaError as error:
        raise click.UsageError(f"--time: {error}") from error


def survey_times(client: NodeClient, topic: str, choice: TimeChoice) -> TimeChoice:
    """Examine the field in a topic's newest records. That needs the Read permission, so a failure is only reported."""
    query = {"time": choice.path, "time_format": choice.time_format or AUTO_TIME_FORMAT}
    try:
        found = client.request_object("GET", make_path("topics", topic, "time-survey"), query=query)
    except ClientError as error:
        # If the topic or the node is the problem, this raises the error that the user should see.
        client.request_object("GET", make_path("topics", topic))
        show_warnings([f"The format was not inferred, because the stored records cannot be read. {error}"])
        return choice
    return choice._replace(survey=msgspec.convert(found, TimeSurvey))


def make_rewrite_error(topic: str, choice: TimeChoice | None) -> click.UsageError:
    return click.UsageError(
        "Stored records cannot be rewritten in place, so nothing was changed. Copy them to a new topic instead:"
        f" {format_copy_command(topic, choice or TimeChoice('PATH', None))}"
    )


def format_copy_command(topic: str, choice: TimeChoice) -> str:
    return copy_command(topic, choice.path, choice.time_format)


def advise(topic: str, choice: TimeChoice, configs: Mapping[str, str], record_count: int) -> Iterator[str]:
    """Yield what a user should know after a topic with `record_count` records has got these `configs`."""
    survey, path = choice.survey, choice.path
    if choice.time_format is None and survey.format is not None:
        yield f"The format was inferred from {survey.usable:,} stored records."
    elif FORMAT_SETTING not in configs:
        yield (
            f"{path} may be RFC 3339 text, or an epoch time with 10, 13, 16 or 19 digits. For other numbers, declare"
            " the unit with --time-format."
        )
    if not record_count:
        # A copy has no late events, and the order of its history says nothing about its future producers.
        return
    lateness_ms = get_int_config(configs, "lateness.ms")
    if survey.lateness_ms is not None and survey.lateness_ms > lateness_ms:
        command = topics_command("alter", topic, ["--config", f"lateness.ms={survey.lateness_ms}"])
        yield f"The stored records are further out of order than lateness.ms={lateness_ms} allows. Consider: {command}"
    elif survey.lateness_ms is not None:
        yield f"lateness.ms={lateness_ms} is enough for the order of the stored records."
    noun = "record keeps its timestamp" if record_count == 1 else "records keep their timestamps"
    if survey.sampled and survey.matching == survey.sampled:
        yield f"{record_count:,} earlier {noun}. In the newest {survey.sampled:,}, these equal {path} already."
        return
    yield (
        f"{record_count:,} earlier {noun}. To give them the time in {path} too, copy them to a new topic:"
        f" {format_copy_command(topic, choice)}"
    )
    latest_ms, stored_ms = survey.latest_ms, survey.latest_timestamp_ms
    if latest_ms is not None and stored_ms is not None and stored_ms - latest_ms > lateness_ms:
        yield (
            f"The stored timestamps reach {format_timestamp(stored_ms)}, but {path} only {format_timestamp(latest_ms)}."
            " The watermark follows the stored timestamps and never moves back, so new records are late until their"
            " time passes it. The copy does not have this problem."
        )
