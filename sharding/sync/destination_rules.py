"""Validation of a topic's destination. Pure."""

from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from ..api.sync import Destination
from ..errors import InvalidConfigError, InvalidRequestError, InvalidTopicError
from ..topics.names import check_topic_name
from .messages import check_source_name

URL_CHARACTERS_MAX: Final = 2_000
WHERE_CHARACTERS_MAX: Final = 16_000
LINGER_MS_MAX: Final = 86_400_000
BYTES_MAX: Final = (1 << 63) - 1


def check_destination(destination: Destination) -> None:
    """Check everything but the meaning of the filter. Raises: InvalidConfigError."""
    _check_url(destination.url)
    try:
        check_source_name(destination.source)
        check_topic_name(destination.topic)
    except (InvalidRequestError, InvalidTopicError) as error:
        raise InvalidConfigError(str(error)) from None
    if not 0 <= destination.linger_ms <= LINGER_MS_MAX:
        raise InvalidConfigError(f"The linger time must be from 0 to {LINGER_MS_MAX} ms, not {destination.linger_ms}.")
    if not (destination.unsent_bytes_max == -1 or 0 < destination.unsent_bytes_max <= BYTES_MAX):
        raise InvalidConfigError(
            f"The limit on unsent bytes must be positive, or -1 for none, not {destination.unsent_bytes_max}."
        )
    where = destination.where
    if len(where) > WHERE_CHARACTERS_MAX or where.encode(errors="replace").decode() != where:
        raise InvalidConfigError(f"The filter must be valid Unicode of at most {WHERE_CHARACTERS_MAX} characters.")


def _check_url(url: str) -> None:
    # The messages do not repeat the URL, which may contain a password.
    invalid = InvalidConfigError("The URL is invalid. Use the form https://HOST[:PORT], in ASCII and without spaces.")
    if len(url) > URL_CHARACTERS_MAX or not (url.isascii() and url.isprintable()) or " " in url or "\\" in url:
        raise invalid
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError:
        raise invalid from None
    if "@" in url:
        raise InvalidConfigError("The URL must not contain credentials. Set sync_user and sync_password_file instead.")
    if "?" in url or "#" in url:
        raise InvalidConfigError("The URL must not have a query or a fragment.")
    if parts.scheme not in {"http", "https"} or not host or port == 0:
        raise invalid
    if parts.scheme == "http" and not _is_loopback(host):
        raise InvalidConfigError(
            "The URL must start with https://, because it receives credentials and records. Plain http:// is allowed"
            " only for localhost and loopback addresses."
        )


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
