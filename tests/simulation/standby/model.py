"""What the clients of a history have requested, and the rules of exactly-once results. Pure."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

import orjson

from store.model.events import Record

from ..lifecycle.model import NEVER
from .logs import ClusterLog, Entry
from .plan import INPUT, RESULTS

GROUP_PREFIX = "processor"


@dataclass(slots=True)
class Removal:
    """An erasure or a deletion at a site. It has an `end_s` once it is acknowledged."""

    site: str
    topic: str
    covers: Callable[[int, Record], bool]
    start_s: float
    end_s: float = NEVER


@dataclass(slots=True)
class Model:
    """`may_repeat_results` holds from the first promotion that was not reported as exact."""

    removals: list[Removal] = field(default_factory=list)
    may_repeat_results: bool = False

    def may_be_hidden(self, topic: str, index: int, entry: Entry) -> bool:
        return any(
            removal.topic == topic and entry.written_s <= removal.end_s and removal.covers(index, entry.record)
            for removal in self.removals
        )

    def must_be_hidden(self, site: str, topic: str, index: int, entry: Entry, period: tuple[float, float]) -> bool:
        """Return whether a removal that was acknowledged at this site in this period covers the record."""
        return any(
            (removal.site, removal.topic) == (site, topic)
            and period[0] <= removal.end_s < period[1]
            and entry.settled_s < removal.start_s
            and removal.covers(index, entry.record)
            for removal in self.removals
        )


def count_results(log: ClusterLog, group: str) -> dict[int, int]:
    """Return the number of a group's results for each input offset. Results without an input count for offset -1."""
    inputs, results = log.find_topic(INPUT), log.find_topic(RESULTS)
    entries = {} if inputs is None else inputs.partitions[0].entries
    offsets = {entry.record.value.decode(): offset for offset, entry in entries.items()}
    values = [] if results is None else [orjson.loads(entry.record.value) for entry in results.list_entries()]
    counts = Counter(offsets.get(value["input"], -1) for value in values if value["group"] == group)
    return dict.fromkeys(entries, 0) | counts


def list_missing_results(log: ClusterLog, group: str, group_offset: int) -> list[int]:
    return [offset for offset, count in count_results(log, group).items() if offset < group_offset and not count]


def list_surplus_results(log: ClusterLog, group: str, group_offset: int) -> list[int]:
    """Return the input offsets that have two results, or that have one and will be processed again."""
    return [offset for offset, count in count_results(log, group).items() if count > int(0 <= offset < group_offset)]
