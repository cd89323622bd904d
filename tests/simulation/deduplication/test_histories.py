"""Fixed histories with deduplication. Replay one with `simulate_deduplication(seed, echo=print, **plan)`."""

import pytest

from tests.support.tiers import sampled

from ..mutants import search_for_bug
from ..search import search_for_events
from .mutants import QUIET, UNDONE_APPENDS
from .story import simulate_deduplication

CLUSTER = QUIET | {"nodes": 3, "seconds": 2.5}
# The plan of a history, and what must have happened in it.
HISTORIES = {
    "failovers": (
        CLUSTER | {"faults": {"kill": 1.0}, "fault_s": 0.8, "handover_s": 0.1, "log_keep_bytes": 1 << 10},
        ["kill", "handovers", "appends undone in a window", "tables loaded from packs"],
    ),
    "appends beside loads": (
        CLUSTER | {"seconds": 1.5, "awaits_loads": False, "handover_s": 0.1, "removal_s": 0.4},
        ["handovers", "tables loaded beside appends"],
    ),
    "removals": (
        QUIET | {"faults": {"disk full": 1.0}, "fault_s": 0.8, "removal_s": 0.2},
        ["appends undone in a window", "erasures", "DeleteRecords"],
    ),
}


@pytest.mark.parametrize("name", sampled(HISTORIES, quick_count=1))
def test_every_acknowledged_record_is_stored_once(name):
    plan, expected = HISTORIES[name]
    search_for_events(simulate_deduplication, [*expected, "batches retried", "first copies reported"], **plan)


def test_records_are_lost_without_the_reset_after_undone_appends():
    assert search_for_bug(UNDONE_APPENDS) is not None


@pytest.mark.evidence
def test_a_seed_gives_the_same_trace_again():
    assert simulate_deduplication(1).digest == simulate_deduplication(1).digest
