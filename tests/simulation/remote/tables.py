"""A stand-in for the job that writes Iceberg metadata, which is too slow here and draws its own random names.

It sends the same kinds of request as the real job. A version of a table is one JSON file that lists its data files.
"""

from pathlib import Path

import orjson

from sharding.api.iceberg import (
    BeginCopy,
    CopySource,
    FileServer,
    ReadMetadata,
    ReadRange,
    TableJob,
    TableResult,
    UploadCopy,
    WriteMetadata,
)

from ..world import World


class TableBuilder:
    """Every job fails while `is_failing` is set."""

    def __init__(self, world: World) -> None:
        self.is_failing = False
        self._world = world
        self._random = world.random("tables")

    async def __call__(self, job: TableJob, serve: FileServer) -> TableResult:
        if self.is_failing:
            raise OSError("the simulated job has failed")
        if job.metadata_name:
            await serve(ReadMetadata(job.metadata_name))
        copies, copy_keys = {one.source: one.key for one in job.copies}, []
        for run in (one for one in job.runs if one.deleted_count):
            if (source := CopySource(run.key, run.deleted_count)) not in copies:
                content = await serve(ReadRange(run.key, 0, run.size_bytes))
                Path((await serve(BeginCopy())).decode()).write_bytes(content)  # noqa: ASYNC240 - takes no virtual time
                copies[source] = (await serve(UploadCopy(source))).decode()
                self._world.counts["runs copied for the table"] += 1
            copy_keys.append(copies[source])
        name = f"{self._random.getrandbits(64):016x}.json"
        await serve(WriteMetadata(name, orjson.dumps({"runs": [one.key for one in job.runs]})))
        self._world.counts["table updates"] += 1
        return TableResult(
            metadata_name=name,
            files=len(job.runs),
            rows=0,
            copy_keys=copy_keys,
            unused_names=job.listed_names,
            expires_ms=None,
        )


def parse_run_keys(metadata: bytes) -> set[str]:
    return {*orjson.loads(metadata)["runs"]}
