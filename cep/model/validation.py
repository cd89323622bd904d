"""Validation of the attribute and topic names passed to the DSL, with errors that suggest the correct call."""

import re
from typing import Any, Final, TypeVar, cast

from ..errors import PlanError

T = TypeVar("T")
TOPIC_CHARS_MAX: Final = 249
INVALID_TOPIC_CHARS: Final = re.compile(r"[^a-zA-Z0-9._-]")


def check_attribute(method: str, given: object) -> str:
    """Return the attribute that a string or a Record's field names. Raises PlanError, which names the DSL `method`."""
    if not isinstance(name := to_attribute_name(given), str):
        raise PlanError(f"{method} takes the name of an attribute, not {describe_invalid_name(given)}.")
    return name


def describe_invalid_name(given: object) -> str:
    """Describe a value that was passed instead of an attribute name, and what to write instead, for an error."""
    return f"{'a function' if callable(given) else repr(given)}. Use assign(name=…) to give a computed value a name"


def to_attribute_name(given: T) -> T | str:
    """Return the path from which Faust reads a Record's field such as `Trade.price`, or any other value unchanged."""
    if not hasattr(given, "input_name"):
        return given
    field = cast("Any", given)
    name: str = field.model._options.descriptors[field.field].input_name  # noqa: SLF001 - a nested field lacks its own
    return name if field.parent is None else f"{to_attribute_name(field.parent)}.{name}"


def list_topic_names(method: str, given: object) -> list[object]:
    """Return the names of a Faust topic object, or any other value as the only one. Raises PlanError."""
    if not hasattr(given, "topics"):
        return [given]
    topic = cast("Any", given)
    if topic.pattern:
        raise PlanError(f"{method} cannot use the topic pattern {topic.pattern.pattern!r}. Name each topic.")
    return list(topic.topics)


def check_topic(method: str, given: object) -> str:
    """Return the valid name of one topic, given it or a Faust topic. Raises PlanError, which names the DSL `method`."""
    if len(names := list_topic_names(method, given)) != 1:
        raise PlanError(f"{method} takes one topic, but this topic object has {len(names)}: {names}.")
    (given,) = names
    if isinstance(given, list | tuple | set):
        raise PlanError(
            f"{method} takes the name of a topic, not a list. To read several topics, write merge(app, 'a', 'b')."
        )
    if not isinstance(given, str):
        raise PlanError(
            f"{method} takes the name of a topic, such as 'trades', or app.topic(…), not a {type(given).__name__}."
        )
    if given in {"", ".", ".."} or len(given) > TOPIC_CHARS_MAX or INVALID_TOPIC_CHARS.search(given):
        raise PlanError(
            f"{method}: {given!r} is not a valid topic name. Use 1 to {TOPIC_CHARS_MAX} ASCII letters, digits, '.',"
            " '_' and '-'."
        )
    return given
