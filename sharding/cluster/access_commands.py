"""Catalog log commands for users, ACLs and quotas (types 144 to 159).

The proposer (`access`) validates them. An error that depends on the replicated state is
returned as the command's result. A standby takes its users, ACLs and quotas only from its primary (`FollowAccess`).
"""

from typing import TYPE_CHECKING, ClassVar, Final

from msgspec.structs import replace

from ..access.interfaces import Acl, Mechanism, Principal, QuotaEntity, QuotaKey, ScramCredential
from ..access.state import AccessState
from ..api.standby_roles import make_standby_error
from ..errors import ShardingError
from ..shards.commands.command import CommandPosition, StructCommand
from .catalog import Catalog

if TYPE_CHECKING:
    from ..shards.shard_state import ShardState


class AddAcls(StructCommand, frozen=True):
    """Add ACLs. The result is the number of new ACLs, or an error if none was added because of it."""

    TYPE: ClassVar[int] = 144

    acls: tuple[Acl, ...]

    def execute(self, state: "ShardState", at: CommandPosition) -> int | ShardingError:
        if state.section(Catalog).role.is_standby:
            return make_standby_error("change ACLs")
        return state.section(AccessState).add_acls(self.acls)


class RemoveAcls(StructCommand, frozen=True):
    """Remove ACLs. The result is the number of them that existed."""

    TYPE: ClassVar[int] = 145

    acls: tuple[Acl, ...]

    def execute(self, state: "ShardState", at: CommandPosition) -> int | ShardingError:
        if state.section(Catalog).role.is_standby:
            return make_standby_error("change ACLs")
        return state.section(AccessState).remove_acls(self.acls)


class SetCredential(StructCommand, frozen=True):
    """Create a user or replace its SCRAM credential. The result is True or an error."""

    TYPE: ClassVar[int] = 146

    user: str
    mechanism: Mechanism
    credential: ScramCredential

    def execute(self, state: "ShardState", at: CommandPosition) -> bool | ShardingError:
        if state.section(Catalog).role.is_standby:
            return make_standby_error("change users")
        return state.section(AccessState).set_credential(self.user, self.mechanism, self.credential)


class RemoveCredential(StructCommand, frozen=True, omit_defaults=True):
    """Remove a user's SCRAM credential for one mechanism. The result is False if there was none.

    With `suspends_views`, removing the last one suspends the materialized views that the user owns.
    """

    TYPE: ClassVar[int] = 147

    user: str
    mechanism: Mechanism
    suspends_views: bool = False

    def execute(self, state: "ShardState", at: CommandPosition) -> bool | ShardingError:
        if state.section(Catalog).role.is_standby:
            return make_standby_error("change users")
        access = state.section(AccessState)
        was_removed = access.remove_credential(self.user, self.mechanism)
        if was_removed and self.suspends_views and self.user not in access.users:
            _suspend_views(state.section(Catalog), str(Principal(self.user)))
        return was_removed


def _suspend_views(catalog: Catalog, owner: str) -> None:
    cause = f"The owner {owner} was removed. To continue, become the owner with CREATE OR REPLACE MATERIALIZED VIEW."
    for topic in [*catalog.topics.values()]:
        if (view := topic.materialized) is not None and view.owner == owner and not view.suspension:
            catalog.replace_view_definition(topic.topic_id, replace(view, version=view.version + 1, suspension=cause))


class ChangeQuotas(StructCommand, frozen=True):
    """Change the quotas of an entity. A value of None removes that quota. The result is True or an error."""

    TYPE: ClassVar[int] = 148

    entity: QuotaEntity
    changes: dict[QuotaKey, float | None]

    def execute(self, state: "ShardState", at: CommandPosition) -> bool | ShardingError:
        if state.section(Catalog).role.is_standby:
            return make_standby_error("change quotas")
        return state.section(AccessState).change_quotas(self.entity, self.changes)


class ChangeSettings(StructCommand, frozen=True):
    """Change the dynamic settings of one node, or of all nodes if `node_id` is None.

    A value of None removes the override. The result is True or an error.
    """

    TYPE: ClassVar[int] = 149

    node_id: int | None
    changes: dict[str, str | None]

    def execute(self, state: "ShardState", at: CommandPosition) -> bool | ShardingError:
        return state.section(AccessState).change_settings(self.node_id, self.changes)


class ChooseSessionSecret(StructCommand, frozen=True):
    """Set the secret of session tokens, unless the cluster has one."""

    TYPE: ClassVar[int] = 150

    secret: bytes

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        access = state.section(AccessState)
        access.session_secret = access.session_secret or self.secret


ACCESS_COMMANDS: Final = (
    AddAcls,
    RemoveAcls,
    SetCredential,
    RemoveCredential,
    ChangeQuotas,
    ChangeSettings,
    ChooseSessionSecret,
)
