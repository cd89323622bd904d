"""The names of run files, `<main or late-N>[-<attempt>].parquet`, and of the temporary files beside them.

A seal's attempt is the term of partition 0's shard, and is left out where no other attempt can be published. Rewrites
and parallel seals use the time and the node id instead. The name of a temporary file contains that of its run.
"""

import re
from collections.abc import Iterable
from typing import Final

RUN_NAME: Final = re.compile(r"(main|late-\d{1,9})(-\d{1,18})?\.parquet")
PART_SUFFIX: Final = ".part"
NODES_MAX: Final = 1 << 10


def make_run_names(attempt: int | None) -> tuple[str, str]:
    """Return the names of an attempt's main run and late run."""
    suffix = "" if attempt is None else f"-{attempt}"
    return f"main{suffix}.parquet", f"late-1{suffix}.parquet"


def make_part_name(run_name: str, sha256: str) -> str:
    return f".{run_name}.{sha256[:16]}{PART_SUFFIX}"


def find_run_name(name: str) -> str | None:
    """Return the name of the run to which a file belongs."""
    found = RUN_NAME.search(name)
    return None if found is None else found[0]


def compute_attempt_ms(run_names: Iterable[str]) -> int:
    """Return the latest time in these names, or 0. That of a rewrite is always later than that of its input."""
    found = (RUN_NAME.fullmatch(name) for name in run_names)
    return max((int(one[2][1:]) // NODES_MAX for one in found if one and one[2]), default=0)
