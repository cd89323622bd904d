"""SCRAM-SHA-256 and SCRAM-SHA-512: the client proves its password without sending it. Source: RFC 5802, RFC 7677.

n,,n=alice,r=<client's nonce>               →
                                            ←  r=<both nonces>,s=<salt>,i=<iterations>
c=biws,r=<both nonces>,p=<client's proof>   →
                                            ←  v=<server's signature>
"""

import binascii
import hashlib
import hmac
import re
from base64 import b64decode, b64encode
from typing import Final

from sharding.access.interfaces import Mechanism, ScramCredential

from .errors import LoginRefusedError, UnfitPasswordError
from .sasl_exchange import Accounts, SaslIdentity

# The client-first message without channel binding: authorization identity, user name, nonce and extensions.
_FIRST: Final = re.compile(
    r"(?P<head>[ny],(?:a=(?P<acts_as>[^,]*))?,)(?P<bare>n=(?P<user>[^,]*),r=(?P<nonce>[!-+\--~]+)(?:,.*)?)", re.DOTALL
)
_FINAL: Final = re.compile(r"(?P<bare>c=(?P<head>[^,]+),r=(?P<nonce>[^,]+)(?:,[^,]*)*),p=(?P<proof>[^,]+)", re.DOTALL)
_ESCAPES: Final = {"=2C": ",", "=3D": "="}


class ScramExchange:
    """The server side of one SCRAM login. It implements `sasl_exchange.Exchange`.

    `nonce` is the server's part of the nonce, and must be unpredictable. `user` replaces the name in the SCRAM message,
    for protocols that send it earlier, as PostgreSQL's does.
    """

    def __init__(self, mechanism: Mechanism, accounts: Accounts, nonce: str, *, user: str | None = None) -> None:
        self.claimed = ""
        self.identity: SaslIdentity | None = None
        self._mechanism = mechanism
        self._accounts = accounts
        self._nonce = nonce
        self._user = user
        self._gs2_header = self._transcript = ""
        self._credential: ScramCredential | None = None

    async def step(self, message: bytes) -> bytes:
        try:
            text = message.decode()
        except UnicodeDecodeError as error:
            raise LoginRefusedError("the SCRAM message is not valid UTF-8") from error
        return (
            self._handle_first(text) if self._credential is None else self._handle_final(text, self._credential)
        ).encode()

    def _handle_first(self, text: str) -> str:
        match = _FIRST.fullmatch(text)
        if match is None or not (match["user"] or self._user):
            raise LoginRefusedError("the first SCRAM message is malformed or requests channel binding")
        name = _unescape_name(match["user"]) if self._user is None else self._user
        try:
            self.claimed = user = self._accounts.resolve_user(name)
        except UnfitPasswordError as error:
            raise LoginRefusedError(f"the name has {error}") from error
        if match["acts_as"] and _unescape_name(match["acts_as"]) != name:
            raise LoginRefusedError("the authorization id differs from the authenticated user")
        self._gs2_header = match["head"]
        self._nonce = match["nonce"] + self._nonce
        self._credential = credential = self._accounts.get_credential(user, self._mechanism)
        reply = f"r={self._nonce},s={b64encode(credential.salt).decode()},i={credential.iterations}"
        self._transcript = f"{match['bare']},{reply}"
        return reply

    def _handle_final(self, text: str, credential: ScramCredential) -> str:
        match = _FINAL.fullmatch(text)
        if match is None or _decode_base64(match["head"]) != self._gs2_header.encode():
            raise LoginRefusedError("the final SCRAM message does not match the first")
        if not hmac.compare_digest(match["nonce"].encode(), self._nonce.encode()):
            raise LoginRefusedError("the SCRAM nonce does not match the server's")
        hash_name = self._mechanism.hash_name
        auth_message = f"{self._transcript},{match['bare']}".encode()
        proof, keys = _decode_base64(match["proof"]), (credential.stored_key, credential.server_key)
        if len(proof) != len(credential.stored_key):
            raise LoginRefusedError("the SCRAM proof has the wrong length")
        for stored_key, server_key in (keys, credential.normalized_keys or keys):
            signature = hmac.digest(stored_key, auth_message, hash_name)
            client_key = bytes(one ^ other for one, other in zip(proof, signature, strict=True))
            if hmac.compare_digest(hashlib.new(hash_name, client_key).digest(), stored_key):
                self.identity = SaslIdentity(self.claimed)
                return f"v={b64encode(hmac.digest(server_key, auth_message, hash_name)).decode()}"
        raise LoginRefusedError("wrong name or password")


def _unescape_name(text: str) -> str:
    """Decode the `=2C` and `=3D` escapes for commas and equals signs in a SCRAM user name."""
    if re.search("=(?!2C|3D)", text):
        raise LoginRefusedError("the user name is not escaped as SCRAM requires")
    return re.sub("=2C|=3D", lambda match: _ESCAPES[match[0]], text)


def _decode_base64(text: str) -> bytes:
    try:
        return b64decode(text, validate=True)
    except (binascii.Error, ValueError) as error:
        raise LoginRefusedError("a SCRAM field is not valid base64") from error
