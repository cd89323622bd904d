"""Disk usage reports for DescribeLogDirs and the HTTP API."""

from collections.abc import Mapping, Sequence
from uuid import UUID

from store.model.events import TimeRange

from ..api.storage import DataFolder, DiskDescription, WindowBytes
from ..maintenance.disk_budget import DiskBudget
from ..streams.time_services import TimeServices


class StorageService:
    """Implements `StorageApi`."""

    def __init__(self, folder: str, disk: DiskBudget, time: TimeServices) -> None:
        self._folder = folder
        self._disk = disk
        self._time = time

    async def stored_bytes(self) -> Mapping[tuple[UUID, int], int]:
        partitions = (await self._disk.scan_usage()).partitions
        return {(UUID(bytes=topic_id), index): size for (topic_id, index), size in partitions.items()}

    async def describe_disks(self) -> list[DiskDescription]:
        return await self._disk.describe()

    async def disk_by_time(self, span: TimeRange, every_ms: int) -> Sequence[WindowBytes]:
        return await self._disk.compute_usage_by_time(self._time.run_times(), span, every_ms)

    def data_folder(self) -> DataFolder:
        return DataFolder(self._folder, self._disk.space.total_bytes, self._disk.space.free_bytes)
