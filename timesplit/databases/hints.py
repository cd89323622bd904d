"""Gives the next step in a node's errors and warnings as a Python call.

A `timesplit` command cannot reach an embedded database, and by default it may reach another server than a connection.
The hints depend on the text of an error, because a connection receives nothing else.
"""

import re
import shlex
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

from gateway.files.options import NOW
from store.errors import InvalidQueryError
from store.inspection.fix_commands import topics_command
from store.runs.predicate_pushdown import NO_SCHEMA

from ..errors import InvalidArgumentError

OVERRIDE: Final = "pass strict=False"
_TIME_SETTINGS: Final = {"--time": "event.time.path", "--time-format": "event.time.format"}
_COPY_COMMAND: Final = "timesplit topics copy "


def add_hint(error: Exception, hint: str) -> None:
    text = str(error).replace(NO_SCHEMA, "the topic has no schema")
    error.args = (f"{text}{'' if text.endswith(('.', '?')) else '.'} {hint}",)


@contextmanager
def suggest_attributes(topic: str) -> Generator[None]:
    """Extend the error for an unknown name, which may be a field that the topic does not declare."""
    try:
        yield
    except InvalidQueryError as error:
        if str(error).startswith(("Unknown column ", "Unknown attribute ")):
            add_hint(error, f"To declare new fields of the records, call database.propose({topic!r}, apply=True).")
        raise


@contextmanager
def suggest_local_tables() -> Generator[None]:
    """Extend the error for an unknown table, which may be a variable of the caller."""
    try:
        yield
    except InvalidQueryError as error:
        if str(error).startswith("There is no table "):
            add_hint(error, "To query a data frame, pass tables={'NAME': frame}.")
        raise


@contextmanager
def explain_chosen_time(column: str | None) -> Generator[None]:
    """Extend the error for a row's time, if `insert` has chosen the column and its caller has not."""
    try:
        yield
    except InvalidArgumentError as error:
        is_about_time = re.match(r"Invalid row \d+: (The time|timestamp)", str(error)) is not None
        if column is not None and is_about_time:
            add_hint(error, f"The event time is taken from {column!r}. For the time of the insert, pass time={NOW!r}.")
        raise


@contextmanager
def replace_copy_command() -> Generator[None]:
    """Replace the command that copies a topic, in the error for a materialized view of another time field."""
    try:
        yield
    except InvalidQueryError as error:
        text, command, arguments = str(error).partition(_COPY_COMMAND)
        if command and text.startswith("A materialized view cannot group by"):
            words = shlex.split(arguments)
            path = words[words.index("--time") + 1]
            topic, copy = words[-2:] if "--" in words else words[:2]
            calls = (
                f"database.create_topic({copy!r}, schema=SCHEMA, configs={{'event.time.path': {path!r}}});"
                f" database.insert({copy!r}, database.events({topic!r}))"
            )
            error.args = (f"{text}{calls}\nFor a large topic on a server, run: {command}{arguments}",)
        raise


def replace_commands(message: str, topic: str, command: str | None) -> str:
    """Replace the commands in a warning's message with calls, as far as `Database` has methods for them."""
    if command is not None and (call := _to_alter_call(topic, command)) is not None:
        return message.replace(command, call)
    # The message of an error has further lines.
    propose = re.compile(f"{re.escape(topics_command('propose', topic))}$", re.MULTILINE)
    return propose.sub(lambda _: f"database.propose({topic!r})", message)


def _to_alter_call(topic: str, command: str) -> str | None:
    words = shlex.split(command)
    options = words[3:-2] if topic.startswith("-") else words[4:]
    if command != topics_command("alter", topic, options) or len(options) % 2:
        return None
    # `--time` also resets the format of the previous field.
    arguments = {"configs": {_TIME_SETTINGS["--time-format"]: "auto"}} if "--time" in options else {}
    for option, text in zip(options[::2], options[1::2], strict=True):
        if option in _TIME_SETTINGS:
            name, value = _TIME_SETTINGS[option], text
        elif option in {"--attribute", "--config"}:
            name, _, value = text.partition("=")
        else:
            return None
        arguments.setdefault("schema" if option == "--attribute" else "configs", {})[name] = value
    return f"database.alter_topic({topic!r}, {', '.join(f'{name}={one!r}' for name, one in arguments.items())})"
