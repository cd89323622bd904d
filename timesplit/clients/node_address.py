"""The address of a node, and the credentials with which a client logs in to it."""

import os
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TextIO, cast

import click

from .credentials import NO_CREDENTIALS, Credentials

PASSWORD_VARIABLE = "TIMESPLIT_PASSWORD"  # noqa: S105 - the name of an environment variable


@dataclass(frozen=True, slots=True)
class NodeTarget:
    """A node's URL or HOST:PORT, with the authentication options that `node_options` collects."""

    url: str
    user: str | None = None
    password_file: TextIO | None = None
    command_config: Path | None = None
    ca_file: Path | None = None
    password: str | None = field(default=None, repr=False)
    # A file or a prompt gives the password only once, but a command may create several clients.
    _passwords: dict[str, str] = field(default_factory=dict[str, str], repr=False, compare=False)

    def load_credentials(self) -> Credentials:
        """Build the credentials, and prompt for the password if it is in no file or environment variable.

        Raises SettingsError or UsageError.
        """
        found = NO_CREDENTIALS
        if self.command_config is not None:
            from .command_config import read_credentials

            found = read_credentials(self.command_config)
        if self.ca_file is not None:
            found = replace(found, ca_file=str(self.ca_file))
        if self.user is not None:
            return replace(found, user=self.user, password=self._get_password(self.user))
        if self.password_file is not None:
            raise click.UsageError("--password-file requires --user.")
        return found

    def _get_password(self, user: str) -> str:
        if self.password is not None:
            return self.password
        if user not in self._passwords:
            self._passwords[user] = self._read_password(user)
        return self._passwords[user]

    def _read_password(self, user: str) -> str:
        if self.password_file is not None:
            return read_password(self.password_file, "--password-file")
        return os.environ.get(PASSWORD_VARIABLE) or cast(
            "str", click.prompt(f"Password for {user}", hide_input=True, err=True)
        )


def read_password(file: TextIO, option: str) -> str:
    """Read a password from a file. Raises UsageError unless the file has exactly one line."""
    lines = file.read().splitlines()
    if len(lines) != 1:
        raise click.UsageError(f"The file given to {option} must have exactly one line, but it has {len(lines)}.")
    return lines[0]
