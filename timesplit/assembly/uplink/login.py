"""The credentials of an edge, which stay in the memory of its process."""

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True, kw_only=True)
class UplinkLogin:
    """A user with a password or a password file, and the CA certificates to trust. Empty values are not set."""

    user: str = ""
    password: str = field(default="", repr=False)
    password_file: str = ""
    ca_file: str = ""
