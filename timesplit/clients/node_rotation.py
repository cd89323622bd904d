"""The addresses of a connection: requests go to one node until it fails, and then to the next of the same cluster."""

from collections.abc import Callable, Sequence
from http import HTTPStatus
from typing import Final, TypeVar

import msgspec

from ..errors import LoginError, NodeUnreachableError, SettingsError
from .errors import NotConnectedError, end_sentence
from .format_check import FormatCheckingClient
from .http_api import HttpClient, ProblemError

PROBE_TIMEOUT_S: Final = 5.0
# A node that is stopping, or is cut off from the others, responds with these.
_UNAVAILABLE_STATUSES: Final = frozenset((HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT))
# The cluster id that a node reports until it has opened its data directory.
_STILL_STARTING: Final = ""

T = TypeVar("T")


class _Liveness(msgspec.Struct):
    cluster_id: str | None = None


class NodeRotation:
    """Thread-safe without a lock: at worst, a race makes a request try a failed node once more."""

    def __init__(self, clients: Sequence[FormatCheckingClient]) -> None:
        """Find the first node that responds, whose cluster the others must belong to.

        Raises NotConnectedError, LoginError, or SettingsError if there are no clients.
        """
        if not clients:
            raise SettingsError("The list of node addresses is empty.")
        self._clients = clients
        self._current = 0
        # The client that is known to reach the cluster. An address can lead to another one after its node has failed.
        self._verified: HttpClient | None = None
        self._cluster_id: str | None = None
        self.call(lambda _client: None, is_repeatable=True)

    def call(self, send: Callable[[FormatCheckingClient], T], *, is_repeatable: bool) -> T:
        """Call `send` with the current node's client, and after a failure with each other one, if that is safe.

        Raises the errors of `send`. NotConnectedError means that no node has received the request.
        """
        unsent_errors: list[NotConnectedError] = []
        last_error: Exception | None = None
        first = self._current
        for index in (*range(first, len(self._clients)), *range(first)):
            try:
                self._verify(index)
                return send(self._clients[index])
            except NotConnectedError as error:
                self._leave(index)
                unsent_errors.append(error)
            except (NodeUnreachableError, ProblemError) as error:
                status = error.status if isinstance(error, ProblemError) else None
                if status is not None and status not in _UNAVAILABLE_STATUSES:
                    raise
                self._leave(index)
                # A query that took too long on one node would take as long on the next.
                if not is_repeatable or status == HTTPStatus.GATEWAY_TIMEOUT:
                    raise
                last_error = error
        if last_error is not None:
            raise last_error
        if len(unsent_errors) == 1:
            raise unsent_errors[0]
        raise NotConnectedError(" ".join(map(end_sentence, unsent_errors))) from unsent_errors[0]

    def _leave(self, index: int) -> None:
        if len(self._clients) > 1 and self._current == index:
            self._verified = None
            self._current = (index + 1) % len(self._clients)

    def _verify(self, index: int) -> None:
        """Make a node the current one. Raises NotConnectedError unless it responds and belongs to the cluster."""
        client = self._clients[index]
        if client is self._verified:
            return
        cluster_id = self._fetch_cluster_id(client)
        if cluster_id == _STILL_STARTING:
            if self._cluster_id is not None:
                raise NotConnectedError(f"The node at {client.url} is still starting.")
            self._current = index
            return
        if self._cluster_id is not None and cluster_id != self._cluster_id:
            raise NotConnectedError(
                f"The node at {client.url} belongs to cluster {cluster_id}, but this connection to {self._cluster_id}."
                " Remove its address."
            )
        self._cluster_id = cluster_id
        self._verified = client
        self._current = index

    def _fetch_cluster_id(self, client: HttpClient) -> str | None:
        # A single address has no alternative that would be worth giving up early for.
        timeout_s = PROBE_TIMEOUT_S if len(self._clients) > 1 else float("inf")
        try:
            response = client.request_with_token("GET", "/health/live", timeout_s=timeout_s)
            return msgspec.json.decode(response.content, type=_Liveness).cluster_id
        except (ProblemError, msgspec.DecodeError) as error:
            raise NotConnectedError(f"The server at {client.url} is not a Timesplit node: {error}") from error
        except NotConnectedError:
            raise
        except NodeUnreachableError as error:
            raise NotConnectedError(str(error)) from error
        except LoginError as error:
            if self._cluster_id is None:
                raise
            raise NotConnectedError(str(error)) from error  # One node's certificate must not hide the other nodes.
