"""The rules for the changes that a standby accepts from its clients. Pure."""

from collections.abc import Iterable, Mapping
from typing import Final

from ..api.standby_roles import ClusterRole, make_standby_error
from .configs import HISTORY_REPLICATION

STORAGE_PREFIXES: Final = ("remote.", "local.retention.", "iceberg.")
PLACEMENT_SETTINGS: Final = frozenset({HISTORY_REPLICATION, "min.insync.replicas"})


def check_not_standby(role: ClusterRole, action: str) -> None:
    """Raise StandbyError on a standby.

    A check that guards a write must not be separated from its submission by an `await`. Otherwise the write could
    follow the barrier with which a node confirms the fence of a switch (`standbys.fences`).
    """
    if role.is_standby:
        raise make_standby_error(action)


def is_local_setting(name: str) -> bool:
    """Return whether a setting depends on the site. A new copy gets it, and each side can then change its own."""
    return name.startswith(STORAGE_PREFIXES) or name in PLACEMENT_SETTINGS


def select_local_settings(configs: Mapping[str, str]) -> dict[str, str]:
    return {name: text for name, text in configs.items() if is_local_setting(name)}


def list_followed_changes(configs: Mapping[str, str], changes: Iterable[tuple[str, str | None]]) -> list[str]:
    """Return the settings that would get another value, although a standby has them from its primary."""
    return [name for name, text in changes if configs.get(name) != text and not is_local_setting(name)]
