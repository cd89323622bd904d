"""Why a node does not serve, or not everything."""

import msgspec


class Reason(msgspec.Struct, omit_defaults=True):
    """In words. `kind`: coordinators, shard, node, index, disk, memory, buffer, start or stop; `id`: which one."""

    kind: str
    what: str
    id: int | None = None
