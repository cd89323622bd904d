"""The floors that a client's lease sends, and what it concludes from the responses."""

import pytest

from sharding.api.streams import LeaseResult
from sharding.errors import PolicyViolationError
from timesplit.clients import watermark_lease
from timesplit.clients.watermark_lease import OVERRUN, PartTimes, WatermarkLease

# The first part is late, and the last one is earlier than its predecessor.
PARTS = [PartTimes(10, 1, 5), PartTimes(20, 10, 90), PartTimes(30, 60, 99), PartTimes(40, 50, 70)]


@pytest.mark.parametrize(("last_ms", "failure"), [(49, ""), (50, OVERRUN)])
def test_the_floor_is_the_earliest_unsent_time_that_is_not_late(monkeypatch, last_ms, failure):
    monkeypatch.setattr(watermark_lease, "RENEW_S", 3_600)
    floors, watermarks = [], iter([5, 5, 9, last_ms])

    def set_lease(_lease_id, floor_ms):
        floors.append(floor_ms)
        return LeaseResult(next(watermarks))

    lease = WatermarkLease(set_lease, "id")
    lease.acquire(PARTS)
    lease.stored_count = 20
    lease.renew()
    lease.release()
    assert (floors, lease.failure) == ([None, 10, 50, None], failure)


def test_a_cluster_without_leases_is_asked_once():
    errors = [PolicyViolationError("Rejected.")]

    def set_lease(_lease_id, _floor_ms):
        raise errors.pop()

    lease = WatermarkLease(set_lease, "id")
    lease.acquire(PARTS)
    lease.release()
    assert lease.failure == "Rejected."
