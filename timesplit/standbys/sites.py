"""The client of one cluster's standby endpoints. Its methods raise ClientError."""

import ssl
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from http import HTTPStatus
from typing import ClassVar, Final, TypeVar

import msgspec

from sharding.api.standby_roles import Writer
from sharding.api.standbys import (
    FollowMode,
    FollowRequest,
    PromotionMode,
    ReadRequest,
    RoleDescription,
    RoundReport,
    StandbyStatus,
    TakeoverRequest,
    WriteRequest,
)

from ..clients.errors import NotConnectedError, RetriesExhaustedError, end_sentence
from ..clients.failover import FailoverClient
from ..clients.node_address import NodeTarget
from ..clients.node_client import ClientError, NodeClient, RetriableError, Row, get_status
from ..clients.retry import call_with_retry

QUERY_RETRY_S: Final = 10.0
CHANGE_RETRY_S: Final = 60.0

T = TypeVar("T")


class DistantClient(FailoverClient):
    """A new connection to the primary would cost each round up to three round trips, and TCP's slow start."""

    keeps_connection: ClassVar[bool] = True


@dataclass(frozen=True)
class Advice:
    """The next steps after a cluster has rejected the login, and after it has accepted no connection."""

    login: str = ""
    outage: str = ""


NO_ADVICE: Final = Advice()


class Site:
    """`url` is the address that the user gave. Queries and changes of the role are retried, and rounds are not.

    An outage or a server error is a RetriableError, also after those retries.
    """

    def __init__(self, client: NodeClient, url: str, advice: Advice = NO_ADVICE) -> None:
        self.client = client
        self.url = url
        self._advice = advice

    def fetch_rows(self, collection: str) -> list[Row]:
        """List the cluster's "users", "acls" or "quotas"."""
        return self._call("GET", f"/{collection}", None, dict[str, list[Row]])[collection]

    def describe_role(self) -> RoleDescription:
        return self._call("GET", "/standby/role", None, RoleDescription)

    def describe(self) -> StandbyStatus:
        return self._call("GET", "/standby", None, StandbyStatus)

    def follow(self, other: RoleDescription, mode: FollowMode) -> Writer:
        return self._call("POST", "/standby/follow", FollowRequest(other, mode), Writer)

    def promote(self, mode: PromotionMode, writer: Writer | None = None) -> StandbyStatus:
        return self._call("POST", "/standby/promote", TakeoverRequest(mode, writer), StandbyStatus)

    def read_round(self, request: ReadRequest) -> bytes:
        with self._translate_errors():
            return self.client.request_bytes("/standby/reads", msgspec.msgpack.encode(request))

    def write_round(self, request: WriteRequest) -> RoundReport:
        with self._translate_errors():
            found = self.client.request_bytes("/standby/writes", msgspec.msgpack.encode(request))
        return msgspec.json.decode(found, type=RoundReport)

    def _call(self, method: str, path: str, body: object, kind: type[T]) -> T:
        def attempt() -> object:
            with self._translate_errors():
                return self.client.request(method, path, body=msgspec.to_builtins(body))

        timeout_s = QUERY_RETRY_S if body is None else CHANGE_RETRY_S
        try:
            return msgspec.convert(call_with_retry(self.url, attempt, (RetriableError,), timeout_s=timeout_s), kind)
        except RetriesExhaustedError as error:
            raise RetriableError(str(error)) from error

    @contextmanager
    def _translate_errors(self) -> Generator[None]:
        try:
            with _add_advice(self.url, self._advice):
                yield
        except ClientError as error:
            status = get_status(error) or 0
            if status >= HTTPStatus.INTERNAL_SERVER_ERROR or status == HTTPStatus.REQUEST_TIMEOUT:
                raise RetriableError(f"{self.url}: {error}") from error
            raise


def connect_site(target: NodeTarget, advice: Advice, client_type: type[FailoverClient] = FailoverClient) -> Site:
    with _add_advice(target.url, advice):
        return Site(client_type(target), target.url, advice)


@contextmanager
def _add_advice(url: str, advice: Advice) -> Generator[None]:
    try:
        yield
    except ClientError as error:
        if advice.login and get_status(error) == HTTPStatus.UNAUTHORIZED:
            message = f"The cluster at {url} has rejected the login. {end_sentence(error)} {advice.login}"
            raise ClientError(message) from error.__cause__
        reason = error.__cause__.__cause__ if isinstance(error.__cause__, NotConnectedError) else None
        if advice.outage and reason is not None and not isinstance(reason, ssl.SSLError):
            raise RetriableError(f"Cannot connect to the cluster at {url} ({reason}). {advice.outage}") from error
        raise
