"""Previews the next start of an app's workers, with their own decisions and without changing anything."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from ..dsl.streams import MergeOutputs
from ..engine.app_changes import Action
from ..errors import SourceError
from ..kafka.clients import Consumer, TopicPartition, Topics, get_brokers, get_group_id
from ..kafka.range_reader import open_consumer
from .changes import add_columns, describe_output, plan_start
from .source_remedies import explain_missing_views
from .start_offsets import find_start_positions
from .task import TaskInputs, load_commit

if TYPE_CHECKING:
    import faust


class MergePreview(NamedTuple):
    """The lines that describe the start of a merge's group, and whether a conflict would stop its workers."""

    group: str
    lines: Sequence[str]
    has_conflicts: bool


async def preview_app(app: "faust.App", merges: Sequence[MergeOutputs]) -> list[MergePreview]:
    """Preview the start of each merge that has outputs. Raises CepError or KafkaError."""
    previews: list[MergePreview] = []
    for merge in (one for one in merges if one.outputs or one.has_batches):
        brokers, group = get_brokers(app), get_group_id(app, merge.plan.topics)
        async with (
            open_consumer(brokers, group) as events,
            open_consumer(brokers, None) as ticks,
            Topics(brokers) as topics,
        ):
            previews.append(await _preview_merge(app, merge, merges, (events, ticks), topics))
    return previews


async def _preview_merge(
    app: "faust.App",
    merge: MergeOutputs,
    merges: Sequence[MergeOutputs],
    consumers: tuple[Consumer, Consumer],
    topics: Topics,
) -> MergePreview:
    plan, group, (consumer, ticks) = merge.plan, get_group_id(app, merge.plan.topics), consumers
    for name in await topics.find_missing(plan.topics, is_read=True):
        raise SourceError(f"The app merges the topic {name!r}, which does not exist.")
    for source in await topics.find_missing(plan.sources, is_read=True):
        raise await explain_missing_views(get_brokers(app), merge, plan.topics[plan.sources.index(source)])
    start = await plan_start(app, merge, merges, consumer, topics)
    partitions = frozenset(
        [
            TopicPartition(one, number)
            for one in plan.sources
            for number in range(await topics.fetch_partition_count(one))
        ]
    )
    tasks, warnings = dict(start.tasks), dict[str, None]()
    for number, task in start.tasks.items():
        inputs = TaskInputs(plan.sources, partitions, number if plan.key else None)
        for stream_partitions in inputs.by_stream:
            await load_commit(consumer, group, plan, stream_partitions)  # Raises if needed records are gone.
        found = await find_start_positions(
            consumer, ticks if plan.is_committed else None, plan, inputs.by_stream, task, has_batches=merge.has_batches
        )
        tasks[number] = found.task
        warnings |= dict.fromkeys(f"warning: {one}" for one in found.warnings)
    outputs = start._replace(tasks=tasks).outputs
    lines = [*map(describe_output, outputs), *start.removed, *warnings]
    lines += await add_columns(app, merge, outputs, topics, is_dry_run=True)
    return MergePreview(group, lines, any(one.action >= Action.CONFLICT for one in outputs))
