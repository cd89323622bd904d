"""A listener's TLS context, with certificate reloading: new connections use files that changed while the node runs.

If the new files cannot be used, a warning is logged and the previous certificate stays in use.
"""

import asyncio
import logging
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from time import monotonic
from typing import Final

from .errors import SetupError
from .tls_diagnostics import diagnose_tls_error

POSTGRES_ALPN: Final = "postgresql"
POLL_INTERVAL_S: Final = 10.0
SESSION_S: Final = 600.0
"""How long a client may resume a TLS 1.2 session, which does not require it to present its certificate again."""

log = logging.getLogger("timesplit")


class ClientAuth(StrEnum):
    """Whether clients must present a certificate, like Kafka's `ssl.client.auth`."""

    NONE = "none"
    REQUESTED = "requested"
    REQUIRED = "required"


_VERIFY: Final = {
    ClientAuth.NONE: ssl.CERT_NONE,
    ClientAuth.REQUESTED: ssl.CERT_OPTIONAL,
    ClientAuth.REQUIRED: ssl.CERT_REQUIRED,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsFiles:
    """The PEM files and options of a TLS listener.

    If `key` is None, the key is in the certificate file. `client_ca` holds the CAs that sign client certificates.
    """

    certificate: Path
    key: Path | None = None
    key_password: str = field(default="", repr=False)
    client_ca: Path | None = None
    client_auth: ClientAuth = ClientAuth.NONE

    def load_context(self) -> ssl.SSLContext:
        """Load the files into a new server context. Raises SetupError if they cannot be used."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
        # Disable session tickets, because a resuming client presents no certificate, even if it has expired.
        context.num_tickets = 0
        context.set_alpn_protocols([POSTGRES_ALPN])  # A client that offers only others continues without ALPN.
        try:
            # Always pass a password callback, so that OpenSSL never prompts on the terminal.
            context.load_cert_chain(self.certificate, self.key, lambda: self.key_password)
            if self.client_ca is not None:
                context.load_verify_locations(self.client_ca)
        except (OSError, ValueError) as error:
            reason = diagnose_tls_error(error, self.certificate, self.key, self.client_ca)
            raise SetupError(f"Cannot load the TLS certificate: {reason}") from error
        context.verify_mode = _VERIFY[self.client_auth]
        return context

    @property
    def paths(self) -> Sequence[Path]:
        return [one for one in (self.certificate, self.key, self.client_ca) if one is not None]

    def stat_files(self) -> Sequence[object]:
        """Return each file's modification time, size and inode, to detect changes. Raises OSError."""
        return [(stat.st_mtime_ns, stat.st_size, stat.st_ino) for stat in (one.stat() for one in self.paths)]


class ReloadingTls:
    """A TLS context that is reloaded when its files change. `context` is the one to use for the next connection.

    TLS sessions belong to their context, so after a reload every client must present its certificate again. The
    constructor raises SetupError if the files cannot be used.
    """

    def __init__(self, files: TlsFiles, now_s: Callable[[], float] = monotonic) -> None:
        self.files = files
        self._now_s = now_s
        # Stat the files before reading them, so that a concurrent change causes another reload.
        self._stamps = self._try_stat_files()
        self._loaded_s = now_s()
        self.context = files.load_context()

    async def watch(self) -> None:
        """Check the files for changes periodically, until cancelled."""
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            await asyncio.to_thread(self.reload_if_needed)

    def reload_if_needed(self) -> None:
        """Reload the context if a file has changed or the context is older than `SESSION_S`. This blocks briefly."""
        stamps = self._try_stat_files()
        has_changed = stamps != self._stamps
        if not has_changed and self._now_s() - self._loaded_s < SESSION_S:
            return
        self._stamps, self._loaded_s = stamps, self._now_s()
        try:
            self.context = self.files.load_context()
        except SetupError as error:
            log.warning("The previous TLS certificate remains in use for new connections. %s", error)
        else:
            if has_changed:
                log.info("Reloaded the TLS certificate %s. New connections will use it.", self.files.certificate)

    def _try_stat_files(self) -> Sequence[object] | None:
        """Return the files' change markers, or None if a file is missing. Loading the context reports that error."""
        try:
            return self.files.stat_files()
        except OSError:
            return None
