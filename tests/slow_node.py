"""Pytest plugin that exposes races by making one node of each in-process cluster lag behind (`make shake`).

These nodes share a process, so `tests.random_pauses` cannot separate them, but a slow disk does. This plugin delays the
last node's syncs and the frames that it receives. Tests in virtual time are deterministic and are left alone.
"""

import asyncio
import os
import time
from pathlib import Path

import pytest

from tests.support.async_tests import has_virtual_time
from tests.support.memory_transport import MemoryLinks
from tests.support.node_cluster import NodeCluster

FRAME_DELAY_S = 0.02
SYNC_DELAY_S = 0.1


@pytest.fixture(autouse=True)
def slow_node(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if has_virtual_time(request.node):
        return
    slow_nodes = {}
    create, deliver_soon, sync = NodeCluster.__init__, MemoryLinks.deliver_soon, os.fdatasync

    def create_with_slow_node(cluster, *arguments, **options) -> None:
        create(cluster, *arguments, **options)
        if len(cluster.disks) > 1:
            slow_nodes[id(cluster.network)] = cluster, max(cluster.disks)

    def deliver_later(links, node) -> None:
        if slow_nodes.get(id(links._network), (None, None))[1] == node:
            asyncio.get_running_loop().call_later(FRAME_DELAY_S, deliver_soon, links, node)
        else:
            deliver_soon(links, node)

    def sync_slowly(descriptor) -> None:
        path = Path(f"/proc/self/fd/{descriptor}").readlink()
        if any(path.is_relative_to(f"{cluster.folder}/node{node}") for cluster, node in [*slow_nodes.values()]):
            time.sleep(SYNC_DELAY_S)
        sync(descriptor)

    monkeypatch.setattr(os, "fdatasync", sync_slowly)
    monkeypatch.setattr(NodeCluster, "__init__", create_with_slow_node)
    monkeypatch.setattr(MemoryLinks, "deliver_soon", deliver_later)
