"""Fences the transactional producers of an app's other versions, before a task takes over their topics.

A worker that is paused past its session timeout leaves its group, but can still commit a transaction, because aiokafka
sends no generation with its offsets. A stable OffsetFetch (KIP-447) would wait only for offsets that were sent already.
InitProducerId ends the worker's transaction and rejects its later ones, but needs Write on its transactional id.
"""

from collections.abc import Collection, Sequence

from aiokafka.errors import TransactionalIdAuthorizationFailed

from ..dsl.streams import MergeOutputs
from ..engine.app_changes import Action, AppHistory, EarlierGroup, OutputPlan
from ..engine.layouts import ANY_SINK
from ..kafka.clients import Brokers, Topics, discard, new_transactional_producer

RISK = "If a worker of that version is only paused, it can still commit rows that this version publishes again."


async def fence_versions(
    brokers: Brokers,
    merge: MergeOutputs,
    history: AppHistory,
    outputs: Sequence[OutputPlan],
    numbers: Collection[int],
    sinks: Collection[str],
) -> list[str]:
    """Fence the predecessors of the tasks with these `numbers`, and return a warning if that is not authorized.

    `sinks` are those that have exactly-once delivery. Commits that were fetched before this call may be outdated.
    """
    if history.has_hidden_versions and any(one.action is Action.FOLLOW and one.record.sink in sinks for one in outputs):
        return [f"The app cannot fence its earlier version, because it finds no group of it. {RISK}"]
    ids: dict[tuple[str, str], Brokers] = {}
    for sink in {one.record.sink for one in outputs if one.record.followed is not None} & {*sinks}:
        result = merge.topics[sink]
        groups = [one for one in history.earlier if not one.is_active and _has_sink(one, sink)]
        async with Topics(brokers) as topics:
            tasks = [task for one in groups for task in await _fetch_task_names(topics, one, numbers)]
        if result.brokers is None:
            ids |= {("", task): brokers for task in tasks}
            continue
        async with Topics(result.brokers) as topics:  # There, an output's group is named like its transactional id.
            names = [one for one in await topics.list_groups() if one.endswith(f"/{result.topic}")]
        prefixes = tuple(f"{task}/" for task in tasks)
        ids |= {(sink, name): result.brokers for name in names if name.startswith(prefixes)}
    denied = [name for (_, name), cluster in ids.items() if not await _fence(cluster, name)]
    if not denied:
        return []
    return [f"The app cannot fence its other version. Grant it Write on the transactional ids {denied}. {RISK}"]


def _has_sink(group: EarlierGroup, sink: str) -> bool:
    layouts = (one.layout for one in group.commits)
    return any(layout is None or {one.sink for one in layout.outputs} & {sink, ANY_SINK} for layout in layouts)


async def _fetch_task_names(topics: Topics, group: EarlierGroup, numbers: Collection[int]) -> list[str]:
    """Return the names of the group's tasks that had these tasks' events. They are its transactional ids."""
    if group.by_task is not None:
        return [f"{group.name}/{number}" for number in numbers]
    layouts = [one.layout for one in group.commits]  # Without a layout, a commit does not say whether it had a key.
    names = [group.name] if any(one is None or one.key is None for one in layouts) else []
    if any(one is None or one.key is not None for one in layouts):
        names += {f"{group.name}/{one.partition}" for one in await topics.fetch_group_offsets(group.name)}
    return names


async def _fence(brokers: Brokers, transactional_id: str) -> bool:
    producer = new_transactional_producer(brokers, transactional_id)
    try:
        await producer.start()
    except TransactionalIdAuthorizationFailed:
        return False
    finally:
        await discard(producer)
    return True
