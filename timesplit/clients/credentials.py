"""Client credentials and TLS trust settings, shared by the HTTP and Kafka clients."""

import ssl
from base64 import b64encode
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from oscompat.tls import make_client_context

from ..errors import SettingsError


@dataclass(frozen=True, slots=True, kw_only=True)
class Credentials:
    """How a client authenticates, and which certificates it trusts.

    Without a `user`, the client is anonymous or is identified by `certificate`. All files are in PEM format. An empty
    `ca_file` selects the system's trust store. `protocol`, `mechanism` and `servers` apply only to Kafka listeners; if
    they are empty, they are chosen from what the nodes offer.

    Raises SettingsError if the user name contains a colon.
    """

    user: str = ""
    password: str = field(default="", repr=False)
    ca_file: str = ""
    certificate: str = ""
    key_file: str = ""
    key_password: str = field(default="", repr=False)
    checks_host: bool = True
    protocol: str = ""
    mechanism: str = ""
    servers: str = ""

    def __post_init__(self) -> None:
        if ":" in self.user:
            raise SettingsError(
                f"The user name {self.user!r} contains a colon, which HTTP Basic authentication does not allow."
            )

    @property
    def authorization(self) -> dict[str, str]:
        """The `Authorization` header for HTTP Basic authentication, or no header if there is no user."""
        if not self.user:
            return {}
        return {"Authorization": f"Basic {b64encode(f'{self.user}:{self.password}'.encode()).decode()}"}

    def make_tls_context(self) -> ssl.SSLContext:
        """Create a client TLS context. Raises SettingsError if a certificate file cannot be loaded."""
        try:
            if self.ca_file and Path(self.ca_file).is_dir():
                context = make_client_context(ca_folder=self.ca_file)
            else:
                context = make_client_context(ca_file=self.ca_file)
            if self.certificate:
                # The callback keeps OpenSSL from prompting for a password.
                context.load_cert_chain(self.certificate, self.key_file or None, lambda: self.key_password)
        except (OSError, ValueError) as error:
            # Absolute paths show where the files were expected, whatever the working directory is.
            paths = [str(Path(one).absolute()) for one in (self.ca_file, self.certificate, self.key_file) if one]
            raise SettingsError(f"Cannot load {' and '.join(paths)} as PEM: {error}") from error
        context.check_hostname = self.checks_host
        return context


NO_CREDENTIALS: Final = Credentials()
