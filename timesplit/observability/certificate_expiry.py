"""Expiry monitoring of the TLS certificate that the listeners present to clients."""

import logging
import ssl
import time
from collections.abc import Callable
from dataclasses import replace
from math import inf
from typing import Final, cast

import anyio
import anyio.to_thread

from gateway.authentication.errors import SetupError
from gateway.authentication.tls import ClientAuth, TlsFiles
from raft.transport.certificates import handshake_in_memory

DAY_S: Final = 86_400
EXPIRY_WARNING_DAYS: Final = 30
CHECK_INTERVAL_S: Final = 60.0
EXPIRED: Final = 10  # X509_V_ERR_CERT_HAS_EXPIRED

log = logging.getLogger("timesplit")


class CertificateMonitor:
    """Tracks the expiry of the listeners' certificate.

    The files are reread periodically, because they may be renewed in place. If they are unreadable, the last known
    expiry time stays.
    """

    def __init__(self, files: TlsFiles, now_s: Callable[[], float] = time.time) -> None:
        self._files = replace(files, client_ca=None, client_auth=ClientAuth.NONE)
        self._now_s = now_s
        self._expires_s = inf
        self._warned_s = -inf

    @property
    def days_left(self) -> float:
        """The days until the certificate expires, or 0 if it has expired."""
        return max(0.0, (self._expires_s - self._now_s()) / DAY_S)

    async def run(self) -> None:
        while True:
            await anyio.to_thread.run_sync(self.check)
            await anyio.sleep(CHECK_INTERVAL_S)

    def check(self) -> None:
        """Read the certificate's expiry time, and log a warning once a day if it is near. Blocks briefly."""
        try:
            self._expires_s = _read_expiry(self._files)
        except SetupError, ssl.SSLError:
            return  # the listeners report this when they load the files
        days, now_s = self.days_left, self._now_s()
        if days >= EXPIRY_WARNING_DAYS or now_s - self._warned_s < DAY_S:
            return
        self._warned_s = now_s
        when = (
            f"expires in {int(days)} days, after which clients will reject it"
            if days
            else ("has expired, and clients reject it")
        )
        log.warning("The certificate %s %s. Renew it in place.", self._files.certificate, when)


def _read_expiry(files: TlsFiles) -> float:
    """Return the certificate's expiry time in epoch seconds, or 0 if expired. Raises: SetupError, ssl.SSLError."""
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    client.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # trust the certificate itself, whoever signed it
    client.load_verify_locations(files.certificate)
    try:
        certificate = handshake_in_memory(client, files.load_context()).getpeercert()
    except ssl.SSLCertVerificationError as error:
        if error.verify_code == EXPIRED:
            return 0.0
        raise
    assert certificate, "a verified certificate is always returned"
    return ssl.cert_time_to_seconds(cast("str", certificate["notAfter"]))
