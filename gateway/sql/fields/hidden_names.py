"""Reports the undeclared fields that an alias, a joined column or an attribute in another case hides.

Most statements with GROUP BY use an alias, and many never read a record. So the names of a topic's newest fields are
cached, as hashes, because a name may be personal data that is erased.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple
from uuid import UUID

from sharding.api.consistency import Finality
from sharding.api.node import NodeApi
from sharding.api.streams import StreamSnapshot
from sharding.errors import ShardingError
from store.errors import InvalidQueryError, StoreError
from store.inspection.topic_warnings import TopicWarning
from store.limits.lru_cache import BytesCache
from store.model.events import ALL_TIME, TimeRange

from ...history.snapshots import release_snapshots, take_snapshots
from ..bindings import HiddenName
from ..execution import StatementExecutor
from ..syntax_tree import fold_name
from .decoder import RecordDecoder
from .messages import describe_other_case, warn_hidden
from .search import join_path, list_newest_names

CACHE_BYTES: Final = 2 << 20
NAME_BYTES: Final = 200
AGE_US_MAX: Final = 60_000_000
GROWTH_MAX: Final = 1.25


class _Sample(NamedTuple):
    exact: frozenset[int]
    folded: frozenset[int]
    event_count: int
    taken_us: int


class HiddenFields:
    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._samples = BytesCache[tuple[UUID, bool], _Sample](CACHE_BYTES)

    async def check(
        self,
        names: Iterable[tuple[str, HiddenName]],
        snapshots: Mapping[str, StreamSnapshot],
        spans: Mapping[str, TimeRange],
        now_us: int,
        executor: StatementExecutor,
    ) -> list[TopicWarning]:
        """Return a warning for each of these names that its topic has. Raises: InvalidQueryError for another case."""
        warnings: dict[tuple[str, str], TopicWarning] = {}
        for topic, hidden in names:
            sample = await self._load_sample(
                topic, snapshots[topic], spans[topic], now_us, executor, is_whole=bool(hidden.attribute)
            )
            schema, name = snapshots[topic].scan_plan.schema, hidden.name
            if not hidden.attribute and hash(fold_name(name)) in sample.folded:
                warnings[topic, name] = warn_hidden(topic, hidden)
            elif hash(name) in sample.exact and schema is not None and hidden.attribute in schema.attributes:
                is_read = (
                    hidden.attribute not in schema.computed and join_path(schema.field(hidden.attribute).path) == name
                )
                if not is_read:
                    raise InvalidQueryError(describe_other_case(topic, hidden))
        return [*warnings.values()]

    async def _load_sample(
        self,
        name: str,
        snapshot: StreamSnapshot,
        span: TimeRange,
        now_us: int,
        executor: StatementExecutor,
        *,
        is_whole: bool,
    ) -> _Sample:
        """`is_whole` adds the topic's newest records to those of the time range."""
        topic = self._node.topics.get(name)
        key, count = (topic.topic_id, is_whole), sum(one.count for one in snapshot.scan_plan.sources_in(span))
        sample = self._samples.get(key)
        if sample and count <= sample.event_count * GROWTH_MAX and abs(now_us - sample.taken_us) <= AGE_US_MAX:
            return sample
        decoder, names = RecordDecoder(topic, self._node.streams.writer_schemas), set[str]()
        wider = {name: ALL_TIME} if is_whole and span != ALL_TIME else {}
        whole = await take_snapshots(self._node, wider, Finality.NO_ATTRIBUTES)

        def add_names(_: object) -> None:
            for one, part in [(snapshot, span), *((each, ALL_TIME) for each in whole.values())]:
                with suppress(ShardingError, StoreError, OSError):  # The statement itself may not need the values.
                    names.update(list_newest_names(decoder, one.scan_plan, part))

        try:
            await executor.run(add_names)
        finally:
            release_snapshots(whole.values())
        sample = _Sample(frozenset(map(hash, names)), frozenset(map(hash, map(fold_name, names))), count, now_us)
        self._samples.remove_if(lambda other: other == key)
        self._samples.put(key, sample, NAME_BYTES * (len(names) + 4))
        return sample
