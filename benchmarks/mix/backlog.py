"""A pause of a server while its producers continue, and the time that the server needs to recover."""

import math
import os
import signal
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

SLICES_PER_S, LEAD_S, CALM_S = 10, 2, 3


@contextmanager
def schedule_pause(pid: int, pause_s: float) -> Iterator[None]:
    """Stop a process after `LEAD_S`, and resume it after `pause_s` or at the end of the context."""
    is_over = threading.Event()

    def pause() -> None:
        if not is_over.wait(LEAD_S):
            os.kill(pid, signal.SIGSTOP)
            is_over.wait(pause_s)
            os.kill(pid, signal.SIGCONT)

    thread = threading.Thread(target=pause)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


def compute_recovery_s(slowest_ms: Sequence[float], resumed_s: float, normal_ms: float) -> tuple[float, float]:
    """Return the seconds from `resumed_s` until all earlier records had arrived, and until latency was normal.

    `slowest_ms` has the highest latency of the records that were due in each slice of time. Latency is normal once no
    record exceeds `normal_ms` for `CALM_S`. If that never happens, the second result is infinite.
    """
    resumed, calm = math.ceil(resumed_s * SLICES_PER_S), CALM_S * SLICES_PER_S
    drained_s = max(resumed_s, *(at / SLICES_PER_S + ms / 1000 for at, ms in enumerate(slowest_ms[:resumed])))
    starts = (at for at in range(resumed, len(slowest_ms) - calm + 1) if max(slowest_ms[at : at + calm]) <= normal_ms)
    return drained_s - resumed_s, max(drained_s, next(starts, math.inf) / SLICES_PER_S) - resumed_s
