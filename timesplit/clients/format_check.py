"""Keeps commands and connections away from a cluster whose data format is too old for them.

Clients assume all features of `FORMAT_MIN`. An older node would reject some of their requests and misread others, so
each client reads `GET /cluster` once, before its first request. Every release has that endpoint, and it needs no ACL.
A cluster's format never falls, so the result stays valid.
"""

import math
import time
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final, NotRequired, TypedDict, cast, override

import orjson

from ..errors import NodeUnreachableError
from .credentials import NO_CREDENTIALS, Credentials
from .errors import NotConnectedError, OldFormatError
from .http_api import API, Body, HttpClient, ProblemError, StreamingResponse

FORMAT_MIN: Final = 11
# The only release that reports no format has this one.
UNREPORTED_FORMAT: Final = 2
# A cluster of release 0.5 activates its format a moment after its last node has started.
ACTIVATION_WAIT_S: Final = 10.0
ACTIVATION_PAUSE_S: Final = 0.1
# The request itself would fail in the same way, and a second wrong password would count against the user.
_DECISIVE_STATUSES: Final = frozenset(
    (HTTPStatus.UNAUTHORIZED, HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT)
)


class _Node(TypedDict):
    node_id: int
    format_known: NotRequired[int]


class _Cluster(TypedDict):
    nodes: Sequence[_Node]
    format: NotRequired[int]


@dataclass(slots=True)
class _CheckState:
    """A client and its copies share one. Threads that race on it only repeat the check."""

    is_done: bool = False


class FormatCheckingClient(HttpClient):
    """An HTTP client whose requests raise OldFormatError instead of reaching a node below `FORMAT_MIN`."""

    def __init__(
        self, url: str, timeout_s: float, credentials: Credentials = NO_CREDENTIALS, *, keeps_connection: bool = False
    ) -> None:
        super().__init__(url, timeout_s, credentials, keeps_connection=keeps_connection)
        self._check = _CheckState()

    @override
    @contextmanager
    def open_response(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] | None = None,
        body: Body | None = None,
        accept: str = "*/*",
        timeout_s: float = math.inf,
    ) -> Generator[StreamingResponse]:
        # A node that is still starting serves only its health checks.
        if not path.startswith("/health/"):
            self.check_format(timeout_s)
        with super().open_response(method, path, query=query, body=body, accept=accept, timeout_s=timeout_s) as stream:
            yield stream

    def check_format(self, timeout_s: float = math.inf) -> None:
        """Raise OldFormatError if the cluster is too old. After NotConnectedError or ProblemError, it is repeated."""
        deadline_s = time.monotonic() + ACTIVATION_WAIT_S
        while not self._check.is_done:
            cluster = self._fetch_cluster(timeout_s)
            if cluster is None or cluster.get("format", UNREPORTED_FORMAT) >= FORMAT_MIN:
                self._check.is_done = True
            elif _list_old_nodes(cluster) or time.monotonic() >= deadline_s:
                raise OldFormatError(_describe_old_cluster(self.url, cluster))
            else:
                time.sleep(ACTIVATION_PAUSE_S)

    def _fetch_cluster(self, timeout_s: float) -> _Cluster | None:
        """Return None if the server is no node, or a proxy hides the endpoint. The request then decides by itself."""
        try:
            with super().open_response("GET", f"{API}/cluster", timeout_s=timeout_s) as response:
                found: object = orjson.loads(response.read())
        except orjson.JSONDecodeError:
            return None
        except ProblemError as error:
            if error.status in _DECISIVE_STATUSES:
                raise
            return None
        except NotConnectedError:
            raise
        except NodeUnreachableError as error:
            # The caller's own request was not sent, so it may be repeated.
            raise NotConnectedError(str(error)) from error.__cause__
        return cast("_Cluster", found) if isinstance(found, dict) and "nodes" in found else None


def _list_old_nodes(cluster: _Cluster) -> list[int]:
    return [node["node_id"] for node in cluster["nodes"] if node.get("format_known", UNREPORTED_FORMAT) < FORMAT_MIN]


def _describe_old_cluster(url: str, cluster: _Cluster) -> str:
    problem = (
        f"The node at {url} uses data format {cluster.get('format', UNREPORTED_FORMAT)}, but this release of Timesplit"
        f" needs format {FORMAT_MIN} or later."
    )
    if not (old_ids := _list_old_nodes(cluster)):
        return f"{problem} Its cluster activates that format once all nodes have started. Check them, and try again."
    nodes = f"node {old_ids[0]}" if len(old_ids) == 1 else f"nodes {', '.join(map(str, old_ids))}"
    return (
        f'{problem} The cluster has a release before 0.5 on {nodes}. Upgrade the cluster first (see "Upgrading" in the'
        " manual), or use the client of the release that it runs."
    )
