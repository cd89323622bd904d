"""Seeded sensor readings for the benchmarks of edge sync: JSON values of about 112 bytes, with the device as their key.

The devices report in random order and at random intervals. Each has its own message counter and its own level of each
measurement, and every reading adds fresh noise to that level, so no value repeats.
"""

from collections.abc import Iterator

import numpy as np

from tests.support.sync_processes import Event

SCHEMA = {
    "device": "string",
    "seq": "long",
    "temp": "double",
    "humidity": "double",
    "pressure": "double",
    "battery": "long",
    "status": "string",
}
DEVICE_COUNT = 1_000
BLOCK_EVENTS = 10_000
_VALUE = b'{"device":"%s","seq":%d,"temp":%.2f,"humidity":%.1f,"pressure":%.2f,"battery":%d,"status":"%s"}'
_STATUSES = (b"ok", b"warn", b"fault")


def generate_readings(seed: int = 1) -> Iterator[tuple[bytes, bytes]]:
    """Yield keys and values without end."""
    random = np.random.default_rng(seed)
    names = [b"sensor-%04d" % one for one in range(DEVICE_COUNT)]
    counters = random.integers(0, 1_000_000, DEVICE_COUNT).tolist()
    levels = random.uniform((5, 25, 960, 20), (45, 85, 1_040, 95), (DEVICE_COUNT, 4))
    while True:
        devices = random.integers(0, DEVICE_COUNT, BLOCK_EVENTS)
        measured = levels[devices] + random.normal(0, (1.5, 3, 2, 1), (BLOCK_EVENTS, 4))
        statuses = random.choice(len(_STATUSES), BLOCK_EVENTS, p=(0.95, 0.04, 0.01))
        for device, values, status in zip(devices.tolist(), measured.tolist(), statuses.tolist(), strict=True):
            counters[device] += 1
            yield names[device], _VALUE % (names[device], counters[device], *values, _STATUSES[status])


def generate_backlog(count: int, start_ms: int, end_ms: int) -> Iterator[Event]:
    """Yield events whose timestamps rise within a range. The same arguments give the same events."""
    timestamps = np.sort(np.random.default_rng(0).integers(start_ms, end_ms, count))
    for timestamp_ms, (key, value) in zip(map(int, timestamps), generate_readings(), strict=False):
        yield Event(timestamp_ms, key, value)
