"""The client of the endpoints for group offsets in mirrors, for the mirror and for backups. It raises ClientError."""

from collections.abc import Sequence
from typing import Final

import msgspec

from sharding.api.mirrored_offsets import MirroredGroup, OffsetChange

from .http_api import ProblemError
from .node_client import ClientError, NodeClient

# Nodes accept JSON bodies of up to 2 MiB.
REQUEST_BYTES_MAX: Final = 1 << 20


def list_mirrored_groups(client: NodeClient) -> list[str]:
    """Return the groups that have origins and that the user may describe."""
    try:
        return msgspec.convert(client.request_object("GET", "/mirrors/groups")["groups"], list[str])
    except ClientError as error:
        if is_denied(error):
            return []
        raise


def read_mirrored_group(client: NodeClient, group: str) -> MirroredGroup:
    return msgspec.convert(client.request("POST", "/mirrors/offsets", body={"group": group}), MirroredGroup)


def change_mirrored_group(client: NodeClient, group: str, changes: Sequence[OffsetChange]) -> bool:
    """Apply the changes, or return False if the group has changed since it was read.

    A large group needs several requests, of which only the first ones may have been applied then.
    """
    if len(changes) > 1 and len(msgspec.json.encode(changes)) > REQUEST_BYTES_MAX:
        half = len(changes) // 2
        is_applied = change_mirrored_group(client, group, changes[:half])
        return is_applied and change_mirrored_group(client, group, changes[half:])
    body = {"group": group, "changes": msgspec.to_builtins(changes)}
    return msgspec.convert(client.request("POST", "/mirrors/offsets", body=body), MirroredGroup).is_applied


def is_denied(error: ClientError) -> bool:
    """Return whether an ACL is missing. The status does not tell, because a client without a login gets 401."""
    return isinstance(error.__cause__, ProblemError) and error.__cause__.title.endswith("_AUTHORIZATION_FAILED")
