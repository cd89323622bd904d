"""Recognizes a producer whose rate depends on its latency, which long rounds of commits would slow down. Does no I/O.

A *burst* is the requests of a connection until none is in flight. Such a producer sends a burst soon after the last
response, and is then silent. A producer with wide requests does not count, because they grow while it waits.
"""

from typing import Final

from ..wire.messages.produce import ProduceRequest

BURSTS_MIN: Final = 8
"""Independent arrivals rarely look like waiting in this many bursts in a row."""
WIDE_BATCHES: Final = 5


class WaitDetector:
    """The connection sets `sent_us` for each further request of a burst, and `responded_us` at its end."""

    __slots__ = ("_begun_us", "_count", "responded_us", "sent_us")

    def __init__(self) -> None:
        self._begun_us = self._count = self.sent_us = self.responded_us = 0

    def begin_burst(self, request: ProduceRequest, now_us: int) -> bool:
        """Return whether the producer waits for its responses."""
        active_us = self.sent_us - self._begun_us + (now_us - self.responded_us) // 2
        batch_count = 0
        for topic in request.topic_data:
            batch_count += len(topic.partition_data)
        is_waiting = active_us < self.responded_us - self.sent_us and batch_count < WIDE_BATCHES
        self._count = self._count + 1 if is_waiting else 0
        self._begun_us = self.sent_us = now_us
        return self._count >= BURSTS_MIN
