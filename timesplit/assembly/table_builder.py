"""Runs the job of an Iceberg table in `timesplit.iceberg.worker`, so that the node never loads pyiceberg."""

import os
from importlib.util import find_spec
from typing import Final

import anyio
import msgspec

from sharding.api.iceberg import FileRequest, FileServer, TableBuilder, TableJob, TableResult
from sharding.runtime.subprocess_jobs import exchange_frames
from sharding.runtime.workers import WorkerProcess, WorkerProgram
from store.errors import JobError
from store.jobs.base import JobResult

WORKER: Final = WorkerProgram("timesplit.iceberg.worker", "stdout", is_background=True)
SILENCE_MAX_S: Final = 600.0
"""A worker is killed if it makes no request for this long. A job has a finite number of them."""


class JobEnd(msgspec.Struct, tag=True, frozen=True):
    """The worker's last message."""

    outcome: JobResult


def find_table_builder() -> TableBuilder | None:
    """Return None if the extra `iceberg` is not installed."""
    return None if find_spec("pyiceberg") is None else build_table


async def build_table(job: TableJob, serve: FileServer) -> TableResult:
    """Implement `TableBuilder`. The process has ended when this returns or raises, so it writes no more files."""
    process = WorkerProcess(WORKER, os.getpid())
    try:
        message = await _exchange(process, msgspec.msgpack.encode(job))
        while not isinstance(message, JobEnd):
            message = await _exchange(process, await serve(message))
    finally:
        await process.aclose()
    if message.outcome.result is None:
        raise JobError(message.outcome.error)
    return msgspec.msgpack.decode(message.outcome.result, type=TableResult)


async def _exchange(process: WorkerProcess, frame: bytes) -> FileRequest | JobEnd:
    with anyio.move_on_after(SILENCE_MAX_S):
        (response,) = await exchange_frames(process, frame)
        try:
            return msgspec.msgpack.decode(response, type=FileRequest | JobEnd)
        except msgspec.DecodeError as error:
            raise JobError(f"The worker process is of another release. Restart the node. ({error})") from error
    raise JobError(f"The worker process made no progress for {SILENCE_MAX_S:.0f} s.")
