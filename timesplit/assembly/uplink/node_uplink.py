"""A node's `Uplink`, which chooses the credentials for each destination."""

import asyncio
from typing import TYPE_CHECKING, Final

from sharding.api.sync import Destination
from sharding.cluster.cluster import ChangeNotifier

from ...config.settings import Settings
from .login import UplinkLogin

if TYPE_CHECKING:
    from .https_client import HttpsClient

LOGIN_WAIT_S: Final = 5.0
"""How long a reopened database waits for `db.sync()` before it delivers without a login, which may be rejected."""


class NodeUplink:
    """Delivers with the node's sync settings, or with the login that `db.sync()` gave for a destination."""

    def __init__(self, settings: Settings, *, is_embedded: bool = False) -> None:
        self.default_login = UplinkLogin(
            user=settings.sync_user, password_file=settings.sync_password_file, ca_file=settings.sync_ca_file
        )
        self._bytes_per_s = settings.sync_bytes_per_s
        self._logins: dict[tuple[str, str, str], UplinkLogin] = {}
        self._client: HttpsClient | None = None
        self._login_changes = ChangeNotifier()
        expects_logins = is_embedded and not settings.sync_user
        self._login_deadline_s = asyncio.get_running_loop().time() + (LOGIN_WAIT_S if expects_logins else 0.0)

    def find_login(self, destination: Destination) -> UplinkLogin | None:
        return self._logins.get(_make_key(destination))

    def set_login(self, destination: Destination, login: UplinkLogin | None) -> None:
        """Set the login for a destination. None restores the default."""
        if login is None:
            self._logins.pop(_make_key(destination), None)
        else:
            self._logins[_make_key(destination)] = login
            self._login_changes.notify()

    async def deliver(self, destination: Destination, body: bytes) -> bytes:
        if (wait_s := self._login_deadline_s - asyncio.get_running_loop().time()) > 0:
            await self._login_changes.wait_until(lambda: self.find_login(destination) is not None, wait_s)
        if self._client is None:
            # Most nodes sync no topic, and need no HTTP client.
            from urllib.request import getproxies_environment

            from .https_client import HttpsClient

            self._client = HttpsClient(self._bytes_per_s, getproxies_environment())
        return await self._client.post(destination, self.find_login(destination) or self.default_login, body)

    async def close(self) -> None:
        if self._client is not None:
            await self._client.close()


def _make_key(destination: Destination) -> tuple[str, str, str]:
    return destination.url.rstrip("/"), destination.topic, destination.source
