"""Error responses as application/problem+json (RFC 9457)."""

from typing import TYPE_CHECKING, cast

import orjson
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from sharding import errors as sharding
from store.errors import UnreliableResultError

from .problems import PROBLEMS, RETRY_AFTER_S, HttpError, classify_error
from .routing import find_allowed_methods

if TYPE_CHECKING:
    from starlette.applications import Starlette

_TITLES = {
    400: "INVALID_REQUEST",
    401: "SASL_AUTHENTICATION_FAILED",
    403: "FORBIDDEN",
    404: "NOT_FOUND",
    405: "METHOD_NOT_ALLOWED",
    408: "REQUEST_TIMED_OUT",
    413: "REQUEST_TOO_LARGE",
    415: "UNSUPPORTED_MEDIA_TYPE",
    429: "THROTTLING_QUOTA_EXCEEDED",
    501: "NOT_IMPLEMENTED",
    503: "SERVICE_UNAVAILABLE",
}


def problem_response(status: int, title: str, detail: str, **extensions: object) -> Response:
    """Build a problem+json response. `extensions` become additional members, as RFC 9457 allows."""
    body = orjson.dumps({"type": "about:blank", "title": title, "status": status, "detail": detail, **extensions})
    headers = {"Retry-After": str(RETRY_AFTER_S)} if status in {429, 503} else None
    return Response(body, status, headers, media_type="application/problem+json")


def error_response(error: Exception, *, status: int | None = None, **extensions: object) -> Response:
    """Build the problem+json response for an exception. `status` overrides the status from `PROBLEMS`."""
    problem = classify_error(error)
    if isinstance(error, sharding.IndexingError):
        extensions["is_indexing"] = True
    if isinstance(error, UnreliableResultError) and error.code is not None:
        extensions |= {"code": error.code, "topic": error.topic, "command": error.command}
    return problem_response(status or problem.status, problem.title, str(error) or problem.title, **extensions)


def find_error_response(error: Exception) -> Response:
    """Build the response for any exception. The details of an unexpected one go only to the log."""
    if isinstance(error, HttpError):
        return problem_response(error.status, _TITLES[error.status], error.detail)
    if any(isinstance(error, kind) for kind, _ in PROBLEMS):
        return error_response(error)
    return problem_response(500, "UNKNOWN_SERVER_ERROR", "Internal server error. See the node's log for details.")


async def on_error(request: Request, error: Exception) -> Response:
    del request
    return find_error_response(error)


async def on_route_error(request: Request, error: Exception) -> Response:
    """Respond to Starlette's own errors, such as an unknown path or an unsupported method."""
    assert isinstance(error, HTTPException)
    path, method = request.scope["path"], request.method  # `request.url` can fail for an invalid Host header.
    details = {404: f"The path {path} does not exist.", 405: f"{path} does not support the {method} method."}
    response = problem_response(
        error.status_code, _TITLES.get(error.status_code, "ERROR"), details.get(error.status_code, error.detail)
    )
    response.headers.update(error.headers or {})
    if error.status_code == 405:
        # The console's static files have no routes that list their methods.
        methods = find_allowed_methods(cast("Starlette", request.app).routes, path) or {"GET", "HEAD"}
        response.headers["Allow"] = ", ".join(sorted(methods))
    return response
