"""Users and their SCRAM credentials. Only salted verifiers are stored, never passwords.

See RFC 5802, section 3, with the hash functions of RFC 7677 and KIP-84. A password is hashed as UTF-8 without SASLprep,
as Kafka's own tools and clients do.
"""

import hashlib
import hmac
from collections.abc import Mapping
from typing import Final

from ..errors import UnacceptableCredentialError
from .interfaces import ANONYMOUS, WILDCARD_PRINCIPAL, Mechanism, ScramCredential, UserDescription

USERS_MAX: Final = 100_000
NAME_CHARACTERS_MAX: Final = 255
ITERATIONS_MIN: Final = 4_096
ITERATIONS_MAX: Final = 16_384
"""Apache Kafka's limit. A login costs the client this many hashes, and also the node if it receives the password."""
ITERATIONS: Final = 8_192
SALT_BYTES: Final = 24
SALT_BYTES_MAX: Final = 1_024
PASSWORD_CHARACTERS_MAX: Final = 1_024


def derive_credential(
    password: str, mechanism: Mechanism, salt: bytes, iterations: int = ITERATIONS
) -> ScramCredential:
    """Derive a SCRAM credential from a password, which takes a few milliseconds. Raises UnacceptableCredentialError."""
    if not 0 < len(password) <= PASSWORD_CHARACTERS_MAX:
        raise UnacceptableCredentialError(f"The password must have 1 to {PASSWORD_CHARACTERS_MAX} characters.")
    salted = hashlib.pbkdf2_hmac(mechanism.hash_name, password.encode(), salt, iterations)
    return derive_credential_from_salted(salted, mechanism, salt, iterations)


def derive_credential_from_salted(salted: bytes, mechanism: Mechanism, salt: bytes, iterations: int) -> ScramCredential:
    """Derive a SCRAM credential from the salted password hash, which is as secret as the password."""
    hash_name = mechanism.hash_name
    client_key = hmac.digest(salted, b"Client Key", hash_name)
    stored_key = hashlib.new(hash_name, client_key).digest()
    return ScramCredential(salt, stored_key, hmac.digest(salted, b"Server Key", hash_name), iterations)


def verify_password(credential: ScramCredential, mechanism: Mechanism, password: str) -> bool:
    """Return whether the password matches the credential.

    The comparison is constant-time; hashing takes milliseconds.
    """
    if not 0 < len(password) <= PASSWORD_CHARACTERS_MAX:
        return False
    derived = derive_credential(password, mechanism, credential.salt, credential.iterations)
    return hmac.compare_digest(derived.stored_key, credential.stored_key)


def check_credential(user: str, mechanism: Mechanism, credential: ScramCredential) -> None:
    """Raise UnacceptableCredentialError for an invalid user name or credential.

    Messages match Kafka's where possible.
    """
    key_bytes = hashlib.new(mechanism.hash_name).digest_size
    keys = credential.stored_key, credential.server_key, *(credential.normalized_keys or ())
    checks = {
        "Username must not be empty": not user,
        f"The user name must have at most {NAME_CHARACTERS_MAX} characters.": len(user) > NAME_CHARACTERS_MAX,
        f"The user name {user} is reserved. Choose another name.": user in {ANONYMOUS.name, WILDCARD_PRINCIPAL.name},
        "The user name must not contain unprintable characters.": not user.isprintable(),
        "Too few iterations": credential.iterations < ITERATIONS_MIN,
        "Too many iterations": credential.iterations > ITERATIONS_MAX,
        f"The salt must have 1 to {SALT_BYTES_MAX} bytes.": not 0 < len(credential.salt) <= SALT_BYTES_MAX,
        f"The keys of {mechanism.sasl_name} must have {key_bytes} bytes.": {*map(len, keys)} != {key_bytes},
    }
    for message, is_violated in checks.items():
        if is_violated:
            raise UnacceptableCredentialError(message)


class Users:
    """The users that can authenticate with a password. Each has a credential for at least one SCRAM mechanism."""

    def __init__(self) -> None:
        self._credentials: dict[str, dict[Mechanism, ScramCredential]] = {}

    def __len__(self) -> int:
        return len(self._credentials)

    def __contains__(self, name: str) -> bool:
        return name in self._credentials

    def get(self, name: str, mechanism: Mechanism) -> ScramCredential | None:
        return self._credentials.get(name, {}).get(mechanism)

    def put(self, name: str, mechanism: Mechanism, credential: ScramCredential) -> None:
        self._credentials.setdefault(name, {})[mechanism] = credential

    def remove(self, name: str, mechanism: Mechanism) -> bool:
        """Remove a credential. Return False if it does not exist."""
        credentials = self._credentials.get(name, {})
        if credentials.pop(mechanism, None) is None:
            return False
        if not credentials:
            del self._credentials[name]
        return True

    def describe(self) -> list[UserDescription]:
        """Return all users, sorted by name."""
        return [
            UserDescription(name, {mechanism: one.iterations for mechanism, one in sorted(credentials.items())})
            for name, credentials in sorted(self._credentials.items())
        ]

    def replace(self, saved: Mapping[str, Mapping[Mechanism, ScramCredential]]) -> None:
        self._credentials = {name: dict(credentials) for name, credentials in saved.items()}

    def to_dict(self) -> dict[str, dict[Mechanism, ScramCredential]]:
        """Return all credentials in sorted order, so that equal states serialize to equal bytes."""
        return {name: dict(sorted(credentials.items())) for name, credentials in sorted(self._credentials.items())}
