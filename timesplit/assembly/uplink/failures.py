"""Turns a failed request of the uplink into an `UplinkError` with a cause and a message.

A response may come from anything between the edge and the cloud, so its text is shortened and made printable.
"""

import os
import re
import ssl
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, cast

import httpcore
import msgspec

from sharding.api.sync import Destination, SyncCause, UplinkError

from .login import UplinkLogin

DETAIL_CHARACTERS_MAX: Final = 500
RETRY_AFTER_S_MAX: Final = 60
"""Nothing ends this pause early, and a longer one would let any proxy silence a source beyond its hold."""
CAUSES_MAX: Final = 10

_KAFKA_PORT_RESPONSE: Final = re.compile(rb"this is the Kafka port(; the HTTP port is \d{1,5})?")
_STATUS_CAUSES: Final = {
    401: SyncCause.CREDENTIALS,
    403: SyncCause.FORBIDDEN,
    408: SyncCause.UNREACHABLE,
    413: SyncCause.TOO_LARGE,
    429: SyncCause.THROTTLED,
    507: SyncCause.CLOUD_DISK_FULL,
    511: SyncCause.UNREACHABLE,
}
_INTERRUPTIONS: Final = (
    ssl.SSLEOFError,
    ssl.SSLZeroReturnError,
    ssl.SSLSyscallError,
    ssl.SSLWantReadError,
    ssl.SSLWantWriteError,
)


class ProxyLimitError(UplinkError):
    """A proxy, and not the cloud, has rejected a request body as too large."""


class _Problem(msgspec.Struct):
    title: str
    detail: str


def explain_response(
    status: int, headers: Mapping[str, str], body: bytes, destination: Destination, login: UplinkLogin
) -> UplinkError:
    """Return the error for a response that is not a receipt. The names in `headers` are in lower case."""
    url = destination.url
    if status < 400:
        return _explain_detour(status, headers, url)
    if found := _KAFKA_PORT_RESPONSE.match(body):
        return UplinkError(SyncCause.REJECTED_REQUEST, f"Sync needs HTTP, but {url} responded: {found[0].decode()}.")
    cause = _STATUS_CAUSES.get(status, SyncCause.CLOUD_UNAVAILABLE if status >= 500 else SyncCause.REJECTED_REQUEST)
    try:
        problem = msgspec.json.decode(body, type=_Problem)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        message = f"{url} responded with HTTP status {status}, from a proxy or a server other than Timesplit."
        if cause is SyncCause.TOO_LARGE:
            return ProxyLimitError(cause, message)
    else:
        detail = _make_printable(problem.detail)
        if problem.title == "UNKNOWN_TOPIC_OR_PARTITION":
            cause, message = SyncCause.UNKNOWN_TOPIC, f"Topic {destination.topic!r} does not exist at {url}."
        elif problem.title in {"NOT_FOUND", "METHOD_NOT_ALLOWED"}:
            message = f"{url} does not accept deliveries. Its release is too old for sync, or the URL has a wrong path."
        elif status == 401 and login.user and problem.title.endswith("_AUTHORIZATION_FAILED"):
            # The cloud denies an operation with 401 only to an anonymous client, so it has checked no password.
            cause = SyncCause.REJECTED_REQUEST
            message = (
                f"{url} saw no login, although one was sent for user {login.user!r}. A proxy removes the Authorization"
                f" header and must forward it, or the cloud has no users: {detail}"
            )
        elif status == 401 and login.user:
            message = f"{url} rejected the login of user {login.user!r}: {detail}"
        elif status == 401:
            message = f"{url} requires a login, but no user is set: {detail}"
        else:
            message = f"{url} responded with HTTP status {status}: {detail}"
    return UplinkError(cause, message, _parse_retry_after_s(headers.get("retry-after", "")))


def _explain_detour(status: int, headers: Mapping[str, str], url: str) -> UplinkError:
    """Explain a redirect or a page. A captive portal sends either, but not a permanent redirect."""
    if status >= 300:
        target = _make_printable(headers.get("location", "").partition("?")[0]) or "another address"
        message = f"{url} redirects to {target}, and sync follows no redirects."
    else:
        content_type = _make_printable(headers.get("content-type", "")) or "unknown content"
        message = f"{url} responded with {content_type} instead of a receipt."
    if status in {301, 308}:
        return UplinkError(SyncCause.REJECTED_REQUEST, message)
    return UplinkError(SyncCause.UNREACHABLE, f"{message} The network may have a login page, or the URL may be wrong.")


def explain_transport_error(error: Exception, route: str, ca_file: str) -> UplinkError:
    """Return the error for a request without a complete response. `route` names the URL, and the proxy if any."""
    causes = list(_walk_causes(error))
    for cause in causes:
        if isinstance(cause, ssl.SSLCertVerificationError):
            trusted = ca_file or "the operating system"
            return UplinkError(
                SyncCause.TLS,
                f"The certificate of {route} is not trusted ({cause.verify_message.rstrip('.')}). It was checked"
                f" against the CA certificates of {trusted}.",
            )
    if isinstance(error, httpcore.TimeoutException | TimeoutError):
        return UplinkError(SyncCause.UNREACHABLE, f"The request to {route} timed out.")
    for cause in causes:
        if isinstance(cause, ssl.SSLError) and not isinstance(cause, _INTERRUPTIONS):
            return UplinkError(
                SyncCause.TLS, f"TLS with {route} failed ({cause.reason or cause}). Check that this port serves HTTPS."
            )
    if isinstance(error, httpcore.ProxyError):
        reason = f"the proxy responded with {error}"
    else:
        reasons = (
            _describe(cause)
            for cause in reversed(causes)
            if isinstance(cause, OSError) and cause.errno and not isinstance(cause, ssl.SSLError)
        )
        reason = next(reasons, str(error)) or "the connection was closed"
    return UplinkError(SyncCause.UNREACHABLE, f"The request to {route} failed: {_make_printable(reason).rstrip('.')}.")


def _walk_causes(error: BaseException | None) -> Iterator[BaseException]:
    for _ in range(CAUSES_MAX):
        if error is None:
            return
        yield error
        members = cast("Sequence[BaseException]", getattr(error, "exceptions", ()))
        error = members[0] if members else error.__cause__ or error.__context__


def _describe(error: OSError) -> str:
    # asyncio replaces the text of a connection error with its own.
    return os.strerror(error.errno) if isinstance(error, ConnectionError) and error.errno else str(error.strerror)


def _parse_retry_after_s(text: str) -> float | None:
    return min(float(text), RETRY_AFTER_S_MAX) if text.isascii() and text.isdecimal() else None


def _make_printable(text: str) -> str:
    return "".join(one if one.isprintable() else " " for one in text[:DETAIL_CHARACTERS_MAX])
