"""AlterUserScramCredentials: creates users, changes their passwords and deletes them. Source: KIP-554.

The client sends a salted password, which is as secret as the password itself and is hashed again before it is stored.
If any change for a user is invalid, none of that user's changes are applied.
"""

from collections.abc import Mapping, Sequence

from sharding.access.interfaces import Mechanism, Operation, ScramCredential
from sharding.access.users import check_credential, derive_credential_from_salted
from sharding.errors import UnacceptableCredentialError, UnknownUserError

from ...wire.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from ..audit import audited
from ..authorization import check_cluster
from ..context import RequestContext
from ..error_map import EXPECTED_ERRORS, format_error
from ..errors import DuplicateResourceError, UnsupportedMechanismError

Change = ScramCredentialDeletion | ScramCredentialUpsertion


async def handle(
    request: AlterUserScramCredentialsRequest, context: RequestContext
) -> AlterUserScramCredentialsResponse:
    by_user: dict[str, list[Change]] = {}
    for change in (*request.deletions, *request.upsertions):
        by_user.setdefault(change.name, []).append(change)
    results: list[AlterUserScramCredentialsResult] = []
    async for name, changes in context.cooperatively(by_user.items()):
        code, message = 0, None
        try:
            check_cluster(context, Operation.ALTER)
            await _alter(name, _validate_changes(name, changes, context), context)
        except EXPECTED_ERRORS as error:
            code, message = context.reject_change(error), format_error(error)
        results.append(AlterUserScramCredentialsResult(name, code, message))
    return AlterUserScramCredentialsResponse(results=results)


async def _alter(name: str, credentials: Mapping[Mechanism, ScramCredential | None], context: RequestContext) -> None:
    # Deletions come last, so that a change of mechanism does not remove the user for a moment.
    for mechanism, credential in sorted(credentials.items(), key=lambda one: one[1] is None):
        if credential is None:
            with audited(context, f"take {mechanism.sasl_name} from user {name!r}"):
                await context.node.access.remove_credential(name, mechanism)
        else:
            with audited(context, f"set the password of user {name!r} for {mechanism.sasl_name}"):
                await context.node.access.set_credential(name, mechanism, credential)


def _validate_changes(
    name: str, changes: Sequence[Change], context: RequestContext
) -> Mapping[Mechanism, ScramCredential | None]:
    """Validate a user's changes, and return the new credential for each mechanism, or None to delete it.

    Invalid changes raise errors with Kafka's messages.
    """
    credentials: dict[Mechanism, ScramCredential | None] = {}
    for change in changes:
        if not name:
            raise UnacceptableCredentialError("Username must not be empty")
        if change.mechanism not in set(Mechanism):
            raise UnsupportedMechanismError("Unknown SCRAM mechanism")
        mechanism = Mechanism(change.mechanism)
        if mechanism in credentials:
            raise DuplicateResourceError("A user credential cannot be altered twice in the same request")
        if isinstance(change, ScramCredentialDeletion):
            if context.node.access.find_credential(name, mechanism) is None:
                raise UnknownUserError("Attempt to delete a user credential that does not exist")
            credentials[mechanism] = None
        else:
            credential = derive_credential_from_salted(
                bytes(change.salted_password), mechanism, bytes(change.salt), change.iterations
            )
            check_credential(name, mechanism, credential)
            credentials[mechanism] = credential
    return credentials
