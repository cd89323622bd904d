"""The one list of checks, which every reader runs for each topic that it reads.

To add a check, write a function of the type `Check` and add it to `CHECKS`. Then give it a row of faulty data in
`tests/query/checks/test_checklist.py`, which sends that data through every reader.

Every query runs every check, including a cached statement that takes a fraction of a millisecond. A check therefore
first decides from the catalog whether it concerns the topic, and only then opens the snapshot or waits for anything.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from sharding.api.node import NodeApi
from store.inspection.evolution_warnings import omit_source_changes
from store.inspection.topic_warnings import TopicWarning

from .column_gaps import check_column_gaps
from .guess_losses import check_lost_digits
from .reads import ReadDescription
from .widening import explain_obstacle

Check = Callable[[NodeApi, ReadDescription], Awaitable[Sequence[TopicWarning]]]


async def check_records(node: NodeApi, read: ReadDescription) -> Sequence[TopicWarning]:
    """Return what the store knows about the records, such as mistyped values. `widening.py` acts on those."""
    warnings = [explain_obstacle(node, warning) for warning in await read.snapshot.find_warnings(read.columns)]
    return warnings if read.reads_history else omit_source_changes(warnings)


CHECKS: Final[Sequence[Check]] = (check_records, check_lost_digits, check_column_gaps)


async def run_checks(node: NodeApi, *reads: ReadDescription) -> list[TopicWarning]:
    """Return the warnings about the reads of one query, each only once."""
    warnings: list[TopicWarning] = []
    for read in reads:
        for check in CHECKS:
            for warning in await check(node, read):
                if warning not in warnings:
                    warnings.append(warning)
    return warnings
