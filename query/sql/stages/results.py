"""The last stage: completes the warnings and the metadata of a started statement, and streams its batches."""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Hashable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from raft.threads import run_slow_work
from sharding.api.node import NodeApi
from sharding.api.streams import ResultMetadata, StreamSnapshot
from store.inspection.time_inspector import omit_mistimed, omit_untimed
from store.inspection.topic_warnings import TopicWarning, omit_reported
from store.inspection.verdicts import fails_by_default

from ...batched_result import BatchedResult
from ...patterns.service import merge_freshness
from ..binding.statement import is_description
from ..engine.executor import BatchChunk, StatementExecutor, read_chunk
from ..sources.fields.resolver import FieldResolver
from ..sources.latest_tables import check_writer_schemas
from .request import StatementRequest
from .resolution import ResolvedStatement
from .snapshots import OpenSources

if TYPE_CHECKING:
    import pyarrow as pa


@dataclass(frozen=True, slots=True)
class StartedQuery:
    """A running query and the first chunk of its result.

    `schema` is the reader's schema with unique column names, because JSON would merge two columns of the same name.
    """

    schema: pa.Schema
    reader: pa.RecordBatchReader | Iterator[pa.RecordBatch]
    first: BatchChunk


@dataclass(frozen=True, slots=True, kw_only=True)
class StartedStatement:
    """A statement that DuckDB is running, and what the passes have found out about it."""

    query: StartedQuery
    pushed_count: int
    """The number of SELECTs that the store computes."""
    needs_event_order: bool
    warnings: Sequence[TopicWarning]


async def finish_query(
    request: StatementRequest, resolved: ResolvedStatement, sources: OpenSources, started: StartedStatement
) -> BatchedResult:
    """Return the result of a client's query. Raises: MisfitError."""
    warnings = await _complete_warnings(request, resolved, started)
    return _build_result(request, resolved, sources, started, warnings, described_topics=sources.snapshots)


async def finish_step(
    request: StatementRequest, resolved: ResolvedStatement, sources: OpenSources, started: StartedStatement
) -> BatchedResult:
    """Return the result of a materialized view's stored query. Raises: SchemaUnavailableError."""
    warnings = await _complete_warnings(request, resolved, started)
    statement = resolved.statement
    lookups = {statement.tables[name] for name in statement.latest}
    for topic in sorted(lookups):
        await check_writer_schemas(request.node, topic, sources.snapshots[topic])
    # A step needs the offsets of its source, which only the metadata of a single topic has.
    described_topics = [topic for topic in sources.snapshots if topic not in lookups]
    return _build_result(request, resolved, sources, started, warnings, described_topics=described_topics)


async def _complete_warnings(
    request: StatementRequest, resolved: ResolvedStatement, started: StartedStatement
) -> Sequence[TopicWarning]:
    statement = resolved.statement
    warnings = started.warnings
    if resolved.fields is not None:
        finish = partial(resolved.fields.finish_start, warnings, is_complete=started.query.first.is_last)
        warnings = [*warnings, *await request.executor.run(lambda _: finish())]

    names_time = statement.columns is None or "_ts" in statement.columns
    depends_on_time = names_time or started.needs_event_order or bool(resolved.matches)
    if not depends_on_time:
        warnings = omit_mistimed(warnings)
    if statement.reads_borrowed_mark:
        warnings = omit_untimed(warnings)

    if warnings and is_description(statement):  # The result has no value of a table, so it cannot be wrong.
        warnings = [warning.to_advice() for warning in warnings]
    return warnings


def _build_result(
    request: StatementRequest,
    resolved: ResolvedStatement,
    sources: OpenSources,
    started: StartedStatement,
    warnings: Sequence[TopicWarning],
    *,
    described_topics: Collection[str],
) -> BatchedResult:
    snapshots = [sources.snapshots[topic] for topic in described_topics]
    pushed_count = started.pushed_count + len(resolved.statement.latest)
    meta = merge_metadata(request.node, snapshots, pushed_count, warnings)

    check_access = partial(request.check_access, sources.topics)
    late = None if resolved.fields is None else _LateWarnings(resolved.fields, started.warnings, warnings, check_access)
    return BatchedResult(
        schema=started.query.schema,
        batches=ResultStream(started.query, request.executor, check_access, None if late is None else late.update),
        meta=meta,
        check_access=check_access,
        list_late_warnings=tuple if late is None else late.get,
    )


class _LateWarnings:
    """The warnings about the fields of the rows that had not been decoded when a result's metadata was built.

    Each kind of warning appears with the first chunk that it may concern, and gets its final count with the last chunk.
    """

    def __init__(
        self,
        fields: FieldResolver,
        from_store: Sequence[TopicWarning],
        early: Sequence[TopicWarning],
        check_access: Callable[[], None],
    ) -> None:
        """`early` has the warnings of the metadata, and `from_store` those that do not come from `fields`."""
        self._fields = fields
        self._from_store = from_store
        self._early = early
        self._check_access = check_access
        self._findings: Hashable = None
        self._warnings: Sequence[TopicWarning] = ()

    def get(self) -> Sequence[TopicWarning]:
        return self._warnings

    async def update(self, chunk: BatchChunk) -> None:
        if chunk.is_last:
            finish = partial(self._fields.finish_start, self._from_store, is_complete=True)
            warnings = omit_reported(await run_slow_work(finish), self._early)
        else:
            findings = self._fields.describe_findings()
            if findings == self._findings:
                return
            self._findings = findings
            found = await run_slow_work(self._fields.list_warnings, self._from_store)
            known = {_get_kind(warning) for warning in (*self._early, *self._warnings)}
            warnings = [*self._warnings, *(warning for warning in found if _get_kind(warning) not in known)]
        self._check_access()  # A warning may quote a record.
        self._warnings = warnings


def _get_kind(warning: TopicWarning) -> Hashable:
    return warning.topic, warning.problem, tuple(warning.columns), warning.affects_result, fails_by_default(warning)


def merge_metadata(
    node: NodeApi, snapshots: Sequence[StreamSnapshot], pushed_count: int, warnings: Sequence[TopicWarning]
) -> ResultMetadata:
    """Combine the result metadata of all topics. `as_of` and the watermark are set only for a single topic."""
    metas = [snapshot.meta() for snapshot in snapshots]
    if len(metas) == 1:
        [meta] = metas
        return replace(meta, plan={**meta.plan, "from_index": pushed_count}, warnings=[*warnings])

    counts: dict[str, int] = {}
    for meta in metas:
        for name, count in meta.plan.items():
            if isinstance(count, int):
                counts[name] = counts.get(name, 0) + count
    return ResultMetadata(
        as_of="",
        watermark_ms=None,
        live_splits=sum(meta.live_splits for meta in metas),
        historic_splits=sum(meta.historic_splits for meta in metas),
        served_by=node.node_id,
        plan={**counts, "from_index": pushed_count},
        freshness=merge_freshness(metas),
        warnings=[*warnings],
    )


class ResultStream(AsyncGenerator["pa.RecordBatch"]):
    """An async generator of result batches that releases its connection even if it is closed before it starts."""

    def __init__(
        self,
        started: StartedQuery,
        executor: StatementExecutor,
        check_access: Callable[[], None],
        on_chunk: Callable[[BatchChunk], Awaitable[None]] | None = None,
    ) -> None:
        """`check_access` runs before each batch, because access can be revoked while the result is being read.

        `on_chunk` gets each chunk after the first one before its batches are yielded, while the snapshots are held.
        """
        executor.ticket.check()
        self._rows = _stream_batches(started, executor, check_access, on_chunk)
        self._executor = executor
        if started.first.is_last:
            executor.close()
        else:
            executor.open_result()

    async def asend(self, value: None) -> pa.RecordBatch:
        return await self._rows.asend(value)

    async def athrow(self, *error: Any) -> pa.RecordBatch:  # noqa: ANN401 - as a generator has it
        return await self._rows.athrow(*error)

    async def aclose(self) -> None:
        await self._rows.aclose()
        self._executor.close()


async def _stream_batches(
    started: StartedQuery,
    executor: StatementExecutor,
    check_access: Callable[[], None],
    on_chunk: Callable[[BatchChunk], Awaitable[None]] | None,
) -> AsyncGenerator[pa.RecordBatch]:
    import pyarrow as pa

    chunk = started.first
    try:
        while True:
            for batch in chunk.batches:
                check_access()
                is_named = batch.schema == started.schema
                yield batch if is_named else pa.RecordBatch.from_arrays(batch.columns, schema=started.schema)
            if chunk.is_last:
                return
            chunk = await executor.run(lambda _: read_chunk(started.reader))
            if on_chunk is not None:
                await on_chunk(chunk)
    finally:
        executor.close()
