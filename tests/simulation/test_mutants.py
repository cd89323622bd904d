"""The whole-node simulator finds planted bugs. One runs here, and all of them in `test_mutants_at_length.py`."""

from tests.simulation.__main__ import KINDS
from tests.simulation.cores.pysyncobj_mutants import MUTANTS as CORE_MUTANTS
from tests.simulation.mutants import MUTANTS, search_for_bug

REQUIRED_BUGS = {
    "ack before fsync": "acknowledged before it is durable",
    "vote not persisted": "vote not persisted",
    "commit of an old term": "commits_an_old_term_by_counting",
    "truncation of acknowledged entries": "acknowledged entries truncated",
    "stale read": "stale read",
    "offset reuse": "admission not rebuilt",
    "wiped voter": "wiped voter accepted",
    "decreasing leader epoch": "leader epoch decreases",
    "tick from two timekeepers": "two timekeepers",
    "duplicate after failover": "producers lost at a failover",
    "lost producer state": "producers not in the checkpoint",
    "reordered responses": "responses reordered",
    "a member votes before it caught up": "damaged_members_heal_too_early",
    "deletion without a fresh barrier": "dropped without a barrier",
    "open transactions missing in a checkpoint": "transactions not in the checkpoint",
    "last stable offset is the high watermark": "uncommitted records shown",
    "abort limited to the newest split": "abort covers only newest split",
    "open transaction does not hold the watermark": "watermark passes open transaction",
    "timestamps of aborted records": "watermark follows aborted records",
    "markers not sent again": "markers lost at a failover",
    "markers before the decision commits": "markers sent before decision commits",
    "pending offsets": "pending offsets shown",
    "epochs that are not raised": "one epoch for all transactions",
}
"""Maps each bug that the simulators must find to the name of its whole-node or Raft core mutant."""


def test_a_planted_bug_is_found() -> None:
    (mutant,) = (one for one in MUTANTS if one.name == "acknowledged before it is durable")
    assert search_for_bug(mutant) is not None


def test_every_required_bug_has_a_mutant() -> None:
    assert {*REQUIRED_BUGS.values()} <= {one.name for one in (*MUTANTS, *CORE_MUTANTS)}


def test_every_planted_bug_patches_code_that_exists() -> None:
    plants = {mutant.name: mutant.plant for kind in KINDS.values() for mutant in kind.mutants}
    plants |= {mutant.name: mutant.planted for mutant in CORE_MUTANTS}
    outdated = {}
    for name, plant in plants.items():
        try:
            with plant():
                pass
        except (AttributeError, ImportError) as error:
            outdated[name] = error
    assert outdated == {}
