"""What the operator and the consumers of a history with an object store do."""

import asyncio
from collections.abc import Callable
from pathlib import Path

from gateway.wire.error_codes import ErrorCode

from ..client import Client
from ..cluster import Cluster
from ..history import PartitionKey
from ..lifecycle.admin import Admin
from ..lifecycle.model import Read
from ..lifecycle.operations import Removals
from ..lifecycle.plan import STREAM, TABLE
from ..lifecycle.producers import Keys
from ..lifecycle.snapshots import read_topic, to_rows
from ..scale_out.model import ScaleOutModel
from .bucket import SimBucket
from .invariants import StorageMonitor


class StrictAdmin(Admin):
    """Reports OFFSET_OUT_OF_RANGE for an offset that has not been removed."""

    def __init__(self, client: Client, cluster: Cluster, monitor: StorageMonitor) -> None:
        super().__init__(client, cluster)
        self._monitor = monitor

    async def call_leader(self, tp: PartitionKey, api: str, request, get_result: Callable, *accepted: ErrorCode):
        result = await super().call_leader(tp, api, request, get_result, *accepted)
        if api == "fetch" and result.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
            offset, monitor = request.topics[0].partitions[0].fetch_offset, self._monitor
            is_view = tp[0] not in {STREAM, TABLE}
            if not (monitor.has_dropped_splits if is_view else offset < monitor.log_starts.get(tp, 0)):
                self.client.world.report_problem(f"retained offset is out of range: {offset} of {tp}")
        return result


class RemoteOperations(Removals):
    """`configs` are the settings that enable remote storage, by topic."""

    def __init__(
        self,
        client: Client,
        cluster: Cluster,
        model: ScaleOutModel,
        keys: Keys,
        folder: Path,
        *,
        bucket: SimBucket,
        monitor: StorageMonitor,
        configs: dict[str, dict[str, object]],
    ) -> None:
        super().__init__(client, cluster, model, keys, folder)
        self.admin = StrictAdmin(client, cluster, monitor)
        self._bucket = bucket
        self._configs = configs

    async def erase_key(self, tp: PartitionKey, key: bytes) -> None:
        """Also search the bucket. The nodes' caches are among the files that `Removals` searches."""
        await super().erase_key(tp, key)
        # A PUT that arrives after its deadline is left to the next sweep.
        if keys := [name for name, one in self._bucket.objects.items() if key in one.text and not one.is_overdue]:
            self._world.report_problem(f"erased key in the bucket: {keys} have {key} at the end of its erasure")

    async def toggle_copying(self) -> None:
        await self._toggle({"remote.log.copy.disable": "true"}, "copying disabled")

    async def toggle_storage(self) -> None:
        await self._toggle({"remote.storage.enable": "false"}, "remote storage disabled")

    async def _toggle(self, changes: dict[str, str], name: str) -> None:
        topic = self._random.choice([STREAM, TABLE])
        if "remote.storage.enable" in changes and "iceberg.enable" in self._configs[topic]:
            changes = changes | {"iceberg.enable": "false"}
        await self.configure(topic, changes)
        self._world.counts[name] += 1
        await asyncio.sleep(self._random.choice([0.0, 0.3, 1.5]))
        await self.configure(topic, {name: self._configs[topic].get(name) for name in changes})

    async def configure(self, topic: str, changes: dict[str, object]) -> None:
        await self.admin.request("PATCH", f"/topics/{topic}", {"configs": changes})

    async def consume(self, topic: str | None = None) -> None:
        """Read a topic from its log start, which `StorageMonitor` checks."""
        topic, start_s = topic or self._random.choice([STREAM, TABLE]), self._world.now
        partitions = await read_topic(self.admin, topic, sum(tp[0] == topic for tp in self._keys.in_use))
        log_starts = {index: one.log_start for index, one in enumerate(partitions)}
        self._model.reads.append(
            Read("a consumer", topic, start_s, self._world.now, to_rows(partitions), log_starts, is_snapshot=False)
        )
