"""Converts the HTTP error responses of a remote node into the errors that an embedded node raises."""

from http import HTTPStatus

from gateway.http.problems import PROBLEMS, ProblemKind
from sharding.errors import UnknownTopicError
from store.errors import UnreliableResultError, add_override

from ..clients.http_api import ProblemError
from ..errors import LoginError, NodeRefusedError
from .hints import OVERRIDE, replace_commands

# Starlette's title for a path that matches no route, which here means that the topic name is impossible.
NO_SUCH_PATH = "NOT_FOUND"


def to_exception(rejection: ProblemError, *preferred: type[Exception]) -> Exception:
    """Return the exception for an error response. `preferred` decides between classes with the same problem title."""
    if rejection.title == NO_SUCH_PATH:
        return UnknownTopicError(rejection.detail)
    if rejection.status == HTTPStatus.UNAUTHORIZED:
        return LoginError(rejection.detail)
    candidates = [kind for kind, problem in PROBLEMS if problem == ProblemKind(rejection.status, rejection.title)]
    kinds = [kind for kind in preferred if kind in candidates] or candidates
    if kinds == [UnreliableResultError]:
        return _to_unreliable_result(rejection)
    return kinds[0](rejection.detail) if len(kinds) == 1 else NodeRefusedError(str(rejection))


def _to_unreliable_result(rejection: ProblemError) -> UnreliableResultError:
    texts = {name: value for name, value in rejection.problem.items() if isinstance(value, str)}
    topic, command = texts.get("topic", ""), texts.get("command")
    message = add_override(replace_commands(rejection.detail, topic, command), OVERRIDE)
    return UnreliableResultError(message, topic, command, texts.get("code"))
