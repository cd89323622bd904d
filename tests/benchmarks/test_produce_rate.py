"""The load generator of the request rate benchmarks counts only successful responses."""

import os

import anyio.to_thread
import pytest

from benchmarks.produce_rate import Load, push
from benchmarks.runner.baseline import check_kernel
from tests.support.kafka_listener import served

LOAD = Load(1, 100, 2, 1)


async def push_briefly(frame, seconds):
    async with served() as listener:
        return await anyio.to_thread.run_sync(push, f"127.0.0.1:{listener.address[1]}", os.getpid(), frame, 2, seconds)


async def test_acknowledged_requests_are_counted():
    assert (await push_briefly(LOAD.frame("t"), 0.05)).requests_per_s > 0


@pytest.mark.parametrize(
    ("frame", "cause"), [(LOAD.frame("missing"), "error code 3"), (b"\xff" * 8, "closed")], ids=["rejected", "closed"]
)
async def test_a_rejected_request_fails_the_measurement(frame, cause):
    with pytest.raises(AssertionError, match=cause):
        await push_briefly(frame, 30)


def test_a_checkout_without_a_compiled_kernel_is_rejected(tmp_path):
    (tmp_path / "store" / "native").mkdir(parents=True)
    with pytest.raises(SystemExit, match="build_ext"):
        check_kernel(tmp_path)
