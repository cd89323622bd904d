"""The HTTP client with which commands and backups call a node."""

from collections.abc import Generator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from copy import copy
from http import HTTPStatus
from typing import ClassVar, Self, cast
from urllib.parse import quote, unquote

import click
import orjson

from store.errors import add_override
from store.model.name_suggestions import find_closest_name

from ..errors import NodeUnreachableError, TimesplitError
from .errors import end_sentence
from .format_check import FormatCheckingClient
from .http_api import API, Body, HttpClient, ProblemError, StreamingResponse
from .node_address import NodeTarget
from .retry import call_with_retry

# A seal request returns only after its merge, and a query only after it finds its first rows.
RESPONSE_TIMEOUT_S = 3_600.0
_RETRIABLE_STATUSES = frozenset(
    {HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT}
)

Row = Mapping[str, object]


class ClientError(TimesplitError):
    """The node is unreachable or rejected a request. For a rejection, the message includes the node's own."""


class RetriableError(ClientError):
    """A request can be retried: the node is unreachable or overloaded, or a leader election is in progress."""


def get_status(error: Exception) -> int | None:
    """Return the HTTP status with which a node rejected a request."""
    return error.__cause__.status if isinstance(error.__cause__, ProblemError) else None


def make_path(*parts: str) -> str:
    """Join names into an API path, escaping each one as a single segment. Raises UsageError for an empty name."""
    # An empty segment would make the path refer to a different resource.
    if "" in parts:
        raise click.UsageError("A name is empty. Check for an unset shell variable.")
    return "".join("/" + quote(part, safe="") for part in parts)


class NodeClient:
    """A JSON client for the HTTP API of one node. Raises SettingsError for an invalid address or credentials.

    Its first request can also raise OldFormatError, which is no ClientError, so no caller takes it for a rejection.
    """

    prefix: ClassVar[str] = API
    timeout_s: ClassVar[float] = RESPONSE_TIMEOUT_S
    keeps_connection: ClassVar[bool] = False

    def __init__(self, address: NodeTarget) -> None:
        self.credentials = address.load_credentials()
        self._client = self._make_client(address.url)

    def _make_client(self, url: str) -> HttpClient:
        return FormatCheckingClient(url, self.timeout_s, self.credentials, keeps_connection=self.keeps_connection)

    def request(self, method: str, path: str, *, query: Mapping[str, str] | None = None, body: object = None) -> object:
        """Send a request and return the decoded JSON response, or None if it is empty. Raises ClientError."""
        found = self._exchange(method, path, query, body)
        return orjson.loads(found) if found else None

    def request_bytes(self, path: str, body: bytes) -> bytes:
        """Post bytes, and return those of the response. Raises ClientError."""
        return self._exchange("POST", path, None, body)

    def _exchange(self, method: str, path: str, query: Mapping[str, str] | None, body: object) -> bytes:
        with self._open_response(method, path, query, body) as response:
            return response.read()

    def request_object(
        self, method: str, path: str, *, query: Mapping[str, str] | None = None, body: object = None
    ) -> Row:
        """Send a request whose response is a JSON object, and return that object. Raises ClientError."""
        found = self.request(method, path, query=query, body=body)
        assert isinstance(found, dict), f"{path} returned {type(found)} instead of a JSON object."
        return cast("Row", found)

    def without_strict_mode(self) -> Self:
        """Return a client that reads or counts records, whatever the warnings about them are."""
        client = copy(self)
        client._client = self._client.with_header("X-Strict", "false")  # noqa: SLF001 - an instance of this class
        return client

    def stream(
        self, path: str, query: Mapping[str, str], accept: str = "*/*", *, body: object = None
    ) -> AbstractContextManager[StreamingResponse]:
        """Open a streaming response, which may be large or endless. Raises ClientError."""
        return self._open_response("GET" if body is None else "POST", path, query, body, accept)

    @contextmanager
    def _open_response(
        self, method: str, path: str, query: Mapping[str, str] | None, body: object, accept: str = "*/*"
    ) -> Generator[StreamingResponse]:
        """Send a request and yield its response. Failures are raised as ClientError or RetriableError."""
        if isinstance(body, bytes):
            content = Body(body, "application/octet-stream")
        else:
            content = None if body is None else Body(orjson.dumps(body))
        try:
            with self._client.open_response(
                method, f"{self.prefix}{path}", query=query, body=content, accept=accept
            ) as response:
                yield response
        except ProblemError as rejection:
            error_type = RetriableError if rejection.status in _RETRIABLE_STATUSES else ClientError
            if rejection.title == "UNRELIABLE_RESULT":
                raise ClientError(add_override(str(rejection), "add --no-strict")) from rejection
            hint = self._find_hint(rejection.status, path)
            raise error_type(f"{end_sentence(rejection)} {hint}" if hint else str(rejection)) from rejection
        except NodeUnreachableError as error:
            raise RetriableError(str(error)) from error

    def _find_hint(self, status: int, path: str) -> str:
        """Return a sentence to add to an error: how to log in, or a similar topic or group name. It may be empty."""
        if status == HTTPStatus.UNAUTHORIZED and not self.credentials.user:
            return "Use --user to authenticate."
        _, folder, *names = path.split("/")
        field = {"topics": "name", "groups": "group"}.get(folder)
        if status == HTTPStatus.NOT_FOUND and field is not None and names:
            with suppress(ClientError):
                name, rows = unquote(names[0]), get_rows(self.request_object("GET", f"/{folder}"), folder)
                known = [str(one[field]) for one in rows]
                similar = None if name in known else find_closest_name(name, known)
                # A group name may contain control characters.
                return (
                    "" if similar is None else f"Did you mean {similar if similar.isprintable() else ascii(similar)}?"
                )
        return ""


class RetryingClient(NodeClient):
    """A client that retries failed requests once the node has responded at least once. Requests must be idempotent."""

    def __init__(self, address: NodeTarget) -> None:
        super().__init__(address)
        self._has_responded = False

    def request(self, method: str, path: str, *, query: Mapping[str, str] | None = None, body: object = None) -> object:
        def attempt() -> object:
            return super(RetryingClient, self).request(method, path, query=query, body=body)

        found = call_with_retry(path, attempt, (RetriableError,)) if self._has_responded else attempt()
        self._has_responded = True
        return found


def get_rows(response: Row, name: str) -> Sequence[Row]:
    return cast("Sequence[Row]", response[name])


def fetch_current_topics(client: NodeClient) -> Sequence[Row]:
    """List the topics as the catalog's leader knows them, even if the node lags."""
    return get_rows(client.request_object("GET", "/topics", query={"fresh": "true"}), "topics")


def fetch_topics(client: NodeClient) -> Sequence[Row]:
    return get_rows(client.request_object("GET", "/topics"), "topics")
