"""Runs the job of an Iceberg table in `timesplit.iceberg.worker`, so that the node never loads pyiceberg."""

import asyncio
import os
from contextlib import suppress
from importlib.util import find_spec
from typing import Final

import anyio
import msgspec

from sharding.api.iceberg import FileRequest, FileServer, TableBuilder, TableJob, TableResult
from sharding.runtime.subprocess_jobs import make_module_command
from store.errors import JobError
from store.jobs.base import FRAME_LENGTH, JobResult

WORKER: Final = "timesplit.iceberg.worker"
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
    argv, folder, environment = make_module_command(WORKER, [str(os.getpid())])
    environment = {name: text for name, text in environment.items() if not name.startswith("AWS_")}
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*argv, stdin=pipe, stdout=pipe, cwd=folder, env=environment)
    try:
        message = await _exchange(process, msgspec.msgpack.encode(job))
        while not isinstance(message, JobEnd):
            message = await _exchange(process, await serve(message))
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        with anyio.CancelScope(shield=True):
            await process.communicate()
    if message.outcome.result is None:
        raise JobError(message.outcome.error)
    return msgspec.msgpack.decode(message.outcome.result, type=TableResult)


async def _exchange(process: asyncio.subprocess.Process, frame: bytes) -> FileRequest | JobEnd:
    assert process.stdin is not None
    assert process.stdout is not None
    with anyio.move_on_after(SILENCE_MAX_S):
        try:
            process.stdin.writelines((FRAME_LENGTH.pack(len(frame)), frame))
            await process.stdin.drain()
            (length,) = FRAME_LENGTH.unpack(await process.stdout.readexactly(FRAME_LENGTH.size))
            return msgspec.msgpack.decode(await process.stdout.readexactly(length), type=FileRequest | JobEnd)
        # uvloop raises RuntimeError for a write to a closed pipe.
        except (EOFError, ConnectionError, RuntimeError) as error:
            raise JobError(f"The worker process exited with code {await process.wait()} without a result.") from error
        except msgspec.DecodeError as error:
            raise JobError(f"The worker process is of another release. Restart the node. ({error})") from error
    raise JobError(f"The worker process made no progress for {SILENCE_MAX_S:.0f} s.")
