"""Jobs in worker subprocesses: workers are reused and bounded, and a failed worker is reported and replaced."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import anyio
import msgspec
import psutil
import pytest

from sharding.runtime import subprocess_jobs
from sharding.runtime.subprocess_jobs import run_in_subprocess, stop_idle_workers
from store import worker
from store.encoding.compression import Compression
from store.errors import JobError
from store.jobs import seal_job
from store.jobs.base import JobResult
from store.jobs.pack_job import PackJob, WrittenPack
from store.runs.manifest import SplitManifest
from tests.store.runs.test_determinism import make_job, plain
from tests.support.polling import wait_until

TIMEOUT_MS = 60_000


def job(folder: Path, segment: str = "") -> PackJob:
    return PackJob(folder=str(folder), segments={1: segment}, topics=[])


async def test_a_worker_runs_its_job_in_a_folder_with_special_characters(tmp_path: Path) -> None:
    folder = tmp_path / "with a space, ü and 'quotes'"
    assert await run_in_subprocess(job(folder), list[WrittenPack], TIMEOUT_MS) == []
    assert folder.is_dir()


@pytest.mark.real_exec
async def test_a_worker_that_exits_before_reading_its_job_raises_a_job_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This simulates an out-of-memory kill. The job is too large for the pipe's buffer.

    The node notices either the broken pipe or the exit first, so only the type and the common fact are checked.
    """
    stop_idle_workers()
    monkeypatch.setattr(sys, "executable", "/bin/false")
    with pytest.raises(JobError, match="worker process exited"):
        await run_in_subprocess(job(tmp_path, "x" * 3_000_000), list[WrittenPack], TIMEOUT_MS)


def test_a_result_of_the_wrong_type_raises_a_job_error() -> None:
    output = msgspec.msgpack.encode(JobResult(msgspec.msgpack.encode("text")))
    with pytest.raises(JobError, match="unexpected result"):
        JobResult.read(output, 0, list[WrittenPack])


# Speaks the worker's protocol without its imports. A job's folder is a command, and the result is the process id.
FAKE_WORKER = """
import ctypes, os, signal, struct, sys
if sys.platform == "linux":
    ctypes.CDLL(None).prctl(1, signal.SIGKILL)
def read():
    return sys.stdin.buffer.read(struct.unpack("!Q", sys.stdin.buffer.read(8))[0])
while True:
    _, job = read(), read()
    if b"hang" in job:
        signal.pause()
    if b"crash" in job:
        os._exit(7)
    for frame in b"\\x91\\xc4\\x05\\xce" + struct.pack("!I", os.getpid()), b"retired" if b"grow" in job else b"ready":
        os.write(1, struct.pack("!Q", len(frame)) + frame)
"""


@pytest.fixture
def fake_worker(tmp_path, monkeypatch):
    monkeypatch.setattr(subprocess_jobs._pool, "_idle_s", 3_600)
    stop_idle_workers()
    (tmp_path / "fake_worker.py").write_text(FAKE_WORKER)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setattr(subprocess_jobs, "WORKER", subprocess_jobs.WORKER._replace(module="fake_worker"))
    yield
    stop_idle_workers()


async def run_fake(command: str = "work", timeout_ms: int = TIMEOUT_MS, nice: int = 1) -> int:
    return await run_in_subprocess(job(Path(command)), int, timeout_ms, nice=nice)


def list_workers() -> set[psutil.Process]:
    found = []
    for child in psutil.Process().children():
        with suppress(psutil.Error):
            found += [child] if worker.__name__ in child.cmdline() else []
    return set(found)


@pytest.mark.usefixtures("fake_worker")
def test_a_worker_serves_several_event_loops_and_outlives_their_threads() -> None:
    with ThreadPoolExecutor(1) as threads:
        pid = threads.submit(asyncio.run, run_fake()).result()
    assert asyncio.run(run_fake()) == pid


@pytest.mark.usefixtures("fake_worker")
async def test_only_the_newest_idle_workers_remain_and_each_keeps_its_priority() -> None:
    oldest, *others = [await run_fake(nice=nice) for nice in (1, 2, 3)]
    wait_until(lambda: not psutil.pid_exists(oldest), what="the end of the oldest worker")
    assert [await run_fake(nice=nice) for nice in (2, 3)] == others


@pytest.mark.usefixtures("fake_worker")
async def test_an_idle_worker_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subprocess_jobs._pool, "_idle_s", 0.001)
    for _ in range(3):
        pid = await run_fake()
    wait_until(lambda: not psutil.pid_exists(pid), what="the end of the idle worker")


@pytest.mark.usefixtures("fake_worker")
async def test_a_worker_has_ended_when_its_crash_timeout_cancellation_or_retirement_is_reported() -> None:
    pid = await run_fake()
    with pytest.raises(JobError, match="code 7"):
        await run_fake("crash")
    assert not psutil.pid_exists(pid)
    pid = await run_fake()
    with pytest.raises(TimeoutError):
        await run_fake("hang", timeout_ms=1)
    assert not psutil.pid_exists(pid)
    pid = await run_fake()
    with anyio.move_on_after(0.001):
        await run_fake("hang")
    assert not psutil.pid_exists(pid)
    assert not psutil.pid_exists(await run_fake("grow"))


@pytest.mark.usefixtures("fake_worker")
async def test_a_worker_that_was_killed_while_idle_does_not_fail_the_next_job() -> None:
    process = psutil.Process(await run_fake())
    process.kill()
    wait_until(lambda: process.status() == psutil.STATUS_ZOMBIE, what="the end of the worker")
    assert await run_fake() != process.pid


@pytest.mark.real_exec
async def test_a_reused_worker_keeps_no_file_and_reads_new_contents_of_the_same_paths(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subprocess_jobs._pool, "_idle_s", 3_600)
    stop_idle_workers()
    others, used = list_workers(), set()
    for count in (40, 70):
        sealing = make_job(tmp_path / "log", plain, [Compression.NONE], None, count)
        manifest = await run_in_subprocess(sealing, SplitManifest, TIMEOUT_MS)
        used |= list_workers() - others
        (process,) = used
        paths = [one.path for one in (*process.open_files(), *process.memory_maps())]
        assert not [path for path in paths if str(tmp_path) in path or "/pandas/" in path]
        assert manifest.pack() == seal_job.run(sealing).pack()
    stop_idle_workers()
    assert not process.is_running()


def test_a_worker_retires_if_its_memory_has_grown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker, "anonymous_bytes", lambda: worker.IDLE_BYTES_MAX)
    assert worker._release_memory()
    monkeypatch.setattr(worker, "anonymous_bytes", lambda: worker.IDLE_BYTES_MAX + 1)
    assert not worker._release_memory()
