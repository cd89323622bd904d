"""Reports the undeclared fields that an alias, a joined column or an attribute in another case hides.

Most statements with GROUP BY use an alias, and many never read a record. So the names of a topic's newest fields are
cached, as hashes, because a name may be personal data that is erased. A name that would read an attribute in another
case is also searched for in the newest records and in the statement's whole time range. Later statements search only
the records that have arrived since, and the *gaps*: the time ranges that no statement has needed yet.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple
from uuid import UUID

from oscompat.pinned_paths import format_cause
from sharding.api.consistency import Finality
from sharding.api.node import NodeApi
from sharding.api.streams import StreamSnapshot
from sharding.errors import ShardingError
from sharding.services.stream_access import open_stream
from store.decoding.connect_types import ENVELOPE_PAYLOAD
from store.errors import InvalidQueryError, StoreError
from store.inspection.topic_warnings import TopicWarning
from store.limits.lru_cache import BytesCache
from store.model.events import ALL_TIME, TimeRange
from store.model.field_paths import FieldPath

from ....decoding.decoder import RecordDecoder
from ....decoding.edge_scan import SEARCHED, UNLIMITED, EdgeScan
from ...binding.bindings import HiddenName
from ...engine.executor import StatementExecutor
from ...syntax.syntax_tree import fold_name
from .messages import describe_other_case, warn_hidden, warn_unsearched
from .search import find_any_path, list_newest_names, list_paths

CACHE_BYTES: Final = 2 << 20
NAME_BYTES: Final = 200
AGE_US_MAX: Final = 60_000_000
GROWTH_MAX: Final = 1.25
GAPS_MAX: Final = 32
_READ_ERRORS: Final = (ShardingError, StoreError, OSError)
"""These do not fail a statement, because it may not need the values itself."""


class _Sample(NamedTuple):
    exact: frozenset[int]
    folded: frozenset[int]
    event_count: int
    taken_us: int
    span: TimeRange


class HiddenFields:
    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._samples = BytesCache[tuple[UUID, int], _Sample](CACHE_BYTES)
        self._searched = BytesCache[tuple[UUID, frozenset[FieldPath]], tuple[str | None, list[TimeRange]]](CACHE_BYTES)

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
        sought: dict[str, dict[FieldPath, HiddenName]] = {}
        for topic, hidden in names:
            load_sample = partial(self._load_sample, topic, snapshots[topic], spans[topic], now_us, executor)
            sample = await load_sample(may_reuse=True)
            schema, name = snapshots[topic].scan_plan.schema, hidden.name
            if not hidden.attribute and hash(fold_name(name)) in sample.folded:
                # The statement fails only if its own time range has the field.
                sample = await load_sample(may_reuse=sample.span == spans[topic])
                if hash(fold_name(name)) in sample.folded:
                    warnings[topic, name] = warn_hidden(topic, hidden)
            elif schema is not None and hidden.attribute in schema.attributes:
                field = None if hidden.attribute in schema.computed else schema.field(hidden.attribute)
                prefix = (ENVELOPE_PAYLOAD,) if field and field.path.steps[:1] == (ENVELOPE_PAYLOAD,) else ()
                paths = list_paths(name, [(), prefix])
                if field and (field.path in paths or (field.binding and {*field.binding.aliases} & {*paths})):
                    continue
                if hash(name) in sample.exact:
                    raise InvalidQueryError(describe_other_case(topic, hidden))
                sought.setdefault(topic, {}).update(dict.fromkeys(paths, hidden))
        for topic, paths in sought.items():
            found = await self.search(topic, frozenset(paths), spans[topic], executor) if paths else None
            if isinstance(found, str):
                warnings |= {(topic, one.name): warn_unsearched(topic, one, found) for one in paths.values()}
            elif found:
                raise InvalidQueryError(describe_other_case(topic, paths[found]))
        return [*warnings.values()]

    async def search(
        self, name: str, paths: frozenset[FieldPath], span: TimeRange, executor: StatementExecutor
    ) -> FieldPath | str | None:
        """Return one of these paths that a topic has, or the text of a read error. Otherwise, keep the progress."""
        stream = await open_stream(self._node, name)
        token, gaps = known = self._searched.get(key := (stream.topic.topic_id, paths)) or (None, list[TimeRange]())
        decoder = RecordDecoder(stream.topic, self._node.streams.writer_schemas)

        def search(edge: EdgeScan, _: object) -> FieldPath | str | None:
            try:
                return find_any_path(edge, paths)
            except _READ_ERRORS as error:
                return format_cause(error)

        pending = [(ALL_TIME, token, SEARCHED)]
        for part, after, limit in pending:
            try:
                snapshot = await stream.take_snapshot(part, finality=Finality.NO_ATTRIBUTES, after=after)
            except _READ_ERRORS as error:
                return format_cause(error)
            try:
                edge, as_of = EdgeScan(decoder, snapshot.scan_plan, part, limit), snapshot.meta().as_of
                if as_of != after and (found := await executor.run(partial(search, edge))):
                    return found
            finally:
                snapshot.release()
            if limit is SEARCHED:
                token, gaps = as_of, gaps if edge.is_complete and len(gaps) <= GAPS_MAX else [ALL_TIME]
                pending += [(one, None, UNLIMITED) for one in _clip(gaps, span.first_ms, span.end_ms)]
        if pending[1:]:
            gaps = _clip(gaps, ALL_TIME.first_ms, span.first_ms) + _clip(gaps, span.end_ms, ALL_TIME.end_ms)
        if (token, gaps) != known:
            self._searched.remove_if(lambda other: other == key)
            self._searched.put(key, (token, gaps), len(token or "") + NAME_BYTES * (len(paths) + len(gaps) + 4))
        return None

    async def _load_sample(
        self,
        name: str,
        snapshot: StreamSnapshot,
        span: TimeRange,
        now_us: int,
        executor: StatementExecutor,
        *,
        may_reuse: bool,
    ) -> _Sample:
        topic = self._node.topics.get(name)
        # Ranges that end at about the same time have about the same newest records.
        key = topic.topic_id, span.end_ms * 1_000 // AGE_US_MAX
        count = sum(one.count for one in snapshot.scan_plan.sources_in(span))
        sample = self._samples.get(key) if may_reuse else None
        if sample and count <= sample.event_count * GROWTH_MAX and abs(now_us - sample.taken_us) <= AGE_US_MAX:
            return sample
        decoder, names = RecordDecoder(topic, self._node.streams.writer_schemas), set[str]()

        def add_names(_: object) -> None:
            with suppress(*_READ_ERRORS):
                names.update(list_newest_names(decoder, snapshot.scan_plan, span))

        await executor.run(add_names)
        sample = _Sample(frozenset(map(hash, names)), frozenset(map(hash, map(fold_name, names))), count, now_us, span)
        self._samples.remove_if(lambda other: other == key)
        self._samples.put(key, sample, NAME_BYTES * (len(names) + 4))
        return sample


def _clip(spans: Iterable[TimeRange], first_ms: int, end_ms: int) -> list[TimeRange]:
    bounds = ((max(one.first_ms, first_ms), min(one.end_ms, end_ms)) for one in spans)
    return [TimeRange(first_ms=first, end_ms=end) for first, end in bounds if first < end]
