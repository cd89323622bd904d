"""RPC endpoints for components that are tested without a node."""

import logging

from raft.formats import CURRENT_RELEASE
from sharding.runtime.rpc import Rpc


def make_rpc(node_id=1, peers=None, *, data_format=CURRENT_RELEASE.highest, is_read_only=False) -> Rpc:
    logger = logging.getLogger("test")
    return Rpc(node_id, peers, get_format=lambda: data_format, is_read_only=is_read_only, logger=logger)
