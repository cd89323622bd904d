"""Holds the watermark during a load, so that its records cannot make each other late, and counts the late ones."""

from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import chain

import msgspec

from sharding.api.streams import LeaseResult
from sharding.services.insert_lateness import Lateness, count_late, read_column_times
from store.model.blocks import Int64Array
from store.model.events import TIMESTAMP_MS_MAX

from ..clients.node_client import ClientError, NodeClient, make_path
from ..clients.watermark_lease import PartTimes, WatermarkLease, make_lease_body
from .routing import RoutedPiece, select


def read_piece_times(piece: RoutedPiece, event_time_configs: Mapping[str, str]) -> Int64Array:
    """Return the event times of a piece's unsent records."""
    records = piece.records
    if sum(map(len, piece.rows.values())) < len(records.values):
        records = select(records, sorted(chain.from_iterable(piece.rows.values())))
    return read_column_times(event_time_configs, records.times_ms, records.values, records.keys, records.headers)


class LoadHold:
    """`lease_id` is the same for every attempt of a load. `is_stream` means that the topic can have late events."""

    def __init__(self, client: NodeClient, topic: str, lease_id: str, *, is_stream: bool) -> None:
        def set_lease(name: str, floor_ms: int | None) -> LeaseResult:
            body = make_lease_body(name, floor_ms)
            return msgspec.convert(client.request("POST", make_path("topics", topic, "leases"), body=body), LeaseResult)

        self.lease = WatermarkLease(set_lease, lease_id)
        self._is_stream = is_stream
        self._late_count = 0
        # The watermark at the start, for a cluster without leases.
        self._first = LeaseResult()
        if self.lease.failure and is_stream:
            with suppress(ClientError):
                found = client.request_object("GET", make_path("topics", topic, "watermark"))
                self._first = msgspec.convert(found, LeaseResult)

    @property
    def lateness(self) -> Lateness:
        return Lateness(self._late_count, self.lease.failure if self._is_stream else "")

    @contextmanager
    def keep(self, parts: Sequence[PartTimes]) -> Generator[None]:
        self.lease.acquire(parts)
        try:
            yield
        finally:
            self.lease.abandon()
        self.lease.release()

    def count(
        self, pieces: Iterable[RoutedPiece], parts: Sequence[PartTimes], event_time_configs: Mapping[str, str]
    ) -> Iterator[RoutedPiece]:
        """Yield the pieces, which have the times in `parts`, and count their late records."""
        least_ms = min((one.least_ms for one in parts), default=TIMESTAMP_MS_MAX)
        for piece in pieces:
            watermark_ms = self.lease.watermark_ms if self._first.watermark is None else self._first.watermark
            if least_ms <= watermark_ms:
                self._late_count += count_late(read_piece_times(piece, event_time_configs), watermark_ms)
            yield piece
