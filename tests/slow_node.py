"""Pytest plugin that exposes races by making one node of each in-process cluster lag behind (`make shake`).

These nodes share a process, so `tests.random_pauses` cannot separate them, but a slow disk does. This plugin delays the
last node's syncs and the frames that it receives.

Pauses do not affect virtual time. There, nodes with real files also get a random speed and random delays of their
threads, which the variable SHAKE_SEED repeats. Nodes with logs in memory are left alone: tests assert their timing.
"""

import asyncio
import os
import time
from pathlib import Path
from random import Random

import pytest

from tests.support import node_cluster, virtual_loop
from tests.support.async_tests import has_virtual_time
from tests.support.memory_transport import MemoryLinks
from tests.support.node_cluster import NodeCluster

FRAME_DELAY_S = 0.02
SYNC_DELAY_S = 0.1
THREAD_DELAYS = (0, 0, 0, 1, 1, 5, 50)


def _vary_virtual_time(monkeypatch: pytest.MonkeyPatch) -> None:
    seed = os.environ.get("SHAKE_SEED") or os.urandom(4).hex()
    print(f"SHAKE_SEED={seed}")
    random = Random(seed)

    def draw_thread_delay() -> float:
        has_real_files = asyncio.get_running_loop().iteration_s > 0
        return random.choice(THREAD_DELAYS) if has_real_files else 0

    monkeypatch.setattr(node_cluster, "ITERATION_S", node_cluster.ITERATION_S * random.uniform(0.3, 3))
    monkeypatch.setattr(virtual_loop, "draw_thread_delay", draw_thread_delay)


@pytest.fixture(autouse=True)
def slow_node(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if is_virtual := has_virtual_time(request.node):
        _vary_virtual_time(monkeypatch)
    slow_nodes = {}
    create, deliver_soon, sync = NodeCluster.__init__, MemoryLinks.deliver_soon, os.fdatasync

    def create_with_slow_node(cluster, *arguments, **options) -> None:
        create(cluster, *arguments, **options)
        if len(cluster.disks) > 1 and not (is_virtual and cluster.is_in_memory):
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

    if not is_virtual:
        monkeypatch.setattr(os, "fdatasync", sync_slowly)
    monkeypatch.setattr(NodeCluster, "__init__", create_with_slow_node)
    monkeypatch.setattr(MemoryLinks, "deliver_soon", deliver_later)
