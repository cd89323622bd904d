"""Replicated state of users, ACLs, quotas and dynamic settings.

This is a `shard_state.Section` of the state machine of the metadata Raft group (group 0), next to the topic catalog.
The commands in `sharding.cluster.access_commands` change it, and a rejected command returns its error instead of
raising it. An empty section is omitted from checkpoints.
"""

from collections.abc import Mapping, Sequence
from typing import ClassVar, Final

import msgspec

from ..errors import InvalidRequestError, ShardingError, UnacceptableCredentialError
from .acls import ACLS_MAX, Acls
from .interfaces import Acl, Mechanism, QuotaEntity, QuotaKey, ScramCredential
from .quotas import QUOTAS_MAX, Quotas
from .users import USERS_MAX, Users

ACCESS_VERSION: Final = 1
SETTINGS_MAX: Final = 10_000
"""The maximum number of dynamic settings, summed over all nodes."""


class _Snapshot(msgspec.Struct, array_like=True, frozen=True):
    version: int
    acls: list[Acl]
    users: dict[str, dict[Mechanism, ScramCredential]]
    quotas: list[tuple[QuotaEntity, dict[QuotaKey, float]]]
    settings: list[tuple[int | None, dict[str, str]]]
    session_secret: bytes = b""


class AccessRules(msgspec.Struct, array_like=True, frozen=True):
    """The users, ACLs and quotas of a cluster, which a standby copies."""

    acls: list[Acl]
    users: dict[str, dict[Mechanism, ScramCredential]]
    quotas: list[tuple[QuotaEntity, dict[QuotaKey, float]]]


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(_Snapshot)


class AccessState:
    """Users, ACLs, quotas and dynamic settings. Only committed Raft commands may modify them.

    `settings` is keyed by node id, with None for the cluster-wide settings.
    """

    NAME: ClassVar[str] = "access"

    def __init__(self) -> None:
        self.acls = Acls()
        self.users = Users()
        self.quotas = Quotas()
        self.settings: dict[int | None, dict[str, str]] = {}
        self.session_secret = b""

    def add_acls(self, acls: Sequence[Acl]) -> int | ShardingError:
        """Add ACLs and return how many were new, or an error if the limit would be exceeded."""
        new = [acl for acl in dict.fromkeys(acls) if acl not in self.acls]
        if len(self.acls) + len(new) > ACLS_MAX:
            return InvalidRequestError(
                f"A cluster can have at most {ACLS_MAX} ACLs, and this one has {len(self.acls)}. Remove some, or use"
                " prefixed ACLs."
            )
        return sum(map(self.acls.add, new))

    def remove_acls(self, acls: Sequence[Acl]) -> int:
        """Remove ACLs and return how many existed."""
        return sum(map(self.acls.remove, acls))

    def set_credential(self, user: str, mechanism: Mechanism, credential: ScramCredential) -> bool | ShardingError:
        """Create or update a user's credential. Return True, or an error if the user limit is reached."""
        if user not in self.users and len(self.users) >= USERS_MAX:
            return UnacceptableCredentialError(
                f"Cannot add the user: a cluster can have at most {USERS_MAX} users. Remove unused users first."
            )
        self.users.put(user, mechanism, credential)
        return True

    def remove_credential(self, user: str, mechanism: Mechanism) -> bool:
        """Remove a credential. Return False if it does not exist."""
        return self.users.remove(user, mechanism)

    def change_quotas(self, entity: QuotaEntity, changes: Mapping[QuotaKey, float | None]) -> bool | ShardingError:
        if entity not in self.quotas and len(self.quotas) >= QUOTAS_MAX:
            return InvalidRequestError(
                f"Cannot add the quota: at most {QUOTAS_MAX} users, clients and addresses can have quotas. Remove"
                " some, or use a default quota."
            )
        self.quotas.change(entity, changes)
        return True

    def change_settings(self, node_id: int | None, changes: Mapping[str, str | None]) -> bool | ShardingError:
        merged = {**self.settings.get(node_id, {}), **changes}
        given = {name: text for name, text in sorted(merged.items()) if text is not None}
        others = sum(len(one) for owner_id, one in self.settings.items() if owner_id != node_id)
        if others + len(given) > SETTINGS_MAX:
            return InvalidRequestError(
                f"Cannot add the setting: a cluster can have at most {SETTINGS_MAX} dynamic settings."
            )
        if given:
            self.settings[node_id] = given
        else:
            self.settings.pop(node_id, None)
        return True

    def export_rules(self) -> AccessRules:
        quotas = [(entity, dict(limits)) for entity, limits in self.quotas.all().items()]
        return AccessRules(list(self.acls), self.users.to_dict(), quotas)

    def replace_rules(self, rules: AccessRules) -> None:
        self.acls.replace(rules.acls)
        self.users.replace(rules.users)
        self.quotas.replace(dict(rules.quotas))

    def snapshot(self) -> bytes:
        if not (self.acls or self.users or self.quotas or self.settings or self.session_secret):
            return b""
        by_node = sorted(self.settings.items(), key=lambda one: -1 if one[0] is None else one[0])
        return _encoder.encode(
            _Snapshot(
                ACCESS_VERSION,
                list(self.acls),
                self.users.to_dict(),
                [(entity, dict(limits)) for entity, limits in self.quotas.all().items()],
                by_node,
                self.session_secret,
            )
        )

    def restore(self, state: bytes) -> None:
        """Load a snapshot. The ACLs, users and quotas are updated in place, because the authorizer holds references."""
        saved = _decoder.decode(state) if state else _Snapshot(ACCESS_VERSION, [], {}, [], [])
        assert saved.version == ACCESS_VERSION, f"unknown version {saved.version} of the access control snapshot"
        self.acls.replace(saved.acls)
        self.users.replace(saved.users)
        self.quotas.replace(dict(saved.quotas))
        self.settings = dict(saved.settings)
        self.session_secret = saved.session_secret
