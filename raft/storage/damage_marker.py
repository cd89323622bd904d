"""The `damaged` marker file: this member lost, or may have lost, durable entries and is not yet repaired.

A *damaged* member has lost entries that it acknowledged, so it neither votes nor campaigns. A *doubtful* member
truncated bytes that were either a torn write or a corrupt entry, and flags its votes (`VoteTally`,
docs/decisions/0010). The marker is written before anything is truncated, and deleted when the core reports that the
durable log is complete again.
"""

import msgspec

from .disk import Disk, create_durably

DAMAGE_NAME = "damaged"


class DamageMarker(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the marker. `is_doubt` means that the loss is only possible, not certain.

    `is_cold` means that the damage was found at run time in entries that startup skips, so the next start reads all.
    """

    reason: str
    is_cold: bool = False
    is_doubt: bool = False


def write_damage_marker(disk: Disk, directory: str, damage: DamageMarker) -> None:
    """Durably write the damage marker. Raises: OSError."""
    content = msgspec.json.encode(damage) + b"\n"
    create_durably(disk, f"{directory}/{DAMAGE_NAME}", len(content), [content]).close()


def read_damage_marker(disk: Disk, directory: str) -> DamageMarker | None:
    """Read the damage marker, if there is one. An unreadable marker still counts as damage."""
    if DAMAGE_NAME not in disk.names(directory):
        return None
    try:
        return msgspec.json.decode(disk.read(f"{directory}/{DAMAGE_NAME}"), type=DamageMarker)
    except msgspec.DecodeError, UnicodeDecodeError:
        return DamageMarker(reason="the damage marker is itself damaged", is_cold=True)


def accept_doubt(disk: Disk, directory: str) -> bool:
    """Clear a closed group's doubt, because an operator declares that only torn writes were truncated.

    Return False if the group was not doubtful. If a truncated entry was acknowledged, it is now lost for good. Raises:
    OSError.
    """
    damage = read_damage_marker(disk, directory)
    if damage is None or not damage.is_doubt:
        return False
    clear_damage(disk, directory)
    return True


def clear_damage(disk: Disk, directory: str) -> None:
    """Durably delete the damage marker, because the log is intact again."""
    if DAMAGE_NAME in disk.names(directory):
        disk.remove(f"{directory}/{DAMAGE_NAME}")
        disk.sync_directory(directory)
