"""The topics and groups that rounds leave out, because they have not changed on either side. Pure.

A topic is *settled* after a round in which the primary had nothing to send for it, and the standby nothing to do. A
group is settled once the standby has exactly its offsets. Each side then has a checksum of its own state. The primary
leaves a settled part out of a round while its checksum stays the same, and the standby withdraws the settlement when
its own checksum changes. Forgetting a settlement is always safe, and costs one round with that part.
"""

from collections.abc import Container, Mapping

import msgspec


class Settlement(msgspec.Struct, array_like=True, frozen=True):
    source_checksum: bytes
    own_checksum: bytes


def select_valid[K](settlements: Mapping[K, Settlement], own_checksums: Mapping[K, bytes]) -> dict[K, Settlement]:
    """Return the settlements of the parts that have not changed on the standby."""
    return {key: one for key, one in settlements.items() if own_checksums.get(key) == one.own_checksum}


def select_omitted[K](settlements: Mapping[K, Settlement], mentioned: Container[K]) -> dict[K, Settlement]:
    """Return the settlements that a round has confirmed, by neither sending their parts nor reporting them missing."""
    return {key: one for key, one in settlements.items() if key not in mentioned}


def list_source_checksums[K](settlements: Mapping[K, Settlement]) -> dict[K, bytes]:
    return {key: one.source_checksum for key, one in settlements.items()}
