"""A cancelled task leaves no thread behind that still writes its state file."""

import asyncio
import threading
from pathlib import Path

import pytest

from sharding.runtime.state_files import save_state
from tests.raft.doubles import settle


async def test_a_cancelled_save_ends_only_after_its_thread(tmp_path):
    has_begun, may_write = threading.Event(), threading.Event()

    def write(path, text):
        has_begun.set()
        may_write.wait(30)
        path.write_text(text)

    task = asyncio.create_task(save_state(write, tmp_path / "state", "old"))
    await asyncio.to_thread(has_begun.wait, 30)
    task.cancel()
    await settle(20)
    assert not task.done()
    may_write.set()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert (tmp_path / "state").read_text() == "old"


async def test_a_thread_that_begins_after_the_cancellation_writes_nothing(tmp_path, monkeypatch):
    queued = []

    async def enqueue(work):
        queued.append(work)
        raise asyncio.CancelledError

    monkeypatch.setattr("anyio.to_thread.run_sync", enqueue)
    with pytest.raises(asyncio.CancelledError):
        await save_state(Path.write_text, tmp_path / "state", "old")
    queued.pop()()
    assert not (tmp_path / "state").exists()


async def test_the_caller_gets_the_error_of_the_write(tmp_path):
    with pytest.raises(FileNotFoundError):
        await save_state(Path.write_text, tmp_path / "missing" / "state", "")
