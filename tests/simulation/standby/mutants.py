"""Planted bugs in the standby. The check that a bug names must find it."""

from collections.abc import Callable
from unittest.mock import AsyncMock, patch

from msgspec.structs import replace

from sharding.api.standbys import ROUND_BYTES
from sharding.backups.cut_readings import CutReader
from sharding.standbys.local_state import LocalState
from sharding.standbys.round_writer import RoundWriter
from store.records.erasure_ledger import LedgerEntry

from ..mutants import BugPatch, Mutant
from ..scale_out.mutants import combine
from .story import simulate_standby

QUIET = {
    "nodes": (1, 1),
    "shards_per_node": 1,
    "partitions": 1,
    "seconds": 1.5,
    "takeovers": ("dead primary",),
    "faults": {},
    "copy_faults": (),
    "operations": (),
    "processors": 2,
    "open_s": 0.005,
    "has_stream": False,
    "round_bytes": ROUND_BYTES,
    "inexact_after_s": 10.0,
    "backlog_s": 0.0,
    "interrupts_switch": False,
}


def settled_end_is_ignored() -> BugPatch:
    read_partition = CutReader._read_partition
    return patch.object(CutReader, "_read_partition", lambda *values: replace(read_partition(*values), settled_end=0))


def offsets_do_not_wait_for_records() -> BugPatch:
    return patch("sharding.standbys.exactness._list_reached", lambda cut, _extents: {*cut.ticks})


def writer_is_not_checked() -> BugPatch:
    return combine(
        patch("sharding.cluster.standby_commands.find_writer_error", lambda *_: None),
        patch("sharding.mirrors.loader.get_copy", lambda catalog, _writer, topic_id: catalog.topics[topic_id]),
        patch.object(RoundWriter, "_check_source", AsyncMock()),
    )


def fingerprint_is_not_compared() -> BugPatch:
    return patch.object(LocalState, "compute_fingerprint", lambda _: b"same")


def ledger_is_not_clamped() -> BugPatch:
    return patch.object(LedgerEntry, "clamp", lambda entry, _ends: entry)


def placeholders_are_not_erased() -> BugPatch:
    return patch("sharding.standbys.loads.PLACEHOLDER_KEY", b"another key")


def _mutant(plant: Callable[[], BugPatch], rule: str, **fixed: object) -> Mutant:
    return Mutant(plant.__name__.replace("_", " "), plant, QUIET | fixed, simulate_standby, rule)


BACKLOG = {"round_bytes": 600, "backlog_s": 2.5}
SETTLED_END = _mutant(settled_end_is_ignored, "offset before its results", processors=3, open_s=0.2)
STANDBY_MUTANTS = (
    SETTLED_END,
    _mutant(offsets_do_not_wait_for_records, "offset before its results", **BACKLOG),
    _mutant(writer_is_not_checked, "load after a promotion", copy_faults=("freeze",)),
    _mutant(fingerprint_is_not_compared, "wrongly exact", takeovers=("torn round",)),
    _mutant(ledger_is_not_clamped, "ledger beyond the ends", operations=("erase",), **BACKLOG),
    _mutant(placeholders_are_not_erased, "wrong record", operations=("erase",), has_stream=True, views=(), **BACKLOG),
)
