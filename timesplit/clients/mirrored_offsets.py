"""The client of the endpoints for group offsets in mirrors, for the mirror and for backups. It raises ClientError."""

from collections.abc import Sequence
from http import HTTPStatus

import msgspec

from sharding.api.mirrored_offsets import MirroredGroup, OffsetChange

from .http_api import ProblemError
from .node_client import ClientError, NodeClient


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
    """Apply all changes, or return False if the group has changed since it was read."""
    body = {"group": group, "changes": msgspec.to_builtins(changes)}
    return msgspec.convert(client.request("POST", "/mirrors/offsets", body=body), MirroredGroup).is_applied


def is_denied(error: ClientError) -> bool:
    return isinstance(error.__cause__, ProblemError) and error.__cause__.status == HTTPStatus.FORBIDDEN
